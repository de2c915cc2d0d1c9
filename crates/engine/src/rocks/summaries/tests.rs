//! Compares the answers from table properties with exact scans, and counts what they read.

use bytes::Bytes;
use cribwork_types::{SpanSet, SplitMix64, Timestamp, WriteBatch, key};
use rocksdb::perf::{PerfContext, PerfMetric};
use rocksdb::{Options, SstFileWriter};
use tempfile::TempDir;

use super::*;
use crate::summary::Sought;
use crate::{Engine, EngineOptions, EngineSnapshot, MemoryEngine, RocksEngine, scan_sizes};

struct Store {
    engine: Arc<RocksEngine>,
    directory: TempDir,
}

impl Store {
    fn new() -> Self {
        Self::open(tempfile::tempdir().unwrap())
    }

    fn open(directory: TempDir) -> Self {
        Self {
            engine: RocksEngine::open(directory.path(), EngineOptions::small()).unwrap(),
            directory,
        }
    }

    fn restart(self) -> Self {
        drop(self.engine);
        Self::open(self.directory)
    }

    /// Commits 200 random bytes to each key.
    fn commit(&self, numbers: impl Iterator<Item = u64>, ts: u64) {
        let (mut batch, mut random) = (WriteBatch::new(), SplitMix64::new(ts));
        for number in numbers {
            let value = (0..25).flat_map(|_| random.next_u64().to_be_bytes());
            batch.put(
                Cf::Write,
                version(number, ts),
                b"\x01P".iter().copied().chain(value).collect::<Vec<_>>(),
            );
        }
        self.engine.write(&batch).unwrap();
    }

    /// Moves all rows to the last level.
    fn compact(&self, cf: Cf) {
        self.engine.compact(cf, &KeyRange::all()).unwrap();
    }
}

fn name(number: u64) -> Vec<u8> {
    format!("session:{number:08}").into_bytes()
}

fn version(number: u64, ts: u64) -> Vec<u8> {
    key::encode_versioned(&name(number), Timestamp(ts))
}

/// The spans of all pages, and the earliest next time.
fn find(
    snapshot: &dyn EngineSnapshot,
    cf: Cf,
    range: &KeyRange,
    search: Search,
) -> (SpanSet, Option<u64>) {
    let (mut rest, mut spans, mut next) = (range.clone(), Vec::new(), None);
    loop {
        let found = snapshot.search(cf, &rest, search).unwrap();
        assert!(found.spans.iter().all(|span| rest.covers(span)));
        spans.extend(found.spans);
        next = next.into_iter().chain(found.next).min();
        let Some(resume) = found.resume else { return (spans.into_iter().collect(), next) };
        assert!(resume > rest.start);
        rest.start = resume;
    }
}

fn commits(snapshot: &dyn EngineSnapshot, after: u64, up_to: u64) -> SpanSet {
    find(snapshot, Cf::Write, &KeyRange::all(), Search { sought: Sought::Commits, after, up_to }).0
}

/// The bytes of the blocks that `work` reads from files.
fn bytes_read(work: impl FnOnce()) -> u64 {
    let mut counts = PerfContext::default();
    counts.reset();
    work();
    counts.metric(PerfMetric::BlockReadByte)
}

