//! The storage engine traits, implemented over RocksDB and in memory.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_types::{Cf, FeatureLevel, KeyRange, Mutation, WriteBatch, key, limits};

use crate::incoming::Incoming;
use crate::scratch::Scratch;
use crate::summary::part::PartsBuilder;
use crate::summary::search::Finder;
use crate::summary::{Found, Search, SizeProfile};
use crate::{EngineError, EngineStatistics};

/// Maximum length of a stored key, in bytes: the longest encoded user key plus a timestamp.
///
/// The bound lets a key stand for the end of a column family: a run of `0xFF` that is one byte longer sorts after every
/// stored key.
pub const KEY_STORED_BYTES_MAX: usize = key::encoded_len(limits::KEY_BYTES_MAX) + 8;

/// Checks that no key in `batch` is too long to store. Call it before replicating a batch, because every store would
/// reject it.
///
/// # Errors
/// [`EngineError::KeyTooLong`].
pub fn check_keys(batch: &WriteBatch) -> Result<(), EngineError> {
    let too_long = |mutation: &Mutation| match mutation {
        Mutation::Put { key, .. } if key.len() > KEY_STORED_BYTES_MAX => Some(key.len()),
        _ => None,
    };
    match batch.mutations.iter().find_map(too_long) {
        None => Ok(()),
        Some(length) => Err(EngineError::KeyTooLong { length, limit: KEY_STORED_BYTES_MAX }),
    }
}

/// A key of [`Cf::Write`] without its timestamp.
pub(crate) fn unversioned(key: &[u8]) -> &[u8] {
    &key[..key.len().saturating_sub(size_of::<u64>())]
}

