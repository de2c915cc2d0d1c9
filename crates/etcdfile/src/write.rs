//! Encodes a snapshot front to back, so that it can be sent without being stored.
//!
//! The first page names the root and the size of the database. They depend only on the lengths of the values, so a
//! first pass encodes the database with blank values and discards its pages.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_proto::cribwork::namespaces::Accounts;
use cribwork_proto::etcd::cribwork::relay::ValueRef;
use cribwork_proto::etcd::mvccpb::KeyValue;
use cribwork_sort::{Records, Sorter};
use prost::Message;
use sha2::{Digest, Sha256};

use crate::accounts;
use crate::bolt::{Builder, Meta};
use crate::error::{FileError, ensure};
use crate::schema::SORT_BYTES;
use crate::schema::{
    CHECKSUM_BYTES, CLUSTER_BUCKETS, COMPACTIONS, KEYS, LEASES, LeaseRow, META, Revision,
};

const PAGE_BYTES: usize = 4096;
/// The memory of the entries of one batch, with their values; or one entry more.
const BATCH_BYTES: usize = 2 << 20;

/// A version of a key.
#[derive(Message)]
pub struct Entry {
    /// A deletion has version 0.
    #[prost(message, required, tag = "1")]
    pub pair: KeyValue,
    /// Where its value is, if `pair` lacks it so far.
    #[prost(message, optional, tag = "2")]
    pub missing: Option<ValueRef>,
}

/// Collects the entries of a snapshot, in any order.
pub struct Index {
    sorter: Sorter,
    entries: u64,
    pub(crate) page_bytes: usize,
    tables: Tables,
}

/// What follows the keys.
struct Tables {
    revision: i64,
    leases: BTreeMap<i64, i64>,
    accounts: Accounts,
}

impl Index {
    /// Starts a snapshot at `revision`, whose history is compacted. Sorts the keys in `directory`.
    pub fn new(revision: i64, accounts: Accounts, directory: &Path) -> Self {
        let tables = Tables { revision, leases: BTreeMap::new(), accounts };
        let sorter = Sorter::new(Some(directory.to_owned()), SORT_BYTES);
        Self { sorter, entries: 0, page_bytes: PAGE_BYTES, tables }
    }

    /// Adds a version. The versions of one revision stay in the order in which they are added.
    ///
    /// # Errors
    /// [`FileError::Sort`].
    pub fn add(&mut self, entry: &Entry) -> Result<(), FileError> {
        self.entries += 1;
        let key = [entry.pair.mod_revision.to_be_bytes(), self.entries.to_be_bytes()];
        self.sorter
            .add(key.as_flattened(), 0, Some(&entry.encode_to_vec()))
            .map_err(FileError::Sort)
    }

    /// Adds or replaces a lease.
    pub fn add_lease(&mut self, id: i64, ttl: i64) {
        self.tables.leases.insert(id, ttl);
    }

    /// Sorts the entries, and lays out the file.
    ///
    /// # Errors
    /// [`FileError::Sort`].
    pub fn finish(self) -> Result<Encoder, FileError> {
        let sorted = self.sorter.finish_in_memory_if_small().map_err(FileError::Sort)?;
        let (sorted, tables) = (Arc::new(sorted), self.tables);
        let start = || Pass { builder: Builder::new(self.page_bytes), last: Revision::default() };
        let (mut entries, mut trial) = (sorted.records(), start());
        while let Some(Entry { mut pair, missing }) = next_entry(&mut entries)? {
            if let Some(missing) = missing {
                pair.value = vec![0; missing.bytes as usize].into();
            }
            trial.put(pair);
            trial.builder.output.clear();
        }
        let (meta, mut pass) = (trial.finish(&tables), start());
        pass.builder.output = meta.first_pages();
        Ok(Encoder { entries: sorted.records(), pass, tables, meta, hasher: Sha256::new() })
    }
}

fn next_entry(entries: &mut Records) -> Result<Option<Entry>, FileError> {
    let encoded = entries.try_next().map_err(FileError::Sort)?.and_then(|record| record.value);
    encoded.map(Entry::decode).transpose().map_err(|error| FileError::Sort(error.into()))
}

/// Gives out batches of entries, and turns them into bytes once the caller has inserted their values.
pub struct Encoder {
    entries: Records,
    pass: Pass,
    tables: Tables,
    meta: Meta,
    hasher: Sha256,
}

impl Encoder {
    /// The size of the file without its checksum.
    pub fn size(&self) -> u64 {
        self.meta.size()
    }

    /// The next entries; none at the end.
    ///
    /// # Errors
    /// [`FileError::Sort`].
    pub fn next_batch(&mut self) -> Result<Vec<Entry>, FileError> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(entry) = next_entry(&mut self.entries)?
        {
            bytes += size_of::<Entry>() + entry.pair.key.len();
            bytes += entry.missing.map_or(entry.pair.value.len(), |it| it.bytes as usize);
            batch.push(entry);
        }
        Ok(batch)
    }

    /// Takes the last batch with all its values, and returns the next bytes of the file.
    pub fn encode(&mut self, batch: Vec<Entry>) -> Bytes {
        batch.into_iter().for_each(|entry| self.pass.put(entry.pair));
        self.take_output()
    }

    /// Returns the rest of the database, and its checksum.
    ///
    /// # Errors
    /// If the values did not have their announced lengths, so that the first page is wrong.
    pub fn finish(mut self) -> Result<(Bytes, [u8; CHECKSUM_BYTES]), FileError> {
        ensure(self.pass.finish(&self.tables) == self.meta, "a value has changed its length")?;
        Ok((self.take_output(), self.hasher.finalize().into()))
    }

    fn take_output(&mut self) -> Bytes {
        let output = std::mem::take(&mut self.pass.builder.output);
        self.hasher.update(&output);
        output.into()
    }
}

/// One encoding of the database.
struct Pass {
    builder: Builder,
    last: Revision,
}

impl Pass {
    fn put(&mut self, pair: KeyValue) {
        let (main, is_deletion) = (pair.mod_revision, pair.version == 0);
        let sub = if main == self.last.main { self.last.sub + 1 } else { 0 };
        self.last = Revision { main, sub, is_deletion };
        let row =
            if is_deletion { KeyValue { key: pair.key, ..KeyValue::default() } } else { pair };
        self.builder.put(self.last.encode(), row.encode_to_vec());
    }

    fn finish(&mut self, Tables { revision, leases, accounts }: &Tables) -> Meta {
        // etcd's tools take the revision from the last row, and no key changes at the revision that ends an import.
        // No client sees this deletion of the empty key.
        if self.last.main.max(1) < *revision {
            self.put(KeyValue { mod_revision: *revision, ..KeyValue::default() });
        }
        let builder = &mut self.builder;
        builder.end_bucket(KEYS);
        for (&id, &ttl) in leases.range(0..).chain(leases.range(..0)) {
            builder.put(id.to_be_bytes(), LeaseRow { id, ttl }.encode_to_vec());
        }
        builder.end_bucket(LEASES);
        if *revision > 1 {
            let compacted = Revision { main: *revision, ..Revision::default() };
            COMPACTIONS.into_iter().for_each(|row| builder.put(row, compacted.encode()));
        }
        builder.end_bucket(META);
        accounts::write(builder, accounts.clone());
        CLUSTER_BUCKETS.into_iter().for_each(|bucket| builder.end_bucket(bucket));
        builder.finish()
    }
}