/// Records and raw values with times near `round * 10`, and a few deletions.
fn random_batch(random: &mut SplitMix64, round: u64) -> WriteBatch {
    let mut below = |limit: u64| random.next_u64() % limit;
    let (mut batch, rows, first) =
        (WriteBatch::new(), [3, 200, 3000][below(3) as usize], below(4000));
    let width = [50, 6000][below(2) as usize];
    for _ in 0..rows {
        let (number, ts) = (first + below(width), round * 10 + below(15));
        let kind = b"DLR".get(below(200) as usize).copied().unwrap_or(b'P');
        let deadline_ms = (ts + 1 + below(30)).to_be_bytes();
        let record = match (kind, below(40)) {
            (b'P', 0) => [&b"\x01P\x08"[..], &deadline_ms].concat(),
            (b'P', 1) => [&b"\x01P\x0C"[..], &deadline_ms, &[0xFF; 16]].concat(),
            _ => vec![1, kind],
        };
        batch.put(Cf::Write, version(number, ts), record);
        let expiring = [&[0x11][..], &ts.to_be_bytes()].concat();
        batch.put(Cf::Raw, name(number), if below(4) == 0 { expiring } else { vec![0x10] });
        if below(20) == 0 {
            batch.delete(Cf::Write, version(first + below(width), below(round * 10)));
            batch.delete(Cf::Raw, name(first + below(width)));
        }
    }
    if below(6) == 0 {
        batch.delete_range(
            Cf::Write,
            KeyRange::new(key::encode(&name(first)), key::encode(&name(first + 300))),
        );
    }
    batch
}

/// The rows of `range` that are ever sought, and when, from a scan.
fn due_times(
    snapshot: &dyn EngineSnapshot,
    cf: Cf,
    range: &KeyRange,
    sought: Sought,
) -> Vec<(Vec<u8>, u64)> {
    let (mut rows, mut due, mut newer) = (snapshot.cursor(cf, range), Vec::new(), HashMap::new());
    let mut more = rows.seek_to_first().unwrap();
    while more {
        let (encoded, Timestamp(ts)) = key::split_versioned(rows.key()).unwrap();
        let time = match (sought, rows.value()) {
            (Sought::Expiry, value) => value[1..].try_into().ok().map(u64::from_be_bytes),
            (Sought::Deadlines, value) => {
                value.get(3..11).map(|it| u64::from_be_bytes(it.try_into().unwrap()))
            }
            (Sought::Garbage, [_, b'P', ..]) => newer.insert(encoded.to_vec(), ts),
            (Sought::Garbage, [_, b'D']) => {
                newer.insert(encoded.to_vec(), ts);
                Some(ts)
            }
            _ => Some(ts),
        };
        due.extend(time.map(|time| (rows.key().to_vec(), time)));
        more = rows.next().unwrap();
    }
    due
}

#[test]
fn a_search_finds_all_that_a_scan_of_the_snapshot_finds() {
    let (store, model, mut random) = (Store::new(), MemoryEngine::new(), SplitMix64::new(5));
    let mut earlier = (store.engine.snapshot(), model.snapshot());
    for round in 1..=24 {
        let batch = random_batch(&mut random, round);
        store.engine.write(&batch).unwrap();
        model.write(&batch).unwrap();
        match round % 8 {
            3 => [Cf::Write, Cf::Raw].into_iter().for_each(|cf| store.compact(cf)),
            1 | 4 | 5 => store.engine.flush().unwrap(),
            _ => {}
        }
        let now = (store.engine.snapshot(), model.snapshot());
        for (snapshot, exact) in [&earlier, &now] {
            for (cf, sought) in [
                (Cf::Write, Sought::Commits),
                (Cf::Write, Sought::Garbage),
                (Cf::Write, Sought::Deadlines),
                (Cf::Raw, Sought::Expiry),
            ] {
                let mut below = |limit: u64| random.next_u64() % limit;
                let after = (round * 10 + 10).saturating_sub(below(60));
                let search = Search { sought, after, up_to: after + below(50) };
                let bound =
                    |number| if cf == Cf::Raw { name(number) } else { key::encode(&name(number)) };
                let range = KeyRange::new(bound(below(2000)), bound(5000 + below(5000)));
                let due = due_times(&**exact, cf, &range, sought);
                // The engine in memory has the default search.
                for snapshot in [snapshot, exact] {
                    let (found, next) = find(&**snapshot, cf, &range, search);
                    for (key, time) in due.iter().filter(|(_, time)| *time > after) {
                        let is_known = match *time <= search.up_to {
                            true => found.contains(key),
                            false => next.is_some_and(|next| next <= *time),
                        };
                        assert!(
                            is_known,
                            "a search lost {key:?} at {time}: {search:?} in round {round}"
                        );
                    }
                }
            }
        }
        earlier = now;
    }
}

