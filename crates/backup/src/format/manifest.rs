//! The manifest of a backup: JSON that starts with the SHA-256 of the rest of the file.

use std::collections::BTreeMap;
use std::{fmt, io};

use cribwork_types::{KeyRange, Timestamp, mutant};
use serde::{Deserialize, Serialize};

use super::changes::Bounds;
use super::rows::{FILE_BYTES_MAX, FILE_ROWS_MAX};
use super::{
    DEADLINE_FORMAT, DETAILS_FORMAT, Digest, FORMAT, FULL_FORMAT, INCREMENT_FORMAT,
    NAMESPACE_FORMAT, NamespaceBackup, names, sha256, spans,
};

/// The limit of a manifest in one file. A larger one is divided into a root and index files.
pub(crate) const MANIFEST_BYTES_MAX: u64 = 64 << 20;
/// The limit of its file. That of an encrypted backup has a part of the manifest, and all of it in Base64.
pub(crate) const MANIFEST_FILE_BYTES_MAX: u64 = 160 << 20;

const ENCODABLE: &str = "a manifest has only string keys";
const HASH_PREFIX: &str = "{\"sha256\":\"";
const HASH_SUFFIX: &str = "\",";
const HEADER_BYTES: usize = HASH_PREFIX.len() + 64 + HASH_SUFFIX.len();

/// One of the independent sets of keys in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyKind {
    /// Transactional keys.
    Txn,
    /// Raw keys in the column family `default`.
    RawDefault,
    /// Raw keys in the column family `lock`.
    RawLock,
    /// Raw keys in the column family `write`.
    RawWrite,
}

impl KeyKind {
    /// All of them, in the order of a manifest.
    pub const ALL: [Self; 4] = [Self::Txn, Self::RawDefault, Self::RawLock, Self::RawWrite];

    /// Those of raw keys.
    pub(crate) const RAW: [Self; 3] = [Self::RawDefault, Self::RawLock, Self::RawWrite];

    /// The column family of the raw API; `None` for transactional keys.
    pub(crate) fn family(self) -> Option<&'static str> {
        match self {
            Self::Txn => None,
            Self::RawDefault => Some("default"),
            Self::RawLock => Some("lock"),
            Self::RawWrite => Some("write"),
        }
    }
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.family() {
            None => write!(f, "transactional"),
            Some("default") => write!(f, "raw"),
            Some(family) => write!(f, "raw (--cf {family})"),
        }
    }
}

/// Describes one backup. The backup exists once its manifest does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The version of the format.
    pub format: u32,
    /// The position in the chain, from 1.
    pub number: u64,
    /// The source cluster.
    pub cluster_id: u64,
    /// The timestamp of the snapshot of transactional keys, or the end of an increment.
    pub timestamp: u64,
    /// The name of the directory with the data files.
    pub run: String,
    /// The keys that were backed up, as disjoint spans in key order. Empty if the backup is encrypted, and was read
    /// without its key.
    #[serde(with = "spans::many")]
    pub spans: Vec<KeyRange>,
    /// The source's cluster settings, as far as the backup's user could read them.
    pub settings: BTreeMap<String, String>,
    /// The parts of each copied keyspace tile `spans`, so a lost part cannot pass for an absence of data.
    pub parts: Vec<Part>,
    /// The cursor that keeps the changes after `timestamp` in the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// `None` for a full backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub increment: Option<Increment>,
    /// The etcd namespaces, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namespaces: Vec<NamespaceBackup>,
}

/// The changes of transactional keys since the backup before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Increment {
    /// The timestamp of the backup before. The changes committed above it.
    pub from: u64,
    /// The number of the full backup that the increments build on.
    pub full: u64,
    /// The SHA-256 of the manifest before.
    pub previous_sha256: String,
    /// True if the manifest's parts hold a copy of all raw keys.
    pub has_raw: bool,
    /// The change files. Their keys may overlap, and a version may be in several.
    pub files: Vec<DataFile>,
}

/// An interval of one keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Part {
    /// The keyspace.
    pub keyspace: KeyKind,
    /// The user keys.
    #[serde(with = "spans::one")]
    pub span: KeyRange,
    /// The file with the rows; `None` if there are none.
    #[serde(deserialize_with = "Option::deserialize")]
    pub file: Option<DataFile>,
}

impl Part {
    /// True if some of its transactional values expire. The digest leaves those out.
    pub(crate) fn has_deadlines(&self) -> bool {
        self.keyspace == KeyKind::Txn
            && self.file.as_ref().is_some_and(|it| it.digest.rows < it.rows)
    }

    /// What anybody may know of a part of an encrypted backup; `None` if it has no file.
    pub(super) fn redacted(&self) -> Option<Self> {
        let mut file = self.file.clone()?;
        file.redact();
        let span =
            if mutant!("manifest-in-plaintext") { self.span.clone() } else { KeyRange::all() };
        Some(Self { keyspace: self.keyspace, span, file: Some(file) })
    }
}

