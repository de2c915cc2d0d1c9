//! The safe interface to `background.cc`, which controls flushes and compactions.

#![allow(unsafe_code, reason = "calls C++")]

use std::ffi::c_void;

use rocksdb::{AsRawPtr, DB, Options};

unsafe extern "C" {
    fn cribwork_background_allow_empty_outputs(options: *mut c_void);
    fn cribwork_background_cancel(db: *mut c_void);
    fn cribwork_background_set_rate(db: *mut c_void, bytes_per_second: i64);
    fn cribwork_background_renew_manifests(db: *mut c_void, renews: bool);
}

/// Lets a compaction succeed that writes a blob file and ends with an empty table file. Call it after `set_env`.
///
/// RocksDB deletes the empty file, and then takes its path for that of the blob file (facebook/rocksdb#14897). Its
/// `SstFileManager` finds no size there, and that error would stop the node. The store does not use these sizes.
pub(super) fn allow_empty_outputs(options: &mut Options) {
    // SAFETY: the options are borrowed exclusively, and the call keeps no pointer to them.
    unsafe { cribwork_background_allow_empty_outputs(options.as_raw_ptr().cast()) }
}

/// Ends the compactions that the store has asked for, and makes later ones do nothing. Waits until they have ended.
pub(super) fn cancel_manual_compactions(db: &DB) {
    // SAFETY: the database is open during the call, which keeps no pointer.
    unsafe { cribwork_background_cancel(db.as_raw_ptr().cast()) }
}

/// Sets the current rate of the limiter, which goes on tuning it from there.
pub(super) fn set_rate(db: &DB, bytes_per_second: u64) {
    let rate = i64::try_from(bytes_per_second).unwrap_or(i64::MAX).max(1);
    // SAFETY: the database is open during the call, which keeps no pointer.
    unsafe { cribwork_background_set_rate(db.as_raw_ptr().cast(), rate) }
}

/// While `renews` is set, each flush and compaction starts a new manifest.
pub(super) fn renew_manifests(db: &DB, renews: bool) {
    // SAFETY: the database is open during the call, which keeps no pointer.
    unsafe { cribwork_background_renew_manifests(db.as_raw_ptr().cast(), renews) }
}

#[cfg(test)]
mod tests {
    use cribwork_encryption::MasterKey;
    use cribwork_types::{Cf, KeyRange, WriteBatch};

    use crate::{EncryptionGoal, Engine, EngineOptions, RocksEngine, StoreKeys};

    #[test]
    fn a_compaction_may_write_a_blob_file_and_end_with_an_empty_table_file() {
        let masters = vec![MasterKey::parse("1a".repeat(32).as_bytes()).unwrap()];
        let encrypted = StoreKeys { masters, goal: EncryptionGoal::Encrypted { now_ms: 0 } };
        for keys in [StoreKeys::default(), encrypted] {
            let directory = tempfile::tempdir().unwrap();
            let engine =
                RocksEngine::open_with(directory.path(), EngineOptions::small(), &keys).unwrap();
            let flush = |value: &'static str, deleted: Option<KeyRange>| {
                let mut batch = WriteBatch::new();
                batch.put(Cf::Raw, "a", value);
                batch.put(Cf::Raw, "b", value);
                deleted.into_iter().for_each(|span| batch.delete_range(Cf::Raw, span));
                engine.write(&batch).unwrap();
                engine.flush().unwrap();
            };
            flush("in the last level", None);
            engine.compact(Cf::Raw, &KeyRange::all()).unwrap();
            // Level 0 then goes to an upper level, in files of one key.
            let settings = [
                ("disable_auto_compactions", "true"),
                ("max_bytes_for_level_base", "100"),
                ("target_file_size_base", "1"),
                ("target_file_size_is_upper_bound", "true"),
            ];
            let (db, family) = (&engine.database.db, engine.database.family(Cf::Raw));
            db.set_options_cf(&family, &settings).unwrap();
            // The deletion hides nothing, so the compaction starts a file for it and then drops it.
            flush("older", Some(KeyRange::new("x", "y")));
            flush("newest", None);
            let separated = [("enable_blob_files", "true"), ("min_blob_size", "0")];
            db.set_options_cf(&family, &separated).unwrap();
            db.compact_range_cf(&family, None::<&[u8]>, None::<&[u8]>);
            flush("later", None);
            drop(engine);
            // An encrypted store has no such log.
            if keys.masters.is_empty() {
                let log = std::fs::read_to_string(directory.path().join("db/LOG")).unwrap();
                assert!(log.contains("Empty SST file not kept"), "the test has missed its case");
            }
        }
    }
}