#[test]
fn scattered_commits_cost_the_same_in_a_store_of_any_size() {
    let costs = |rows: u64| {
        let store = Store::new();
        store.commit(0..rows, 10);
        store.compact(Cf::Write);
        let scattered = |count: u64| (0..count).map(move |at| at * rows / count);
        store.commit(scattered(400), 20);
        store.commit(scattered(20), 30);
        store.engine.flush().unwrap();
        let store = store.restart();
        let cost = |count: u64, ts: u64| {
            let snapshot = store.engine.snapshot();
            // A node measures its ranges when it starts.
            snapshot.sizes(Cf::Write, &KeyRange::all()).unwrap();
            bytes_read(|| {
                let found = commits(&*snapshot, ts - 1, ts);
                assert!(
                    found
                        .spans()
                        .iter()
                        .map(|it| it.start.to_vec())
                        .eq(scattered(count).map(|at| version(at, ts)))
                );
                assert!(
                    found
                        .spans()
                        .iter()
                        .all(|it| snapshot.get(Cf::Write, &it.start).unwrap().is_some())
                );
            })
        };
        let apart = cost(400, 20);
        store.compact(Cf::Write);
        [apart, cost(20, 30)]
    };
    let (small, large) = (costs(6_000), costs(60_000));
    assert!(
        small.iter().zip(large).all(|(small, large)| large <= 2 * small),
        "{small:?}, {large:?}"
    );
}

#[test]
fn a_search_of_rows_without_garbage_or_expiry_reads_nothing() {
    let (store, mut batch) = (Store::new(), WriteBatch::new());
    store.commit(0..5000, 10);
    (0..5000).for_each(|number| batch.put(Cf::Raw, name(number), vec![0x10; 100]));
    store.engine.write(&batch).unwrap();
    store.engine.flush().unwrap();
    let snapshot = store.engine.snapshot();
    for (cf, sought) in [(Cf::Write, Sought::Garbage), (Cf::Raw, Sought::Expiry)] {
        let search =
            || snapshot.search(cf, &KeyRange::all(), Search { sought, after: 0, up_to: 99 });
        assert_eq!(bytes_read(|| assert_eq!(search(), Ok(Found::default()))), 0);
    }
}

#[test]
fn rows_in_memtables_are_found() {
    let store = Store::new();
    store.commit(0..3, 10);
    let found = commits(&*store.engine.snapshot(), 9, 10);
    assert_eq!(found.spans().len(), 3, "a search lost the rows of a memtable");
}

#[test]
fn a_file_of_an_older_release_is_scanned_and_has_a_size() {
    let (store, options) = (Store::new(), Options::default());
    let (mut file, path) =
        (SstFileWriter::create(&options), store.directory.path().join("old.sst"));
    file.open(&path).unwrap();
    (0..10_000).for_each(|number| file.put(version(number, 10), [1; 65]).unwrap());
    file.finish().unwrap();
    let database = &store.engine.database;
    database.db.ingest_external_file_cf(&database.family(Cf::Write), vec![path]).unwrap();

    let snapshot = store.engine.snapshot();
    let found = commits(&*snapshot, 9, 10);
    assert!(
        (0..10_000).all(|at| found.contains(&version(at, 10))),
        "a search lost the rows of an older file"
    );
    let all = snapshot.sizes(Cf::Write, &KeyRange::all()).unwrap();
    assert_eq!(all.total(), Size { bytes: 1_000_000, rows: 10_000 });
    assert_eq!(all.cuts(2, |size| size.bytes), None);
    let part =
        snapshot.sizes(Cf::Write, &KeyRange::new(version(900, 0), version(2900, 0))).unwrap();
    assert!(part.total().bytes.abs_diff(200_000) < 20_000, "{:?}", part.total());
}

