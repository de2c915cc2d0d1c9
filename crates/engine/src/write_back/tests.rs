//! The write-back cache against a plain engine, and the work that it saves.

mod threads;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use cribwork_testkit::{TestRuntime, wait_until};
use cribwork_types::{SplitMix64, Timestamp, key};

use super::*;
use crate::api::unversioned;
use crate::summary::{Search, Sought};
use crate::testing::{HookedEngine, Operation};
use crate::{Cursor, EngineOptions, MemoryEngine, RocksEngine};

const BLOCK_CACHE_BYTES: usize = 8 << 20;
const FAMILIES: [Cf; 3] = [Cf::Lock, Cf::Write, Cf::Raw];

type Row = (Vec<u8>, Vec<u8>);

fn lock_key(name: u64) -> Vec<u8> {
    key::encode(&name.to_be_bytes())
}

fn version(name: u64, ts: u64) -> Vec<u8> {
    key::encode_versioned(&name.to_be_bytes(), Timestamp(ts))
}

fn batch_of(fill: impl FnOnce(&mut WriteBatch)) -> WriteBatch {
    let mut batch = WriteBatch::new();
    fill(&mut batch);
    batch
}

fn prewrite(name: u64) -> WriteBatch {
    batch_of(|batch| batch.put(Cf::Lock, lock_key(name), "lock"))
}

fn commit(name: u64, ts: u64) -> WriteBatch {
    batch_of(|batch| {
        batch.put(Cf::Write, version(name, ts), format!("\x01P{ts}"));
        batch.delete(Cf::Lock, lock_key(name));
    })
}

/// A cache over `engine` with a complete lock index.
fn indexed(engine: Arc<dyn Engine>) -> Arc<WriteBack> {
    let cache = WriteBack::new(engine, BLOCK_CACHE_BYTES);
    cache.shared.cached.scan_locks();
    cache
}

fn row(cursor: &dyn Cursor, is_on_row: bool) -> Option<Row> {
    is_on_row.then(|| (cursor.key().to_vec(), cursor.value().to_vec()))
}

fn rows(snapshot: &dyn EngineSnapshot, cf: Cf) -> Vec<Row> {
    let (mut cursor, mut rows) = (snapshot.uncached_cursor(cf, &KeyRange::all()), Vec::new());
    let mut more = cursor.seek_to_first().unwrap();
    while let Some(found) = row(&*cursor, more) {
        rows.push(found);
        more = cursor.next().unwrap();
    }
    rows
}

/// At most `count` versions of the key of `from`, from that one on.
fn versions(cursor: &mut dyn Cursor, from: &[u8], count: u64) -> Vec<Row> {
    let (mut more, mut rows) = (cursor.seek(from).unwrap(), Vec::new());
    while let Some(found) = row(cursor, more).filter(|it| unversioned(&it.0) == unversioned(from)) {
        rows.push(found);
        more = (rows.len() as u64) < count && cursor.next().unwrap();
    }
    rows
}

fn newest(snapshot: &dyn EngineSnapshot, name: u64) -> Option<Row> {
    versions(&mut *snapshot.versions_cursor(&KeyRange::all()), &version(name, u64::MAX), 1).pop()
}

/// Random operations on a cache and on a plain engine, over so few keys that they collide.
struct Model {
    random: SplitMix64,
    cache: Arc<WriteBack>,
    plain: Arc<MemoryEngine>,
    /// Of the cache and of the plain engine.
    snapshots: Vec<[Arc<dyn EngineSnapshot>; 2]>,
    /// The contents after each write since the last unbuffered one, inclusive.
    recoverable: Vec<[Vec<Row>; 3]>,
}

impl Model {
    fn below(&mut self, end: u64) -> u64 {
        self.random.next_u64() % end
    }

    fn family(&mut self) -> Cf {
        FAMILIES[self.below(5) as usize / 2]
    }

    fn key(&mut self, cf: Cf) -> Vec<u8> {
        if cf == Cf::Write {
            version(self.below(5), self.below(6))
        } else {
            lock_key(self.below(5))
        }
    }

    /// May be empty, inverted or unbounded, and may part the versions of a key.
    fn range(&mut self, cf: Cf) -> KeyRange {
        let mut bound = || if self.below(2) == 0 { Vec::new() } else { self.key(cf) };
        KeyRange::new(bound(), bound())
    }

    fn write(&mut self, is_buffered: bool) {
        let mut batch = WriteBatch::new();
        for _ in 0..=self.below(4) {
            let cf = self.family();
            match self.below(60) {
                0 => batch.delete_range(cf, self.range(cf)),
                1..10 => batch.delete(cf, self.key(cf)),
                10..30 if cf != Cf::Write => batch.delete(cf, self.key(cf)),
                _ => batch.put(cf, self.key(cf), format!("\x01P{}", self.below(1000))),
            }
        }
        self.plain.write(&batch).unwrap();
        if is_buffered {
            self.cache.write_buffered(&batch).unwrap();
        } else {
            self.cache.write(&batch).unwrap();
            self.recoverable.clear();
        }
        self.note_state();
    }

