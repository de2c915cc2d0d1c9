//! What RocksDB does with ingested files: their level, their filters, and the flushes that they cause.

use bytes::Bytes;
use cribwork_types::{KeyRange, SplitMix64, key};
use rocksdb::perf::{PerfContext, PerfMetric};

use super::*;
use crate::{Engine, EngineOptions, RocksEngine};

const LAST_LEVEL: i32 = 6;

/// `count` incompressible rows of 1 KiB under `prefix`.
fn rows(prefix: &str, count: u32) -> WriteBatch {
    let (mut batch, mut random) = (WriteBatch::new(), SplitMix64::new(1));
    for number in 0..count {
        let value: Bytes = (0..128).flat_map(|_| random.next_u64().to_be_bytes()).collect();
        batch.put(Cf::Raw, format!("{prefix}{number:06}"), value);
    }
    batch
}

fn ingest(engine: &RocksEngine, rows: &WriteBatch) {
    engine.incoming.append(1, rows).unwrap();
    for (cf, count) in engine.incoming.finish(1).unwrap() {
        engine.incoming.ingest(1, cf, 0..count).unwrap();
    }
    engine.incoming.remove(1).unwrap();
}

fn levels(engine: &RocksEngine) -> Vec<i32> {
    engine.database.db.live_files().unwrap().iter().map(|file| file.level).collect()
}

#[test]
fn a_range_between_two_others_goes_to_the_last_level_if_files_are_aligned() {
    for is_aligned in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), EngineOptions::small()).unwrap();
        if is_aligned {
            // One range for each first byte.
            engine.incoming.align_files(Box::new(|key| Some(vec![key.first()? + 1].into())));
        }
        // Two files that overlap, which a compaction must merge.
        for _ in 0..2 {
            ["a", "c"].iter().for_each(|prefix| engine.write(&rows(prefix, 400)).unwrap());
            engine.flush().unwrap();
        }
        engine.compact(Cf::Raw, &KeyRange::all()).unwrap();
        ingest(&engine, &rows("b", 400));
        let levels = levels(&engine);
        assert_eq!(levels == [LAST_LEVEL; 3], is_aligned, "{levels:?}");
    }
}

#[test]
fn a_memtable_is_flushed_only_if_it_overlaps_the_files() {
    let dir = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(dir.path(), EngineOptions::small()).unwrap();
    ["a", "c"].iter().for_each(|prefix| engine.write(&rows(prefix, 1)).unwrap());
    ingest(&engine, &rows("b", 5000));
    assert_eq!(levels(&engine), [LAST_LEVEL; 2], "5 MiB make two files, and nothing is flushed");

    let mut deletion = WriteBatch::new();
    deletion.delete_range(Cf::Raw, KeyRange::new("b", "c"));
    engine.write(&deletion).unwrap();
    ingest(&engine, &rows("b", 1));
    assert!(engine.get(Cf::Raw, b"b000000").unwrap().is_some());
    assert!(engine.get(Cf::Raw, b"b000001").unwrap().is_none());
}

fn version(number: u32, ts: u64) -> Vec<u8> {
    [&key::encode(format!("user/{number:08}").as_bytes())[..], &(!ts).to_be_bytes()].concat()
}

/// One version of each even key below 100,000.
fn records() -> WriteBatch {
    let mut batch = WriteBatch::new();
    (0..100_000).step_by(2).for_each(|it| batch.put(Cf::Write, version(it, 7), vec![1; 200]));
    batch
}

/// Seeks 10,000 even or odd keys. Returns how many were found, and the blocks read, including indexes and filters.
fn seek_keys(engine: &RocksEngine, parity: u32) -> (usize, u64) {
    let (snapshot, mut counts) = (engine.snapshot(), PerfContext::default());
    counts.reset();
    let found = (0..10_000).map(|turn| turn * 7919 % 50_000 * 2 + parity).filter(|number| {
        let mut cursor = snapshot.versions_cursor(&KeyRange::all());
        cursor.seek(&version(*number, 9)).unwrap() && cursor.key() == version(*number, 7)
    });
    (found.count(), counts.metric(PerfMetric::BlockReadCount))
}

fn with_small_cache(dir: &Path) -> Arc<RocksEngine> {
    let options = EngineOptions { block_cache_bytes: 1 << 20, ..EngineOptions::small() };
    RocksEngine::open(dir, options).unwrap()
}

#[test]
fn seeks_of_absent_keys_read_few_blocks_of_ingested_or_flushed_files() {
    for is_ingested in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let engine = with_small_cache(dir.path());
        if is_ingested {
            ingest(&engine, &records());
        } else {
            engine.write(&records()).unwrap();
            engine.flush().unwrap();
        }
        let (found, blocks) = seek_keys(&engine, 1);
        assert!(found == 0 && blocks < 1000, "{found} keys, {blocks} blocks");
        let (found, blocks) = seek_keys(&engine, 0);
        assert!(found == 10_000 && blocks > 5000, "the cache is small: {found}, {blocks}");

        // Other cursors ignore the filters, which know nothing of this key.
        let snapshot = engine.snapshot();
        let mut cursor = snapshot.cursor(Cf::Write, &KeyRange::all());
        assert!(cursor.seek(&version(501, 9)).unwrap() && cursor.key() == version(502, 7));
        assert!(cursor.seek_for_prev(&version(501, 9)).unwrap() && cursor.key() == version(500, 7));
    }
}

/// The filters of older releases hold only keys with their timestamps.
#[test]
fn seeks_find_the_keys_of_a_file_without_a_prefix_filter() {
    let (dir, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut table, mut options) = (rocksdb::BlockBasedOptions::default(), Options::default());
    table.set_bloom_filter(10.0, false);
    options.set_block_based_table_factory(&table);
    let (mut file, path) = (SstFileWriter::create(&options), outside.path().join("old"));
    file.open(&path).unwrap();
    (0..100_000).step_by(2).for_each(|number| file.put(version(number, 7), "record").unwrap());
    file.finish().unwrap();
    let engine = with_small_cache(dir.path());
    let database = &engine.database;
    database.db.ingest_external_file_cf(database.family(Cf::Write), vec![path]).unwrap();
    assert_eq!(seek_keys(&engine, 0).0, 10_000);
}

#[test]
fn ingested_files_have_the_properties_that_give_sizes() {
    let dir = tempfile::tempdir().unwrap();
    let engine = with_small_cache(dir.path());
    ingest(&engine, &records());
    let sizes = engine.snapshot().sizes(Cf::Write, &KeyRange::all()).unwrap();
    assert_eq!(sizes.total().rows, 50_000);
    assert!(sizes.cuts(2, |size| size.bytes).is_some(), "only a summary has keys to cut at");
}