#[test]
fn sizes_are_plain_bytes_and_cuts_are_even() {
    let store = Store::new();
    // Three sorted runs and the memtable share the keys. The values compress well, and grow with the key.
    for run in 0..4 {
        let mut batch = WriteBatch::new();
        for number in (run..20_000).step_by(4) {
            batch.put(Cf::Raw, name(number), vec![0x10; 100 + number as usize / 50]);
        }
        store.engine.write(&batch).unwrap();
        match run {
            0 => store.compact(Cf::Raw),
            3 => {}
            _ => store.engine.flush().unwrap(),
        }
    }
    let snapshot = store.engine.snapshot();
    let exact = |range: &KeyRange| scan_sizes(&*snapshot, Cf::Raw, range, u64::MAX).unwrap();
    let estimate = |range: &KeyRange| snapshot.sizes(Cf::Raw, range).unwrap();
    assert_eq!(estimate(&KeyRange::all()).total(), exact(&KeyRange::all()).total());
    assert_eq!(estimate(&KeyRange::new("t", "")).total(), Size::default());

    let range = KeyRange::new(name(3333), name(17_777));
    let (wanted, mut estimated) = (exact(&range).total(), SizeProfile::default());
    assert_eq!(bytes_read(|| estimated = estimate(&range)), 0);
    let total = estimated.total();
    assert!(total.bytes.abs_diff(wanted.bytes) < wanted.bytes / 25, "{total:?}, {wanted:?}");
    let weights: [fn(Size) -> u64; 2] = [|size| size.bytes, |size| size.rows];
    for (profile, weigh) in
        [&estimated, &exact(&range)].into_iter().flat_map(|it| weights.map(|weigh| (it, weigh)))
    {
        let cuts = profile.cuts(4, weigh).unwrap().into_iter().map(|(_, key)| key);
        let bounds: Vec<Bytes> =
            [range.start.clone()].into_iter().chain(cuts).chain([range.end.clone()]).collect();
        assert_eq!(bounds.len(), 5);
        for piece in bounds.windows(2) {
            let piece = weigh(exact(&KeyRange::new(piece[0].clone(), piece[1].clone())).total());
            assert!(
                piece.abs_diff(weigh(wanted) / 4) < weigh(wanted) / 25,
                "{piece} of {wanted:?}"
            );
        }
    }
    assert_eq!(estimated.cuts(500, |size| size.bytes), None);
}

#[test]
fn a_cut_never_parts_the_versions_of_a_key() {
    let store = Store::new();
    (1..=50).for_each(|ts| store.commit(0..2, ts));
    store.engine.flush().unwrap();
    let profile = store.engine.snapshot().sizes(Cf::Write, &KeyRange::all()).unwrap();
    assert_eq!(
        profile.cuts(10, |size| size.rows).unwrap(),
        [(Cf::Write, Bytes::from(key::encode(&name(1))))]
    );
}

#[test]
fn a_raw_scan_reads_no_file_if_none_overlaps_it() {
    let store = Store::new();
    let put = |key: &'static str| {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, key, "value");
        store.engine.write(&batch).unwrap();
    };
    for key in ["p", "q", "r"] {
        put(key);
        store.engine.flush().unwrap();
    }
    put("b");
    let snapshot = store.engine.snapshot();
    put("c");
    let scan = |end: &'static str| {
        let (mut counts, mut keys) = (PerfContext::default(), Vec::new());
        counts.reset();
        let mut cursor = snapshot.uncached_cursor(Cf::Raw, &KeyRange::new("a", end));
        let mut more = cursor.seek_to_first().unwrap();
        while more {
            keys.extend_from_slice(cursor.key());
            more = cursor.next().unwrap();
        }
        (String::from_utf8(keys).unwrap(), counts.metric(PerfMetric::BlockReadByte) > 0)
    };
    assert_eq!(scan("d"), ("b".to_owned(), false));
    assert_eq!(scan("q"), ("bp".to_owned(), true));
    store.engine.flush().unwrap();
    assert_eq!(scan("d"), ("b".to_owned(), true));
}
