//! Checks a whole file, and then gives its current pairs in key order.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_proto::cribwork::namespaces::{Accounts, Pair};
use cribwork_proto::etcd::mvccpb::KeyValue;
use cribwork_sort::{Record, Records, Sorted, Sorter};
use cribwork_types::mutant;
use prost::Message;
use sha2::{Digest, Sha256};

use crate::accounts;
use crate::bolt::{Database, Row};
use crate::error::{FileError, ensure};
use crate::input::Input;
use crate::schema::{
    CHECKSUM_BYTES, COMPACTIONS, KEYS, LEASES, LeaseRow, META, Revision, SORT_BYTES,
    STORAGE_VERSION,
};

/// Maximum number of leases that are read into memory. A namespace takes no more.
const LEASES_MAX: usize = 1_000_000;
const READ_BYTES: usize = 1 << 20;

/// What a file holds besides its pairs.
#[derive(Debug)]
pub struct Contents {
    /// The SHA-256 of the database.
    pub sha256: [u8; CHECKSUM_BYTES],
    /// False for a member's `db` file, in which a changed value cannot be detected.
    pub has_checksum: bool,
    /// The revision at which etcd would start.
    pub revision: i64,
    /// The granted time to live of each lease, in seconds.
    pub leases: BTreeMap<i64, i64>,
    /// The users and roles.
    pub accounts: Accounts,
}

/// A key, and where its `KeyValue` is in the file.
#[derive(Message)]
pub struct Key {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The length of its value.
    #[prost(uint64, tag = "2")]
    pub value_bytes: u64,
    /// True if it names a lease that the file lacks. etcd keeps such a key for ever, so its pair has no lease.
    #[prost(bool, tag = "3")]
    pub has_lost_lease: bool,
    #[prost(uint64, tag = "5")]
    offset: u64,
    #[prost(uint64, tag = "6")]
    bytes: u64,
    #[prost(fixed32, tag = "7")]
    crc: u32,
}

/// A snapshot, or a member's `db` file, that has passed all checks.
pub struct SnapshotFile {
    /// What it holds besides its pairs.
    pub contents: Contents,
    database: Database,
    versions: Arc<Sorted>,
}

impl SnapshotFile {
    /// Reads all of `input` twice, and tells `progress` the bytes of each step. Sorts the keys in `directory`.
    ///
    /// # Errors
    /// Any [`FileError`].
    pub fn open(
        input: impl Input,
        directory: &Path,
        progress: &dyn Fn(u64),
    ) -> Result<Self, FileError> {
        let database = Database::open(Box::new(input))?;
        let (sha256, has_checksum) = verify(&database, progress)?;
        let mut revision = compacted_revision(&database)?.max(1);
        let (leases, accounts) = (leases(&database)?, accounts::read(&database)?);
        let (mut sorter, mut rows) = (Sorter::new(Some(directory.to_owned()), SORT_BYTES), 0);
        database.each_row(KEYS, |Row { key, value, offset, .. }| {
            let Revision { main, is_deletion, .. } = Revision::decode(&key)?;
            revision = revision.max(main);
            // Such a row only raises the revision. `etcdutl snapshot restore --bump-revision` writes one.
            if value.is_empty() {
                return Ok(());
            }
            let (bytes, crc) = (value.len() as u64, crc32c::crc32c(&value));
            progress(bytes);
            let pair = decode(value)?;
            let is_put = pair.mod_revision == main
                && (1..=main).contains(&pair.create_revision)
                && pair.version > 0;
            ensure(!pair.key.is_empty(), "a key is empty")?;
            ensure(is_put != is_deletion, "a key contradicts its revision")?;
            let has_lost_lease = pair.lease != 0 && !leases.contains_key(&pair.lease);
            // The sorter returns the key by itself.
            let (key, value_bytes) = (Bytes::new(), pair.value.len() as u64);
            let put = Key { key, value_bytes, has_lost_lease, offset, bytes, crc }.encode_to_vec();
            rows += 1;
            sorter.add(&pair.key, rows, is_put.then_some(&put)).map_err(FileError::Sort)
        })?;
        let contents = Contents { sha256, has_checksum, revision, leases, accounts };
        let versions = Arc::new(sorter.finish_in_memory_if_small().map_err(FileError::Sort)?);
        Ok(Self { contents, database, versions })
    }

