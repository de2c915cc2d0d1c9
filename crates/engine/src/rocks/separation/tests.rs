//! Stores with blob files: when they get them, and that sizes, searches and space stay right.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cribwork_types::SplitMix64;
use rocksdb::WaitForCompactOptions;

use super::*;
use crate::summary::part::PartsBuilder;
use crate::summary::{Search, Sought, codec};
use crate::{Engine, EngineError, EngineOptions, RocksEngine, StoppedStore, cache_only};

const MIB: u64 = 1 << 20;
/// Sixty-four values take a MiB.
const PER_MIB: u32 = (MIB / LARGE_BYTES_MIN as u64) as u32;

fn key(number: u32) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

fn keys(numbers: std::ops::Range<u32>) -> KeyRange {
    KeyRange::new(key(numbers.start), key(numbers.end))
}

/// A raw value without an expiry, which LZ4 cannot shorten.
fn lasting(number: u32) -> Vec<u8> {
    let mut random = SplitMix64::new(number.into());
    let mut value = vec![0x10; LARGE_BYTES_MIN];
    value[8..]
        .chunks_mut(8)
        .for_each(|word| word.copy_from_slice(&random.next_u64().to_le_bytes()));
    value
}

fn expiring(number: u32) -> Vec<u8> {
    [&[0x11], &1000_u64.to_be_bytes()[..], &lasting(number)].concat()
}

fn compressible(_: u32) -> Vec<u8> {
    vec![0x10; LARGE_BYTES_MIN]
}

fn open(dir: &Path) -> Arc<RocksEngine> {
    RocksEngine::open(dir, EngineOptions::small()).unwrap()
}

/// Does what a node does in the background, until nothing is left.
fn maintain(engine: &RocksEngine, is_disk_full: bool) {
    while engine.maintain_blob_files(is_disk_full).unwrap() {}
}

fn separating(dir: &Path) -> Arc<RocksEngine> {
    let engine = open(dir);
    engine.require_level(FeatureLevel::SAFEGUARDS).unwrap();
    maintain(&engine, false);
    engine
}

fn rows(numbers: impl IntoIterator<Item = u32>, value: fn(u32) -> Vec<u8>) -> WriteBatch {
    let mut batch = WriteBatch::new();
    numbers.into_iter().for_each(|number| batch.put(Cf::Raw, key(number), value(number)));
    batch
}

fn flush(engine: &RocksEngine, batch: &WriteBatch) {
    engine.write(batch).unwrap();
    engine.flush().unwrap();
}

fn blob_files(engine: &RocksEngine) -> Vec<(u64, u64)> {
    let files = summaries::files_of(&engine.database, Cf::Raw).list_blobs();
    files.iter().map(|file| (file.number, file.bytes)).collect()
}

fn blob_mib(engine: &RocksEngine) -> u64 {
    blob_files(engine).iter().map(|(_, bytes)| bytes).sum::<u64>() / MIB
}

fn compact(engine: &RocksEngine) {
    engine.compact(Cf::Raw, &KeyRange::all()).unwrap();
    engine.database.db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
}

fn finds_expired(engine: &RocksEngine, number: u32) -> bool {
    let search = Search { sought: Sought::Expiry, after: 0, up_to: 2000 };
    let found = engine.snapshot().search(Cf::Raw, &KeyRange::all(), search).unwrap();
    found.spans.iter().any(|span| span.contains(&key(number)))
}

#[test]
fn large_values_are_written_once_and_keep_their_sizes() {
    let dir = tempfile::tempdir().unwrap();
    let engine = separating(dir.path());
    let count = 8 * PER_MIB;
    (0..4).for_each(|first| flush(&engine, &rows((first..count).step_by(4), lasting)));
    let flushed = blob_files(&engine);
    compact(&engine);
    maintain(&engine, false);
    assert_eq!((blob_files(&engine), blob_mib(&engine)), (flushed, 8));
    drop(engine);

    let engine = separating(dir.path());
    assert!(cache_only(|| engine.snapshot().get(Cf::Raw, &key(7))).is_none());
    assert!((0..count).all(|at| engine.get(Cf::Raw, &key(at)).unwrap().unwrap() == lasting(at)));
    for (span, mib) in [(keys(0..count), 8.0), (keys(PER_MIB..2 * PER_MIB), 1.0)] {
        let profile = engine.snapshot().sizes(Cf::Raw, &span).unwrap();
        for bytes in [profile.total().bytes, engine.approximate_size_bytes(Cf::Raw, &span)] {
            assert!((bytes as f64 / MIB as f64 - mib).abs() < 0.1, "{bytes} for {mib} MiB");
        }
    }
    assert!(!finds_expired(&engine, 7) && engine.rewrite_old_file().unwrap().is_none());
    let statistics = engine.statistics().unwrap();
    assert_eq!(statistics.families[Cf::Raw as usize].file_bytes / MIB, 8);
    flush(&engine, &rows(count..count + PER_MIB, lasting));
    assert_eq!(blob_mib(&engine), 9, "a restart ended the separation");
}