    fn note_state(&mut self) {
        self.recoverable.push(FAMILIES.map(|cf| rows(&*self.plain.snapshot(), cf)));
    }

    fn ingest(&mut self) {
        let cf = self.family();
        let batch = batch_of(|batch| batch.put(cf, self.key(cf), "\x01Pingested"));
        let incoming = self.cache.incoming().unwrap();
        incoming.append(1, &batch).unwrap();
        incoming.finish(1).unwrap();
        incoming.ingest(1, cf, 0..1).unwrap();
        incoming.remove(1).unwrap();
        self.plain.write(&batch).unwrap();
        self.recoverable.clear();
        self.note_state();
    }

    fn views(&mut self) -> [Arc<dyn EngineSnapshot>; 2] {
        let at = self.below(8) as usize;
        let now = || [self.cache.data_snapshot(), self.plain.snapshot()];
        self.snapshots.get(at).cloned().unwrap_or_else(now)
    }

    fn compare_gets(&mut self) {
        let (views, cf) = (self.views(), self.family());
        let key = self.key(cf);
        assert_eq!(views[0].get(cf, &key), views[1].get(cf, &key), "a read left its snapshot");
        assert_eq!(self.cache.get(cf, &key), self.plain.get(cf, &key), "a read left its snapshot");
    }

    fn compare_versions(&mut self) {
        let (views, range) = (self.views(), self.range(Cf::Write));
        let mut cursors = views.each_ref().map(|view| view.versions_cursor(&range));
        for _ in 0..3 {
            let (from, count) = (self.key(Cf::Write), 1 + self.below(3));
            if range.contains(&from) {
                let [cached, plain] =
                    cursors.each_mut().map(|it| versions(&mut **it, &from, count));
                assert_eq!(cached, plain, "a read left its snapshot");
            }
        }
    }

    fn compare_walk(&mut self) {
        let (views, cf) = (self.views(), self.family());
        let range = self.range(cf);
        let mut cursors = views.each_ref().map(|view| view.cursor(cf, &range));
        for _ in 0..16 {
            let (kind, key) = (self.below(12), self.key(cf));
            let [cached, plain] = cursors.each_mut().map(|cursor| {
                let moved = match kind {
                    0 => cursor.seek_to_first(),
                    1 => cursor.seek_to_last(),
                    2 => cursor.seek(&key),
                    3 => cursor.seek_for_prev(&key),
                    4..8 => cursor.next(),
                    _ => cursor.prev(),
                };
                row(&**cursor, moved.unwrap())
            });
            assert_eq!(cached, plain, "a read left its snapshot");
        }
    }

    fn step(&mut self) {
        match self.below(100) {
            0..20 => self.write(true),
            20..22 => self.write(false),
            22..28 => self.cache.shared.drain().unwrap(),
            28 => self.ingest(),
            29..32 if !self.cache.shared.cached.locks.is_complete() => {
                self.cache.shared.cached.scan_locks();
            }
            32..40 => {
                self.snapshots.insert(0, [self.cache.snapshot(), self.plain.snapshot()]);
                self.snapshots.truncate(4);
            }
            40..65 => self.compare_gets(),
            65..85 => self.compare_versions(),
            _ => self.compare_walk(),
        }
    }

    fn run(seed: u64, engine: Arc<dyn Engine>, steps: usize) {
        let (random, cache) = (SplitMix64::new(seed), indexed(engine.clone()));
        let (plain, snapshots, recoverable) = Default::default();
        let mut model = Model { random, cache, plain, snapshots, recoverable };
        model.note_state();
        for _ in 0..steps {
            model.step();
        }
        let stored = FAMILIES.map(|cf| rows(&*engine.snapshot(), cf));
        assert!(model.recoverable.contains(&stored), "the engine holds no prefix of the writes");
        model.cache.flush().unwrap();
        let stored = FAMILIES.map(|cf| rows(&*engine.snapshot(), cf));
        assert_eq!(model.recoverable.last(), Some(&stored));
    }
}

#[test]
fn every_read_agrees_with_a_plain_engine() {
    (0..40).for_each(|seed| Model::run(seed, MemoryEngine::new(), 500));
}

#[test]
fn reads_over_rocksdb_agree_too() {
    let dir = tempfile::tempdir().unwrap();
    Model::run(0, RocksEngine::open(dir.path(), EngineOptions::small()).unwrap(), 2000);
}