/// Describes a data file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DataFile {
    /// Its name within the repository.
    pub name: String,
    /// Its size in bytes.
    pub size: u64,
    /// The SHA-256 of its content.
    pub sha256: String,
    /// The number of rows.
    pub rows: u64,
    /// The bytes of their keys and values.
    pub bytes: u64,
    /// The digest of the rows that never expire.
    pub digest: Digest,
}

impl DataFile {
    /// Removes the hash of its plaintext.
    pub(super) fn redact(&mut self) {
        self.digest.hash = 0;
    }
}

/// Why a manifest cannot be used.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ManifestError {
    NewerFormat(u64),
    Damaged(String),
}

impl Manifest {
    /// The timestamp of the snapshot, or the end of an increment.
    pub fn ts(&self) -> Timestamp {
        Timestamp(self.timestamp)
    }

    /// True if the backup is encrypted, and was read without its key.
    pub(crate) fn is_locked(&self) -> bool {
        self.spans.is_empty()
    }

    /// What anybody may know of an encrypted backup: no key, no hash of plaintext, and no setting.
    pub(super) fn redacted(&self) -> Self {
        let mut it = Self { spans: Vec::new(), settings: BTreeMap::new(), ..self.clone() };
        it.parts = self.parts.iter().filter_map(Part::redacted).collect();
        let of_changes = it.increment.iter_mut().flat_map(|increment| &mut increment.files);
        let of_namespaces = it.namespaces.iter_mut().flat_map(|namespace| {
            namespace.files.iter_mut().chain(namespace.leases.files.iter_mut().flatten())
        });
        of_changes.chain(of_namespaces).for_each(DataFile::redact);
        it
    }

    /// The number of the full backup that a restore of this backup starts with.
    pub fn full_number(&self) -> u64 {
        self.increment.as_ref().map_or(self.number, |increment| increment.full)
    }

    /// True if the backup has a copy of the raw keys.
    pub fn has_raw(&self) -> bool {
        self.increment.as_ref().is_none_or(|increment| increment.has_raw)
    }

    /// The data files, including the change files and those of namespaces.
    pub fn files(&self) -> impl Iterator<Item = &DataFile> {
        self.key_files().chain(self.namespace_files())
    }

    fn key_files(&self) -> impl Iterator<Item = &DataFile> {
        self.parts.iter().filter_map(|part| part.file.as_ref()).chain(self.change_files())
    }

    pub(crate) fn namespace_files(&self) -> impl Iterator<Item = &DataFile> {
        self.namespaces.iter().flat_map(NamespaceBackup::all_files)
    }

    /// Sets the namespaces, and the format that they need.
    pub(crate) fn set_namespaces(&mut self, namespaces: Vec<NamespaceBackup>) {
        self.namespaces = namespaces;
        if self.format != DEADLINE_FORMAT {
            self.format = self.lowest_format();
        }
    }

    /// The lowest format that has all its fields. Older builds refuse it, instead of ignoring some of them.
    fn lowest_format(&self) -> u32 {
        match (self.namespaces.is_empty(), &self.increment) {
            (false, _) => NAMESPACE_FORMAT,
            (true, Some(_)) => INCREMENT_FORMAT,
            (true, None) => FULL_FORMAT,
        }
    }

    /// The change files. A full backup has none.
    pub fn change_files(&self) -> &[DataFile] {
        self.increment.as_ref().map_or(&[], |increment| &increment.files)
    }

    /// What the change files may hold.
    pub(crate) fn bounds(&self) -> Bounds {
        let from = self.increment.as_ref().map_or(self.timestamp, |increment| increment.from);
        Bounds { spans: self.spans.clone(), from: Timestamp(from), to: self.ts() }
    }

    /// The digest of the transactional keys of a full backup that never expire. That of an increment is empty.
    pub fn txn_digest(&self) -> Digest {
        let parts = self.parts.iter().filter(|part| part.keyspace == KeyKind::Txn);
        parts.filter_map(|part| Some(part.file.as_ref()?.digest)).sum()
    }

    /// The number of transactional keys, or of versions in an increment.
    pub fn txn_rows(&self) -> u64 {
        self.key_files().map(|file| file.rows).sum::<u64>() - self.raw_rows()
    }

    /// The number of raw keys.
    pub fn raw_rows(&self) -> u64 {
        let parts = self.parts.iter().filter(|part| part.keyspace != KeyKind::Txn);
        parts.filter_map(|part| Some(part.file.as_ref()?.rows)).sum()
    }

    #[cfg(test)]
    pub(crate) fn encode(&self) -> Vec<u8> {
        sealed(self)
    }

    /// Decodes and validates the manifest that is stored under `number`.
    #[cfg(test)]
    pub(crate) fn decode(content: &[u8], number: u64) -> Result<Self, ManifestError> {
        let manifest = Self::parse(content)?;
        manifest.validate(number).map_err(ManifestError::Damaged)?;
        Ok(manifest)
    }