    /// The keys that exist at the last revision, in order.
    ///
    /// # Errors
    /// [`FileError::Sort`].
    pub fn keys(&self) -> Result<impl Iterator<Item = Result<Key, FileError>>, FileError> {
        let mut versions = self.versions.records();
        Ok(std::iter::from_fn(move || next_key(&mut versions).map_err(FileError::Sort).transpose()))
    }

    /// Reads the pair of one of [`Self::keys`].
    ///
    /// # Errors
    /// If the file has changed, or can no longer be read.
    pub fn pair(&self, key: &Key) -> Result<Pair, FileError> {
        let row = self.database.input.read_vec(key.offset, key.bytes as usize)?;
        ensure(crc32c::crc32c(&row) == key.crc, "it has changed since it was checked")?;
        let KeyValue { key, create_revision, mod_revision, version, value, lease } =
            decode(row.into())?;
        let (lease, lease_ttl) =
            self.contents.leases.get(&lease).map_or((0, 0), |ttl| (lease, *ttl));
        Ok(Pair { key, value, create_revision, mod_revision, version, lease, lease_ttl })
    }
}

fn next_key(versions: &mut Records) -> std::io::Result<Option<Key>> {
    while let Some(Record { key, value, .. }) = versions.try_next()? {
        if let Some(put) = value {
            return Ok(Some(Key { key, ..Key::decode(put)? }));
        }
    }
    Ok(None)
}

fn decode(row: Bytes) -> Result<KeyValue, FileError> {
    KeyValue::decode(row).map_err(|_| FileError::Damaged("a key cannot be decoded"))
}

/// Returns the SHA-256 of the database, and true if the file ends with it.
fn verify(
    Database { input, meta }: &Database,
    progress: &dyn Fn(u64),
) -> Result<([u8; CHECKSUM_BYTES], bool), FileError> {
    let found = input.size()?;
    let trailer = (found % meta.page_bytes as u64) as usize;
    let end = found - trailer as u64;
    if (1..CHECKSUM_BYTES).contains(&trailer) {
        return Err(FileError::Truncated { found, expected: end + CHECKSUM_BYTES as u64 });
    }
    ensure(trailer <= CHECKSUM_BYTES, "it ends with neither a whole page nor a checksum")?;
    let mut hasher = Sha256::new();
    for offset in (0..end).step_by(READ_BYTES) {
        let bytes = (end - offset).min(READ_BYTES as u64);
        hasher.update(input.read_vec(offset, bytes as usize)?);
        progress(bytes);
    }
    let sha256: [u8; CHECKSUM_BYTES] = hasher.finalize().into();
    let is_intact = trailer == 0 || input.read_vec(end, trailer)? == sha256;
    ensure(is_intact || mutant!("etcd-file-unverified"), "it does not match its SHA-256")?;
    Ok((sha256, trailer > 0))
}

/// A compaction may have removed all rows of the last revision. Also checks the version of the format.
fn compacted_revision(database: &Database) -> Result<i64, FileError> {
    let mut revision = 0;
    database.each_row(META, |Row { key, value, .. }| {
        if COMPACTIONS.iter().any(|name| key == *name) {
            revision = Revision::decode(&value)?.main.max(revision);
        } else if key == STORAGE_VERSION && !value.starts_with(b"3.") {
            return Err(FileError::Foreign("its storage version is not one of etcd 3"));
        }
        Ok(())
    })?;
    Ok(revision)
}

fn leases(database: &Database) -> Result<BTreeMap<i64, i64>, FileError> {
    let mut leases = BTreeMap::new();
    database.each_row(LEASES, |Row { key, value, .. }| {
        let lease =
            LeaseRow::decode(value).ok().filter(|it| it.id != 0 && key[..] == it.id.to_be_bytes());
        let LeaseRow { id, ttl } = lease.ok_or(FileError::Damaged("a lease is not valid"))?;
        if leases.len() == LEASES_MAX {
            return Err(FileError::OverLimit(format!("over {LEASES_MAX} leases")));
        }
        leases.insert(id, ttl);
        Ok(())
    })?;
    Ok(leases)
}