/// An ordered key-value store with column families, one write-ahead log, and snapshots.
///
/// Invariant (prefix crash state): all writes go through one log, so after a crash the store holds a
/// prefix, in write order, of what was written; everything before the last completed [`Engine::sync`]
/// is in it.
pub trait Engine: Send + Sync + 'static {
    /// Writes `batch` atomically. It is visible to reads on return, and durable after the next [`Engine::sync`] that
    /// starts later.
    ///
    /// # Errors
    /// [`EngineError::KeyTooLong`] if a key is too long; nothing was written. After any other [`EngineError`] the store
    /// accepts no more writes.
    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError>;

    /// Like [`Engine::write`], for data that the Raft log can restore. The engine may keep `batch` in memory for a
    /// while, out of reach of [`Engine::sync`]. It still precedes every later write, except one that only puts rows
    /// into [`Cf::Raft`].
    ///
    /// # Errors
    /// As [`Engine::write`].
    #[doc(hidden)]
    fn write_buffered(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.write(batch)
    }

    /// As [`Self::write_buffered`], for a batch of parts that change different keys. `ends` are the ascending positions
    /// at which they end. Only each part is atomic, so readers and a crash may see any of them without the others.
    ///
    /// # Errors
    /// As [`Self::write`].
    #[doc(hidden)]
    fn write_parts(&self, batch: &WriteBatch, _ends: &[usize]) -> Result<(), EngineError> {
        self.write_buffered(batch)
    }

    /// Makes every write that returned before this call durable (`fdatasync` of the log).
    ///
    /// # Errors
    /// [`EngineError`]. Never retry: the kernel may have dropped the dirty pages (the "fsyncgate"
    /// finding), so the process must stop.
    fn sync(&self) -> Result<(), EngineError>;

    /// The newest value of `key`.
    ///
    /// # Errors
    /// [`EngineError`] on I/O failure or corruption.
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// A point-in-time view of all column families. Cheap, but keeps compaction from dropping the versions that it
    /// sees.
    fn snapshot(&self) -> Arc<dyn EngineSnapshot>;

    /// As [`Self::snapshot`], but it may lack the newest rows of [`Cf::Raft`], and is cheaper for that.
    #[doc(hidden)]
    fn data_snapshot(&self) -> Arc<dyn EngineSnapshot> {
        self.snapshot()
    }

    /// Estimated size of `range` in `cf`: compressed bytes in table files plus uncompressed bytes in memtables. If
    /// `cf` has blob files, all bytes count uncompressed. Scans that part of the memtables, so do not call it per request.
    fn approximate_size_bytes(&self, cf: Cf, range: &KeyRange) -> u64;

    /// Total size of the store's files. Stats every file, so do not call it per request.
    fn used_bytes(&self) -> u64;

    /// Capacity and free space of the store's file system. One cheap system call.
    fn disk_space(&self) -> DiskSpace;

    /// Pauses the automatic compactions that may not fit into the free space, and resumes the others. Returns the free
    /// space that the pending flushes and the largest compaction need. Call it periodically; it may wait for the disk.
    #[doc(hidden)]
    fn fit_compactions(&self) -> u64 {
        0
    }

    /// Compacts `range` to reclaim the space of deleted rows. Blocks until done, which may take seconds. If the output
    /// may not fit on the disk, it does nothing, and [`Engine::take_deleted_spans`] returns the range again.
    ///
    /// # Errors
    /// [`EngineError`] once the store has failed.
    fn compact(&self, _cf: Cf, _range: &KeyRange) -> Result<(), EngineError> {
        Ok(())
    }

    /// Spans of the data column family `cf` in which large values or ranges may have been deleted since the
    /// last call. The first call also covers what earlier processes deleted and did not compact. Empty for an
    /// engine that frees space at once.
    fn take_deleted_spans(&self, _cf: Cf) -> Vec<KeyRange> {
        Vec::new()
    }

    /// Rewrites one table file that has no summary because an older release wrote it. Returns its span, or `None` once
    /// no such file is left, and while compactions wait for space. Blocks until done, which may take seconds.
    ///
    /// # Errors
    /// [`EngineError`] once the store has failed.
    #[doc(hidden)]
    fn rewrite_old_file(&self) -> Result<Option<KeyRange>, EngineError> {
        Ok(None)
    }

    /// Starts to keep large values in blob files once the store allows that, and takes one step towards freeing the dead
    /// values there. Returns false if no step was due. Call it periodically. Blocks until done, which may take seconds.
    ///
    /// # Errors
    /// [`EngineError`] on I/O failure, or once the store has failed.
    #[doc(hidden)]
    fn maintain_blob_files(&self, _is_disk_full: bool) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// The dead values in blob files.
    #[doc(hidden)]
    fn blob_garbage(&self) -> BlobGarbage {
        BlobGarbage::default()
    }

    /// Ends the compactions that the store has asked for, and makes later ones do nothing. Call it when the store stops.
    /// Blocks until they have ended.
    #[doc(hidden)]
    fn cancel_compactions(&self) {}

    /// True if deleted rows take at least a quarter of the space of `range`, and at least 1 MiB. Unless there are too
    /// few tombstones for that, it reads the live rows to find out, so it may block for seconds. If nearly all bytes of
    /// `range` are in blob files, tombstones for a twentieth of them are enough.
    ///
    /// # Errors
    /// [`EngineError`] on I/O failure or corruption.
    fn is_worth_compacting(&self, _cf: Cf, _range: &KeyRange) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// How far flushes and compactions are behind: 0 while they keep up, and 1 or more when further writes may block.
    /// Takes some tens of microseconds, so do not call it per request.
    fn write_pressure(&self) -> f64 {
        0.0
    }

    /// Reads a few bytes from the disk, past all caches. Returns false if the process can open no more files.
    #[doc(hidden)]
    fn probe(&self) -> bool {
        true
    }

    /// The engine's memory, files and background work, for metrics; `None` if it has no such figures. Reads no file,
    /// but takes the engine's locks, so do not call it per request.
    fn statistics(&self) -> Option<EngineStatistics> {
        None
    }

    /// Empty temporary space on the store's disk, or in memory if the store is.
    ///
    /// # Errors
    /// If no file can be created.
    #[doc(hidden)]
    fn scratch(&self) -> std::io::Result<Box<dyn Scratch>> {
        Ok(Box::new(Vec::new()))
    }

    /// The files that wait to be ingested, or `None` if the engine cannot ingest any.
    #[doc(hidden)]
    fn incoming(&self) -> Option<Arc<dyn Incoming>> {
        None
    }

    /// The store's encryption, or `None` if it was plain when it was opened.
    #[doc(hidden)]
    fn encryption(&self) -> Option<Arc<dyn crate::Encryption>> {
        None
    }

    /// Makes builds below `level` refuse this store before they open it. Cheap unless the level has risen.
    ///
    /// # Errors
    /// [`EngineError`] on I/O failure. The store keeps working, and the call may be repeated.
    #[doc(hidden)]
    fn require_level(&self, _level: FeatureLevel) -> Result<(), EngineError> {
        Ok(())
    }

    /// Flushes the memtables and makes everything durable. The last call of a clean shutdown.
    ///
    /// # Errors
    /// [`EngineError`] on I/O failure.
    fn flush(&self) -> Result<(), EngineError>;
}

/// The file system that holds a store. Both fields are 0 if unknown, as for an in-memory store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Total size, in bytes.
    pub capacity_bytes: u64,
    /// Bytes that this process may still write.
    pub available_bytes: u64,
}

/// Deleted and overwritten values that blob files still hold.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct BlobGarbage {
    /// Their size, as far as compactions have found them.
    pub bytes: u64,
    /// They take more than the documented share of the files.
    pub is_over_bound: bool,
}

