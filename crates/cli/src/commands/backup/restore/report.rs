//! The output of `restore`. Scripts rely on the JSON: fields may be added, but never renamed or removed.

use cribwork_backup::{
    Contents, Imported, Omission, PlannedNamespace, Records, Restored, RestoredSecurity,
    RestoredSetting, Selection, format_time,
};
use serde::Serialize;

use crate::args::Format;
use crate::commands::backup::summary::{self, Span};
use crate::output::failure::Failure;
use crate::output::print_fields;

/// A restore of keys.
#[derive(Serialize)]
struct Keys {
    backup: u64,
    timestamp: u64,
    time: String,
    /// The full backup that the restore started with.
    full_backup: u64,
    /// The backup whose raw keys were restored.
    raw_backup: u64,
    raw_timestamp: u64,
    txn_rows: u64,
    /// The transactional keys that were left out because they had expired; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    expired_txn_rows: Option<u64>,
    raw_rows: u64,
    /// `None` in a dry run.
    #[serde(flatten)]
    written: Option<Written>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    namespaces: Vec<Namespace>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keyspaces: Vec<String>,
    /// The selected spans in which the backup has no key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unmatched: Vec<Span>,
}

#[derive(Serialize)]
struct Written {
    resumed: bool,
    expired_rows: u64,
    written_bytes: u64,
    /// Of the transactional keys, as read back from the cluster.
    digest: String,
}

/// A restore of an etcd namespace.
#[derive(Serialize)]
struct Namespace {
    namespace: String,
    /// The revision that was restored.
    source_revision: i64,
    /// The keys that `--replace` has deleted.
    replaced_keys: u64,
    /// `None` in a dry run.
    #[serde(flatten)]
    opened: Option<Opened>,
}

#[derive(Serialize)]
struct Opened {
    /// The revision at which the namespace was opened.
    revision: i64,
    keys: u64,
    leases: u64,
    resumed: bool,
    compared: bool,
}

impl Namespace {
    fn new(planned: PlannedNamespace, imported: Option<Imported>) -> Self {
        let opened =
            imported.map(|Imported { revision, keys, leases, resumed, compared, .. }| Opened {
                revision,
                keys,
                leases,
                resumed,
                compared,
            });
        let PlannedNamespace { target, revision, replaced_keys, .. } = planned;
        Self { namespace: target, source_revision: revision, replaced_keys, opened }
    }
}

/// The data of a restore, and its records. A table has lines of text in place of the records' objects.
#[derive(Serialize)]
struct Report<D, P, S, O> {
    dry_run: bool,
    #[serde(flatten)]
    data: D,
    security: Option<P>,
    settings: Vec<S>,
    omitted: Vec<O>,
}

fn print(
    format: Format,
    dry_run: bool,
    data: impl Serialize,
    records: Records,
) -> Result<(), Failure> {
    let Records { security, settings, omitted, .. } = records;
    if format == Format::Json {
        return print_fields(format, &Report { dry_run, data, security, settings, omitted });
    }
    let security = security.map(|RestoredSecurity { backup, users, roles, passwords, revocations }| {
        format!("as of backup {backup}: users {users}, roles {roles}, passwords {passwords}, revocations {revocations}")
    });
    let setting =
        |RestoredSetting { name, was, value }| format!("{name} {value}, in place of {was}");
    let settings = settings.into_iter().map(setting).collect();
    let omitted = omitted.iter().map(Omission::subject).collect();
    print_fields(format, &Report { dry_run, data, security, settings, omitted })
}

/// `restored` is `None` in a dry run.
pub(super) fn print_keys(
    format: Format,
    selection: &Selection,
    restored: Option<Restored>,
    contents: Contents,
    records: Records,
) -> Result<(), Failure> {
    let written = restored.as_ref().map(|it| Written {
        resumed: it.resumed,
        expired_rows: it.expired_rows,
        written_bytes: it.written_bytes,
        digest: format!("{:032x}", it.txn_digest.hash),
    });
    let (dry_run, raw_rows) =
        (restored.is_none(), restored.as_ref().map_or(contents.raw_rows, |it| it.raw_rows));
    let mut imported = restored.into_iter().flat_map(|it| it.namespaces);
    let keys = Keys {
        backup: selection.backup.number,
        timestamp: selection.ts.get(),
        time: format_time(selection.ts),
        full_backup: selection.full.number,
        raw_backup: selection.raw.number,
        raw_timestamp: selection.raw.timestamp,
        txn_rows: contents.txn_rows,
        expired_txn_rows: Some(contents.expired_txn_rows).filter(|rows| *rows > 0),
        raw_rows,
        written,
        namespaces: contents
            .namespaces
            .into_iter()
            .map(|it| Namespace::new(it, imported.next()))
            .collect(),
        keyspaces: contents.keyspaces,
        unmatched: summary::spans(&contents.unmatched),
    };
    print(format, dry_run, keys, records)
}

/// `imported` is `None` in a dry run.
pub(super) fn print_namespace(
    format: Format,
    planned: PlannedNamespace,
    imported: Option<Imported>,
    records: Records,
) -> Result<(), Failure> {
    print(format, imported.is_none(), Namespace::new(planned, imported), records)
}