/// A value that repeats itself only after 8 KiB.
fn repeating(number: u32) -> Vec<u8> {
    lasting(number)[..LARGE_BYTES_MIN / 2].repeat(8)
}

#[test]
fn values_whose_repeats_are_far_apart_stay_compressed() {
    let dir = tempfile::tempdir().unwrap();
    let engine = separating(dir.path());
    flush(&engine, &rows(0..2 * PER_MIB, repeating));
    assert_eq!(blob_files(&engine), []);
}

#[test]
fn a_received_replica_that_compresses_ends_the_separation_beside_other_values() {
    let dir = tempfile::tempdir().unwrap();
    let engine = separating(dir.path());
    flush(&engine, &rows(0..32 * PER_MIB, lasting));
    let received = rows(32 * PER_MIB..38 * PER_MIB, compressible);
    engine.incoming().unwrap().append(1, &received).unwrap();
    assert!(!engine.database.separation.is_separating(Cf::Raw));
}

#[test]
fn values_that_level_0_overwrites_are_freed() {
    let dir = tempfile::tempdir().unwrap();
    let engine = separating(dir.path());
    for _ in 0..3 {
        flush(&engine, &rows(0..2 * PER_MIB, lasting));
        maintain(&engine, false);
    }
    assert_eq!(blob_mib(&engine), 2);
}

#[test]
fn deleted_rows_that_a_snapshot_has_kept_are_freed_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    flush(&engine, &rows(0..2 * PER_MIB, lasting));
    let (snapshot, mut deletion) = (engine.snapshot(), WriteBatch::new());
    (0..2 * PER_MIB).for_each(|number| deletion.delete(Cf::Raw, key(number)));
    flush(&engine, &deletion);
    engine.take_deleted_spans(Cf::Raw);
    compact(&engine);
    drop(snapshot);
    assert_eq!(engine.take_deleted_spans(Cf::Raw), [KeyRange::all()], "it is not tried again");
    assert!(engine.is_worth_compacting(Cf::Raw, &KeyRange::all()).unwrap());
    compact(&engine);
    assert_eq!(engine.approximate_size_bytes(Cf::Raw, &KeyRange::all()), 0);
    assert_eq!(engine.take_deleted_spans(Cf::Raw), []);
}

#[test]
fn no_garbage_is_collected_after_a_cancellation() {
    let dir = tempfile::tempdir().unwrap();
    let engine = separating(dir.path());
    (0..2).for_each(|_| flush(&engine, &rows(0..2 * PER_MIB, lasting)));
    engine.cancel_compactions();
    maintain(&engine, false);
    assert_eq!(blob_mib(&engine), 4);
}

#[test]
fn a_table_file_points_to_a_limited_amount_of_values() {
    let dir = tempfile::tempdir().unwrap();
    let options = EngineOptions { data_memtable_bytes: 64 << 10, ..EngineOptions::small() };
    let engine = RocksEngine::open(dir.path(), options).unwrap();
    engine.require_level(FeatureLevel::SAFEGUARDS).unwrap();
    maintain(&engine, false);
    (0..2).for_each(|first| flush(&engine, &rows((first..7 * PER_MIB).step_by(2), lasting)));
    compact(&engine);
    assert_eq!(summaries::list(&engine.database, Cf::Raw, &KeyRange::all()).len(), 4, "2 MiB each");
}

#[test]
fn a_store_that_an_older_build_may_open_gets_no_blob_file() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    engine.require_level(FeatureLevel::MIGRATION).unwrap();
    maintain(&engine, false);
    flush(&engine, &rows((0..2 * PER_MIB).step_by(2), lasting));
    assert!(blob_files(&engine).is_empty(), "a new format was written before its level");

    engine.require_level(FeatureLevel::SAFEGUARDS).unwrap();
    maintain(&engine, false);
    flush(&engine, &rows((1..2 * PER_MIB).step_by(2), lasting));
    compact(&engine);
    assert_eq!(blob_mib(&engine), 2, "a compaction separates the older values too");
}

#[test]
fn the_expiry_of_a_large_value_is_found_however_the_value_arrives() {
    for (is_ingested, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
        let dir = tempfile::tempdir().unwrap();
        let (mut engine, batch) = (separating(dir.path()), rows([1], expiring));
        flush(&engine, &rows([0, 2], lasting));
        if is_ingested {
            let incoming = engine.incoming().unwrap();
            incoming.append(1, &batch).unwrap();
            incoming.finish(1).unwrap();
        } else {
            flush(&engine, &batch);
            compact(&engine);
        }
        if restarts {
            drop(engine);
            engine = separating(dir.path());
        }
        if is_ingested {
            let incoming = engine.incoming().unwrap();
            incoming.ingest(1, Cf::Raw, 0..1).unwrap();
            incoming.remove(1).unwrap();
        }
        maintain(&engine, false);
        flush(&engine, &rows([0, 2], lasting));
        compact(&engine);
        assert!(finds_expired(&engine, 1), "an expired value would keep its space for ever");
    }
}