/// A consistent view of all column families.
pub trait EngineSnapshot: Send + Sync + 'static {
    /// The value of `key` at the instant of the snapshot.
    ///
    /// # Errors
    /// [`EngineError`] on I/O failure or corruption.
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// A cursor over the keys of `range` in `cf`, not yet positioned.
    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn Cursor + Send + '_>;

    /// Like [`Self::cursor`], for a background scan. What it reads does not displace the blocks that requests use.
    fn uncached_cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        self.cursor(cf, range)
    }

    /// A cursor over [`Cf::Write`] for point lookups, which skips the table files that hold no version of the key. Only
    /// `seek`, to a key with its timestamp, and `next` may be used. After that key's last version the cursor may end,
    /// or skip rows.
    #[doc(hidden)]
    fn versions_cursor(&self, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        self.cursor(Cf::Write, range)
    }

    /// Estimates the plain bytes and rows of `range` in `cf`, and how they are spread. RocksDB reads the range's rows
    /// in memtables, and the properties of its table files as they are now, but no data block.
    ///
    /// # Errors
    /// [`EngineError`] on I/O failure or corruption.
    #[doc(hidden)]
    fn sizes(&self, cf: Cf, range: &KeyRange) -> Result<SizeProfile, EngineError> {
        scan_sizes(self, cf, range, u64::MAX)
    }

    /// Finds spans of `range` in `cf` that hold all of this snapshot's rows that `search` describes. RocksDB reads the
    /// range's rows in memtables, and only those parts of table files whose properties show such times.
    ///
    /// # Errors
    /// [`EngineError`] on I/O failure or corruption.
    #[doc(hidden)]
    fn search(&self, cf: Cf, range: &KeyRange, search: Search) -> Result<Found, EngineError> {
        let (mut finder, mut rows) =
            (Finder::new(cf, range, search, &[]), self.uncached_cursor(cf, range));
        let mut more = rows.seek_to_first()?;
        while more && finder.add_recent(rows.key(), rows.value()) {
            more = rows.next()?;
        }
        Ok(finder.finish(|_, _, _| false))
    }
}

/// The most samples that [`scan_sizes`] keeps.
const SCANNED_PARTS_MAX: usize = 1024;

/// The exact size of the live rows of `range` in `cf`, from a scan. The scan ends once it is past `bytes_max`.
///
/// # Errors
/// [`EngineError`] on I/O failure or corruption.
#[doc(hidden)]
pub fn scan_sizes<S: EngineSnapshot + ?Sized>(
    snapshot: &S,
    cf: Cf,
    range: &KeyRange,
    bytes_max: u64,
) -> Result<SizeProfile, EngineError> {
    let mut builder = PartsBuilder::new(cf, SCANNED_PARTS_MAX);
    let mut rows = snapshot.uncached_cursor(cf, range);
    let mut more = rows.seek_to_first()?;
    while more && builder.total_bytes <= bytes_max {
        builder.add(rows.key(), rows.value());
        more = rows.next()?;
    }
    Ok(SizeProfile::of_scan(cf, range, builder.parts()))
}

/// An iterator over the keys within fixed bounds. Each move returns whether the cursor is on a key; [`Cursor::key`] and
/// [`Cursor::value`] may be called only then. After a move returns `false`, so do `next` and `prev`, until a seek
/// repositions the cursor.
pub trait Cursor {
    /// To the first key in bounds.
    ///
    /// # Errors
    /// [`EngineError`] on I/O failure or corruption, as all moves.
    fn seek_to_first(&mut self) -> Result<bool, EngineError>;
    /// To the last key in bounds.
    ///
    /// # Errors
    /// See [`Cursor::seek_to_first`].
    fn seek_to_last(&mut self) -> Result<bool, EngineError>;
    /// To the first key in bounds at or after `key`.
    ///
    /// # Errors
    /// See [`Cursor::seek_to_first`].
    fn seek(&mut self, key: &[u8]) -> Result<bool, EngineError>;
    /// To the last key in bounds at or before `key`.
    ///
    /// # Errors
    /// See [`Cursor::seek_to_first`].
    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool, EngineError>;
    /// To the next key.
    ///
    /// # Errors
    /// See [`Cursor::seek_to_first`].
    fn next(&mut self) -> Result<bool, EngineError>;
    /// To the previous key.
    ///
    /// # Errors
    /// See [`Cursor::seek_to_first`].
    fn prev(&mut self) -> Result<bool, EngineError>;
    /// The key under the cursor.
    fn key(&self) -> &[u8];
    /// The value under the cursor.
    fn value(&self) -> &[u8];
}