/// A writer moves one lock from key to key, and commits the key that it leaves.
#[test]
fn a_snapshot_is_one_instant_while_another_thread_writes_and_drains() {
    let (cache, is_done) = (indexed(MemoryEngine::new()), AtomicBool::new(false));
    cache.write(&prewrite(1)).unwrap();
    let check = || {
        let snapshot = cache.snapshot();
        let commit_ts = |row: Row| key::split_versioned(&row.0).unwrap().1.get();
        let commits = (0..3).filter_map(|name| newest(&*snapshot, name));
        let next = commits.map(commit_ts).max().unwrap_or(0) + 1;
        for name in 0..3 {
            let is_locked = snapshot.get(Cf::Lock, &lock_key(name)).unwrap().is_some();
            assert_eq!(is_locked, name == next % 3, "key {name} before commit {next}");
        }
    };
    let write = |ts: u64| {
        let mut batch = commit(ts % 3, ts);
        batch.append(prewrite((ts + 1) % 3));
        if ts.is_multiple_of(4) { cache.write(&batch) } else { cache.write_buffered(&batch) }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) {
                check();
            }
        });
        let written = (1..10_000).try_for_each(write);
        is_done.store(true, Ordering::SeqCst);
        written.unwrap();
    });
}

#[test]
fn a_transaction_costs_one_row_and_one_read_for_each_key() {
    let engine = HookedEngine::new(MemoryEngine::new());
    let (cache, counts) = (indexed(engine.clone()), Arc::new([0, 0].map(AtomicUsize::new)));
    let counted = counts.clone();
    engine.set_hook(move |operation| {
        match operation {
            Operation::Write(batch) => {
                counted[0].fetch_add(batch.mutations.len(), Ordering::SeqCst)
            }
            _ => counted[1].fetch_add(1, Ordering::SeqCst),
        };
        Ok(())
    });
    for name in 0..100 {
        // A get, and then the prewrite.
        for snapshot in [cache.snapshot(), cache.snapshot()] {
            assert_eq!(snapshot.get(Cf::Lock, &lock_key(name)), Ok(None));
            assert_eq!(newest(&*snapshot, name), None);
        }
        cache.write_buffered(&prewrite(name)).unwrap();
        assert!(cache.snapshot().get(Cf::Lock, &lock_key(name)).unwrap().is_some());
        assert_eq!(cache.snapshot().get(Cf::Write, &version(name, 7)), Ok(None));
        cache.write_buffered(&commit(name, 7)).unwrap();
    }
    cache.shared.drain().unwrap();
    assert!((0..100).all(|name| newest(&*cache.snapshot(), name).is_some()));
    let [rows, reads] = counts.each_ref().map(|count| count.load(Ordering::SeqCst));
    assert_eq!((engine.writes(), rows, reads), (1, 100, 100));
}

#[test]
fn a_log_entry_may_overtake_applied_data_but_a_purge_may_not() {
    let engine = MemoryEngine::new();
    let cache = indexed(engine.clone());
    let survives = |batch: WriteBatch| {
        cache.write(&batch).unwrap();
        cache.sync().unwrap();
        engine.crash().get(Cf::Lock, &lock_key(1)).unwrap().is_some()
    };
    cache.write_buffered(&prewrite(1)).unwrap();
    assert!(!survives(batch_of(|batch| batch.put(Cf::Raft, "entry", "prewrite"))));
    let purge = batch_of(|batch| batch.delete_range(Cf::Raft, KeyRange::all()));
    assert!(survives(purge), "a crash lost both an entry and its effect");
}

#[test]
fn a_search_finds_buffered_commits_and_the_garbage_that_they_make() {
    let cache = indexed(MemoryEngine::new());
    cache.write(&commit(1, 10)).unwrap();
    cache.write_buffered(&commit(1, 20)).unwrap();
    let (snapshot, all) = (cache.snapshot(), KeyRange::all());
    let search = |sought, up_to| {
        let found = snapshot.search(Cf::Write, &all, Search { sought, after: 15, up_to }).unwrap();
        let has = |ts| found.spans.iter().any(|span| span.contains(&version(1, ts)));
        (has(10), has(20), found.next)
    };
    assert_eq!(search(Sought::Commits, 20), (false, true, None), "a search lost a buffered row");
    assert_eq!(search(Sought::Commits, 19), (false, false, Some(20)));
    assert_eq!(search(Sought::Garbage, 20), (true, true, Some(21)));
    assert_eq!(search(Sought::Garbage, 19), (false, false, Some(20)));
    assert_eq!(snapshot.sizes(Cf::Write, &all).unwrap().total().rows, 2);
}

