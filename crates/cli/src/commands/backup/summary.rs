//! How a backup is printed. Scripts rely on the JSON: fields may be added, but never renamed or removed.

use std::collections::BTreeMap;

use comfy_table::Table;
use cribwork_backup::{
    Backup, Details, Entry, Interval, Manifest, NamespaceBackup, Omission, describe_spans,
    format_time,
};
use cribwork_types::KeyRange;
use serde::Serialize;

use crate::output::shapes::size;
use crate::output::{hex, table};

/// A row of `backup list`.
#[derive(Debug, Serialize)]
pub(super) struct Summary {
    pub(super) number: u64,
    kind: &'static str,
    /// The timestamp after which an increment begins.
    from: Option<u64>,
    timestamp: u64,
    time: String,
    cluster_id: u64,
    format: u32,
    spans: Vec<Span>,
    /// Keys, or the versions in an increment.
    txn_rows: u64,
    has_raw: bool,
    raw_rows: u64,
    /// Of keys and values.
    pub(super) bytes: u64,
    files: usize,
    /// Of the data files.
    stored_bytes: u64,
    /// Of the transactional keys of a full backup.
    digest: Option<String>,
    cursor: Option<String>,
    /// False for an increment that builds on an unusable backup.
    restorable: bool,
    /// The times before this backup that cannot be restored.
    gap: Option<Gap>,
    settings: BTreeMap<String, String>,
    namespaces: Vec<Namespace>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keyspaces: Vec<String>,
    /// True if it has users, roles, passwords and revocations.
    has_security: bool,
    pub(super) omitted: Vec<Omission>,
    encrypted: bool,
    /// The spans, for the table.
    #[serde(skip)]
    keys: String,
    #[serde(skip)]
    pub(super) is_locked: bool,
}

/// An etcd namespace in a backup.
#[derive(Debug, Serialize)]
struct Namespace {
    name: String,
    /// The revision after which the changes begin; null for a copy.
    from: Option<i64>,
    revision: i64,
    /// Pairs, or changes.
    rows: u64,
    leases: u64,
}

impl From<&NamespaceBackup> for Namespace {
    fn from(it: &NamespaceBackup) -> Self {
        let (name, rows, leases) = (it.name.clone(), it.rows(), it.leases.count);
        Self { name, from: it.from, revision: it.revision, rows, leases }
    }
}

/// Both timestamps are included.
#[derive(Debug, Serialize)]
struct Gap {
    first: u64,
    last: u64,
}

/// An empty end means unbounded.
#[derive(Debug, Serialize)]
pub(super) struct Span {
    start_hex: String,
    end_hex: String,
}

pub(super) fn spans(spans: &[KeyRange]) -> Vec<Span> {
    spans.iter().map(|span| Span { start_hex: hex(&span.start), end_hex: hex(&span.end) }).collect()
}

impl Summary {
    pub(super) fn new(manifest: &Manifest, details: &Details) -> Self {
        let (increment, digest) = (manifest.increment.as_ref(), manifest.txn_digest());
        // Without the key of an encrypted backup, its spans and digests are hidden.
        let is_locked = manifest.spans.is_empty();
        let known = if details.has_all_keys() { &[KeyRange::all()] } else { &manifest.spans[..] };
        let keyspaces = details.keyspaces.iter().filter(|it| it.exists_at(manifest.ts()));
        Self {
            number: manifest.number,
            kind: if increment.is_some() { "increment" } else { "full" },
            from: increment.map(|it| it.from),
            timestamp: manifest.timestamp,
            time: format_time(manifest.ts()),
            cluster_id: manifest.cluster_id,
            format: manifest.format,
            spans: spans(known),
            txn_rows: manifest.txn_rows(),
            has_raw: manifest.has_raw(),
            raw_rows: manifest.raw_rows(),
            bytes: manifest.files().map(|file| file.bytes).sum(),
            files: manifest.files().count(),
            stored_bytes: manifest.files().map(|file| file.size).sum(),
            digest: (increment.is_none() && !is_locked).then(|| format!("{:032x}", digest.hash)),
            cursor: manifest.cursor.clone(),
            restorable: true,
            gap: None,
            settings: manifest.settings.clone(),
            namespaces: manifest.namespaces.iter().map(Namespace::from).collect(),
            keyspaces: keyspaces.map(|it| it.name.clone()).collect(),
            has_security: details.has_security(),
            omitted: details.omitted.clone(),
            encrypted: details.is_encrypted(),
            keys: if known.is_empty() { "some keys".to_owned() } else { describe_spans(known) },
            is_locked,
        }
    }

    pub(super) fn of_entry(
        Entry { manifest, is_restorable, gap }: Entry<'_>,
        details: &Details,
    ) -> Self {
        Self { restorable: is_restorable, ..Self::new(manifest, details) }.with_gap(gap)
    }

    pub(super) fn of_backup(Backup { created, details, .. }: &Backup) -> Self {
        Self::new(&created.manifest, details).with_gap(created.gap)
    }

    fn with_gap(self, gap: Option<Interval>) -> Self {
        Self { gap: gap.map(|it| Gap { first: it.first.get(), last: it.last.get() }), ..self }
    }

    /// What it holds besides keys, and what it lacks, as the end of a list.
    fn rest(&self) -> String {
        let each = |it: &Namespace| format!(", etcd {} at revision {}", it.name, it.revision);
        let mut words: Vec<String> = self.namespaces.iter().map(each).collect();
        words.extend(match &self.keyspaces[..] {
            [] => None,
            [name] => Some(format!(", keyspace {name}")),
            names => Some(format!(", {} keyspaces", names.len())),
        });
        words.extend(self.has_security.then(|| ", users".to_owned()));
        words.extend(self.encrypted.then(|| "; encrypted".to_owned()));
        words.extend(self.omitted.iter().map(|it| format!("; without {}", it.subject())));
        words.concat()
    }

    /// One line, for `backup follow`.
    pub(super) fn line(&self) -> String {
        let Self { number, kind, time, timestamp, txn_rows, raw_rows, .. } = self;
        let (stored, rest) = (size(self.stored_bytes), self.rest());
        format!(
            "backup {number}: {kind} at {timestamp} ({time}), {txn_rows} txn rows, {raw_rows} raw rows, {stored}{rest}"
        )
    }
}

pub(super) fn summaries_table(summaries: &[Summary]) -> Table {
    let mut rows = table([
        "BACKUP",
        "KIND",
        "TIME",
        "TIMESTAMP",
        "TXN ROWS",
        "RAW ROWS",
        "DATA",
        "STORED",
        "KEYS",
    ]);
    for it in summaries {
        rows.add_row(vec![
            it.number.to_string(),
            if it.restorable { it.kind.to_owned() } else { format!("{} (unusable)", it.kind) },
            it.time.clone(),
            it.timestamp.to_string(),
            it.txn_rows.to_string(),
            if it.has_raw { it.raw_rows.to_string() } else { "-".to_owned() },
            size(it.bytes),
            size(it.stored_bytes),
            format!("{}{}", it.keys, it.rest()),
        ]);
    }
    rows
}