    /// Checks only the format and the checksum.
    pub(super) fn parse(content: &[u8]) -> Result<Self, ManifestError> {
        #[derive(Deserialize)]
        struct Version {
            format: u64,
        }
        let damaged = |error: serde_json::Error| ManifestError::Damaged(error.to_string());
        // A newer format may differ in everything else.
        let Version { format } = serde_json::from_slice(content).map_err(damaged)?;
        if format > u64::from(FORMAT) {
            return Err(ManifestError::NewerFormat(format));
        }
        if !is_sealed(content) {
            return Err(ManifestError::Damaged("its checksum does not match".to_owned()));
        }
        serde_json::from_slice(content).map_err(damaged)
    }

    pub(crate) fn validate(&self, number: u64) -> Result<(), String> {
        if self.number != number {
            return Err(format!("it is the manifest of backup {}", self.number));
        }
        if self.format == 0 || !names::is_run(&self.run) {
            return Err("its format or run is invalid".to_owned());
        }
        if (self.is_locked() && self.format < DETAILS_FORMAT)
            || spans::normalize(&self.spans) != self.spans
        {
            return Err("its spans are empty, unordered or overlapping".to_owned());
        }
        // A manifest must not make a command move or delete any other cursor.
        if self.cursor.as_ref().is_some_and(|name| !names::is_chain_cursor(name)) {
            return Err("its cursor is not one of a backup".to_owned());
        }
        if self.format != self.lowest_format() && self.format < DETAILS_FORMAT {
            return Err(format!("its fields are not those of format {}", self.format));
        }
        if let Some(increment) = &self.increment
            && (increment.from >= self.timestamp || !(1..number).contains(&increment.full))
        {
            return Err("its interval or its full backup is impossible".to_owned());
        }
        for keyspace in KeyKind::ALL {
            let is_copied = match keyspace {
                KeyKind::Txn => self.increment.is_none(),
                _ => self.has_raw(),
            };
            let parts = self.parts.iter().filter(|part| part.keyspace == keyspace);
            let copied = if is_copied { &self.spans[..] } else { &[] };
            if !self.is_locked() && !spans::tiles(copied, parts.map(|part| &part.span)) {
                return Err(format!("its parts do not cover the {keyspace} keys exactly once"));
            }
        }
        for part in &self.parts {
            let Some(file) = &part.file else { continue };
            let is_lasting = part.keyspace == KeyKind::Txn && self.format < DEADLINE_FORMAT;
            self.validate_file(file, is_lasting)?;
        }
        self.change_files().iter().try_for_each(|file| self.validate_file(file, false))?;
        self.validate_namespaces()
    }

    fn validate_namespaces(&self) -> Result<(), String> {
        if !self.namespaces.is_sorted_by(|a, b| a.name < b.name)
            || !self.namespaces.iter().all(|it| it.is_valid(self.increment.is_some()))
        {
            return Err("its namespaces are unordered or impossible".to_owned());
        }
        self.namespace_files().try_for_each(|file| self.validate_file(file, true))
    }

    fn validate_file(&self, file: &DataFile, digest_covers_all: bool) -> Result<(), String> {
        if !names::is_data_file_of(&self.run, &file.name) {
            return Err(format!("the file name {:?} is outside the backup", file.name));
        }
        let fits = file.size.max(file.bytes) <= FILE_BYTES_MAX as u64
            && (file.digest.rows..=FILE_ROWS_MAX).contains(&file.rows)
            && file.digest.bytes <= file.bytes
            && (!digest_covers_all || file.digest.rows == file.rows);
        if fits { Ok(()) } else { Err(format!("the totals of {} are impossible", file.name)) }
    }
}

/// The size of `value` in JSON.
pub(crate) fn encoded_bytes(value: &impl Serialize) -> u64 {
    struct Counter(u64);
    impl io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len() as u64;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut counter = Counter(0);
    serde_json::to_writer(&mut counter, value).expect(ENCODABLE);
    counter.0
}

fn header(body: &[u8]) -> String {
    format!("{HASH_PREFIX}{}{HASH_SUFFIX}", sha256(body))
}

/// Encodes a struct as one line of JSON that starts with its checksum.
pub(super) fn sealed(value: &impl Serialize) -> Vec<u8> {
    // The last byte of the header replaces the opening brace.
    let mut content = vec![0; HEADER_BYTES - 1];
    serde_json::to_writer(&mut content, value).expect(ENCODABLE);
    content.push(b'\n');
    seal(&mut content);
    content
}

/// True if `content` starts with the checksum of its rest.
pub(super) fn is_sealed(content: &[u8]) -> bool {
    let parts = content.split_at_checked(HEADER_BYTES);
    parts.is_some_and(|(found, body)| found == header(body).as_bytes())
}

/// Writes the header of a manifest, with the checksum of the rest.
pub(crate) fn seal(content: &mut [u8]) {
    if let Some((found, body)) = content.split_at_mut_checked(HEADER_BYTES) {
        found.copy_from_slice(header(body).as_bytes());
    }
}