#[test]
fn readers_of_data_share_a_snapshot_until_the_engines_data_changes() {
    let cache = indexed(MemoryEngine::new());
    let stored = || cache.shared.layers.data_snapshot(&cache.shared.cached).stored;
    let (first, put) = (stored(), |cf| batch_of(|batch| batch.put(cf, "key", "value")));
    cache.write(&put(Cf::Raft)).unwrap();
    assert!(cache.snapshot().get(Cf::Raft, b"key").unwrap().is_some());
    cache.write_buffered(&prewrite(1)).unwrap();
    assert!(Arc::ptr_eq(&first, &stored()));
    cache.write(&put(Cf::Raw)).unwrap();
    assert_eq!(Arc::strong_count(&first), 1, "an old snapshot is kept");
    assert!(cache.data_snapshot().get(Cf::Raw, b"key").unwrap().is_some());
}

#[test]
fn the_buffer_is_bounded_and_other_rows_pass_an_empty_one() {
    let engine = HookedEngine::new(MemoryEngine::new());
    let cache = indexed(engine.clone());
    let raw = batch_of(|batch| batch.put(Cf::Raw, "key", vec![0; buffer::BYTES_MAX / 4]));
    cache.write_buffered(&raw).unwrap();
    assert_eq!(engine.writes(), 1);
    cache.write_buffered(&prewrite(1)).unwrap();
    (0..3).for_each(|_| cache.write_buffered(&raw).unwrap());
    assert_eq!(engine.writes(), 1);
    cache.write_buffered(&raw).unwrap();
    assert_eq!(engine.writes(), 2);
    (0..1024).for_each(|name| cache.write_buffered(&commit(name, 7)).unwrap());
    assert_eq!(engine.writes(), 3);
}

#[test]
fn too_many_locks_are_read_from_the_engine_until_a_scan_finds_fewer() {
    let cache = indexed(MemoryEngine::new());
    let (cached, mut locks) = (&cache.shared.cached, WriteBatch::new());
    (0..20_000).for_each(|name| locks.append(prewrite(name)));
    cache.write(&locks).unwrap();
    cached.scan_locks();
    assert!(!cached.locks.is_complete());
    assert!(cache.snapshot().get(Cf::Lock, &lock_key(19_999)).unwrap().is_some());
    let others = KeyRange::new(lock_key(1), "");
    cache.write(&batch_of(|batch| batch.delete_range(Cf::Lock, others))).unwrap();
    cached.scan_locks();
    assert_eq!([0, 1].map(|name| cached.locks.excludes(&lock_key(name))), [false, true]);
}

#[test]
fn a_scan_misses_no_lock_that_is_written_during_it() {
    let engine = HookedEngine::new(MemoryEngine::new());
    let cache = WriteBack::new(engine.clone(), BLOCK_CACHE_BYTES);
    cache.write(&prewrite(1)).unwrap();
    let writer = Arc::downgrade(&cache);
    engine.set_hook(move |operation| match operation {
        Operation::CursorMove(_) => writer.upgrade().unwrap().write(&prewrite(2)),
        _ => Ok(()),
    });
    cache.shared.cached.scan_locks();
    let excluded = [1, 2, 3].map(|name| cache.shared.cached.locks.excludes(&lock_key(name)));
    assert_eq!(excluded, [false, false, true]);
}

#[test]
fn after_a_failed_drain_it_reads_but_writes_no_more() {
    let engine = HookedEngine::new(MemoryEngine::new());
    let cache = indexed(engine.clone());
    let too_long = batch_of(|batch| batch.put(Cf::Lock, vec![0; 1 << 16], "lock"));
    assert!(matches!(cache.write_buffered(&too_long), Err(EngineError::KeyTooLong { .. })));
    cache.write_buffered(&prewrite(1)).unwrap();
    engine.set_hook(|_| Err(EngineError::Closed));
    assert_eq!(cache.flush(), Err(EngineError::Closed));
    engine.set_hook(|_| Ok(()));
    assert_eq!(cache.write_buffered(&commit(1, 7)), Err(EngineError::Closed.stopped()));
    assert!(cache.snapshot().get(Cf::Lock, &lock_key(1)).unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn the_task_drains_an_idle_buffer_builds_the_index_and_ends_with_the_engine() {
    let engine = MemoryEngine::new();
    let cache = WriteBack::new(engine.clone(), BLOCK_CACHE_BYTES);
    let task = tokio::spawn(cache.maintain(TestRuntime::new()));
    for name in 0..2 {
        cache.write_buffered(&prewrite(name)).unwrap();
        let is_stored = || engine.get(Cf::Lock, &lock_key(name)).unwrap().is_some();
        assert!(!is_stored());
        wait_until("the lock is in the engine", is_stored).await;
    }
    assert!(cache.shared.cached.locks.is_complete());
    drop(cache);
    task.await.unwrap();
}