#[test]
fn small_values_with_an_expiry_do_not_end_the_separation() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    engine.write(&rows([PER_MIB], |number| expiring(number)[..100].to_vec())).unwrap();
    flush(&engine, &rows(0..PER_MIB, lasting));
    drop(engine);
    let engine = separating(dir.path());
    flush(&engine, &rows(2 * PER_MIB..3 * PER_MIB, lasting));
    assert_eq!(blob_mib(&engine), 1);
    assert!(finds_expired(&engine, PER_MIB));
}

#[test]
fn values_that_compress_stay_in_table_files_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let engine = separating(dir.path());
    flush(&engine, &rows((0..16 * PER_MIB).step_by(2), compressible));
    drop(engine);
    let engine = separating(dir.path());
    flush(&engine, &rows([1], lasting));
    compact(&engine);
    assert!(blob_files(&engine).is_empty());
}

#[test]
fn the_space_of_deleted_values_comes_back_from_files_that_hold_others() {
    // One value in eight is less than a fifth, which only a full disk collects. Its pointers are cheap to compact.
    for (step, is_disk_full, mib) in [(2, false, 8), (8, false, 16), (8, true, 14)] {
        let dir = tempfile::tempdir().unwrap();
        let (engine, count) = (separating(dir.path()), 16 * PER_MIB);
        (0..4).for_each(|at| flush(&engine, &rows(at * count / 4..(at + 1) * count / 4, lasting)));
        let (snapshot, mut batch) = (engine.snapshot(), WriteBatch::new());
        (0..count).step_by(step).for_each(|number| batch.delete(Cf::Raw, key(number)));
        engine.write(&batch).unwrap();
        assert!(engine.is_worth_compacting(Cf::Raw, &KeyRange::all()).unwrap());
        assert_eq!(snapshot.get(Cf::Raw, &key(0)).unwrap().unwrap(), lasting(0));
        drop(snapshot);
        compact(&engine);
        assert_eq!(blob_mib(&engine), 16);
        maintain(&engine, is_disk_full);
        assert_eq!(blob_mib(&engine), mib);
        for number in 0..count {
            let expected =
                (!(number as usize).is_multiple_of(step)).then(|| lasting(number).into());
            assert!(engine.get(Cf::Raw, &key(number)).unwrap() == expected, "{number}");
        }
    }
}

#[test]
fn overwritten_values_are_freed_although_their_pointers_fill_no_level() {
    let dir = tempfile::tempdir().unwrap();
    let engine = separating(dir.path());
    let (db, raw) = (&engine.database.db, engine.database.family(Cf::Raw));
    let small = |number| lasting(number)[..4096].to_vec();
    engine.write(&rows(1000..2000, small)).unwrap();
    flush(&engine, &rows(0..8 * PER_MIB, lasting));
    compact(&engine);
    // The small rows now give the family a level above the last.
    let levels =
        [("max_bytes_for_level_base", "1048576"), ("level0_file_num_compaction_trigger", "1")];
    db.set_options_cf(&raw, &levels).unwrap();
    flush(&engine, &rows(0..8 * PER_MIB, lasting));
    db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
    assert_eq!(blob_mib(&engine), 16);
    maintain(&engine, false);
    assert_eq!(blob_mib(&engine), 8);
}

#[test]
fn a_file_of_an_older_release_counts_whole_if_it_has_a_large_value() {
    let counts = |value: Vec<u8>| {
        let mut builder = PartsBuilder::new(Cf::Raw, 8);
        builder.add(&key(1), &expiring(1)[..96]);
        builder.add(&key(2), &value);
        let summary = codec::decode(&codec::encode(&mut builder)).unwrap();
        let large = large_values(&File { file_bytes: 488, ..File::default() }, &summary);
        (large.bytes, large.saved_bytes, large.expiring)
    };
    assert_eq!(counts(lasting(2)[..1000].to_vec()), (0, 0, 0));
    assert_eq!(counts(lasting(2)), (16_488, 16_000, 1));
}

#[test]
fn a_damaged_blob_file_is_an_error_and_not_an_absence() {
    let dir = tempfile::tempdir().unwrap();
    flush(&separating(dir.path()), &rows([1], lasting));
    let files = StoppedStore::open(dir.path()).unwrap().table_files().unwrap();
    let blob = files.iter().find(|file| file.name.ends_with(".blob")).unwrap();
    let path: PathBuf = dir.path().join("db").join(&blob.name);
    let mut bytes = std::fs::read(&path).unwrap();
    assert_eq!((blob.cf, blob.bytes), (Cf::Raw, bytes.len() as u64));
    let read = || RocksEngine::open(dir.path(), EngineOptions::small())?.get(Cf::Raw, &key(1));
    bytes[1000] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    assert!(matches!(read(), Err(EngineError::Corruption { .. })), "{:?}", read());
    std::fs::remove_file(&path).unwrap();
    assert!(matches!(read(), Err(EngineError::Corruption { .. })), "{:?}", read());
}
