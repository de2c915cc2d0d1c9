//! Garbage collection against its definition: reads at or above the safe point see no difference wherever it stops, and
//! in the end no garbage remains.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cribwork_mvcc::memory_view::MemoryView;
use cribwork_mvcc::{
    CollectParams, KeySpan, ReadItem, ReadOptions, Reader, ScanOptions, WriteKind, WriteRecord,
    collect,
};
use cribwork_types::{Cf, KeyRange, Timestamp, WriteBatch, key};
use proptest::prelude::*;

const KEYS: [&str; 4] = ["a", "b", "bb", "c"];
const TS_MAX: u64 = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Put,
    PutLong,
    Delete,
    Lock,
    Rollback,
}

/// By key and commit timestamp.
type History = BTreeMap<(usize, u64), Kind>;

fn history() -> impl Strategy<Value = History> {
    let kind = prop_oneof![
        3 => Just(Kind::Put),
        1 => Just(Kind::PutLong),
        2 => Just(Kind::Delete),
        1 => Just(Kind::Lock),
        1 => Just(Kind::Rollback),
    ];
    prop::collection::btree_map((0..KEYS.len(), 1..TS_MAX), kind, 0..60)
}

/// Transactions start half a step before they commit.
fn start_ts(commit_ts: u64, kind: Kind) -> Timestamp {
    Timestamp(2 * commit_ts - u64::from(kind != Kind::Rollback))
}

fn store(history: &History) -> MemoryView {
    let mut batch = WriteBatch::new();
    for (&(number, commit_ts), &kind) in history {
        let (plain, start_ts) = (KEYS[number].as_bytes(), start_ts(commit_ts, kind));
        let value = Bytes::from(format!("{number} at {commit_ts}"));
        if kind == Kind::PutLong {
            batch.put(Cf::Default, key::encode_versioned(plain, start_ts), value.clone());
        }
        let record = WriteRecord {
            kind: match kind {
                Kind::Put | Kind::PutLong => WriteKind::Put,
                Kind::Delete => WriteKind::Delete,
                Kind::Lock => WriteKind::Lock,
                Kind::Rollback => WriteKind::Rollback,
            },
            start_ts,
            short_value: (kind == Kind::Put).then_some(value),
            overlapped_rollback: false,
        };
        let stored = key::encode_versioned(plain, Timestamp(2 * commit_ts));
        batch.put(Cf::Write, stored, record.encode());
    }
    let mut view = MemoryView::new();
    view.apply(&batch);
    view
}

/// The expected survivors: everything above the safe point, and the newest version at or below it unless that is a
/// delete.
fn survivors(history: &History, safe_point: u64) -> BTreeSet<(usize, u64)> {
    let newest = |number: usize| {
        let below = history.range((number, 0)..=(number, safe_point));
        let mut versions = below.filter(|(_, kind)| !matches!(kind, Kind::Lock | Kind::Rollback));
        versions.next_back().filter(|(_, kind)| **kind != Kind::Delete).map(|(at, _)| *at)
    };
    let above = history.keys().copied().filter(|(_, ts)| *ts > safe_point);
    above.chain((0..KEYS.len()).filter_map(newest)).collect()
}

/// All that can be read at `ts`, in both directions and key by key.
fn reads(view: &MemoryView, ts: u64) -> Vec<Vec<ReadItem>> {
    let (reader, ts, options) = (Reader::new(view), Timestamp(ts), ReadOptions::default());
    let span = KeySpan::of(&KeyRange::all());
    let scan = |reverse| {
        let scan = ScanOptions { ts, limit: 100, key_only: false, reverse };
        reader.scan(&span, &scan, &options).unwrap()
    };
    let keys = KEYS.map(Bytes::from);
    vec![scan(false), scan(true), reader.batch_get(&keys, ts, &options).unwrap()]
}

proptest! {
    #[test]
    fn readers_at_the_safe_point_see_no_difference(
        history in history(),
        safe_point in 0..TS_MAX,
        records_max in 1usize..12,
    ) {
        let mut view = store(&history);
        let expected: Vec<_> = (2 * safe_point..2 * TS_MAX).map(|ts| reads(&view, ts)).collect();
        let span = KeySpan::of(&KeyRange::all());
        let mut sweeps = 0;
        let mut params = CollectParams {
            span: &span,
            safe_point: Timestamp(2 * safe_point),
            resume: None,
            records_max,
            batch_bytes: usize::MAX,
        };
        loop {
            let mut deleted = 0;
            loop {
                let found = collect(&view, &params).unwrap();
                prop_assert!(found.records <= records_max + 1, "and the delete record of an earlier call");
                prop_assert!(found.keys.is_sorted() && found.keys.is_empty() == (found.records == 0));
                deleted += found.records;
                view.apply(&found.batch);
                for (ts, expected) in (2 * safe_point..).zip(&expected) {
                    prop_assert_eq!(&reads(&view, ts), expected, "at {}", ts);
                }
                params.resume = found.resume;
                if params.resume.is_none() {
                    break;
                }
            }
            sweeps += 1;
            if deleted == 0 {
                break;
            }
        }
        prop_assert!(sweeps <= 2, "one sweep leaves no garbage");
        let left: BTreeSet<Bytes> = view.entries(Cf::Write).map(|(key, _)| key.clone()).collect();
        let survivors = survivors(&history, safe_point);
        let stored = |&(number, ts): &(usize, u64)| {
            Bytes::from(key::encode_versioned(KEYS[number].as_bytes(), Timestamp(2 * ts)))
        };
        prop_assert_eq!(left, survivors.iter().map(stored).collect::<BTreeSet<_>>());
        let long = survivors.iter().filter(|at| history[at] == Kind::PutLong).count();
        prop_assert_eq!(view.entries(Cf::Default).count(), long, "values go with their records");
    }

    /// If the last pass reports no `more_later`, the span has no garbage until the next write.
    #[test]
    fn future_garbage_is_reported(history in history(), safe_point in 0..TS_MAX) {
        let mut view = store(&history);
        let span = KeySpan::of(&KeyRange::all());
        let walk = |view: &MemoryView, safe_point| {
            let (resume, safe_point) = (None, Timestamp(safe_point));
            let (records_max, batch_bytes) = (usize::MAX, usize::MAX);
            let params = CollectParams { span: &span, safe_point, resume, records_max, batch_bytes };
            collect(view, &params).unwrap()
        };
        let found = walk(&view, 2 * safe_point);
        view.apply(&found.batch);
        let later = walk(&view, 2 * TS_MAX);
        prop_assert_eq!(found.more_later, later.records > 0);
    }
}

#[test]
fn a_batch_is_bounded_by_its_bytes() {
    let history = (1..TS_MAX).map(|ts| ((0, ts), Kind::Put)).collect();
    let view = store(&history);
    let span = KeySpan::of(&KeyRange::all());
    let (safe_point, resume) = (Timestamp::MAX, None);
    let (records_max, batch_bytes) = (usize::MAX, 40);
    let params = CollectParams { span: &span, safe_point, resume, records_max, batch_bytes };
    let found = collect(&view, &params).unwrap();
    assert!(found.resume.is_some() && found.batch.size_bytes() < 40 + 20, "{found:?}");
}

#[test]
fn a_sweep_of_spans_reads_only_their_keys_and_all_of_their_versions() {
    let versions = |number| [((number, 1), Kind::Put), ((number, 2), Kind::Delete)];
    let mut view = store(&(0..3).flat_map(versions).collect());
    let (before, span) = (reads(&view, 10), KeySpan::of(&KeyRange::all()));
    let stored = |ts| key::encode_versioned(KEYS[1].as_bytes(), Timestamp(ts));
    // The span holds the delete record, but not the version that it hides.
    let spans = [KeyRange::new(stored(4), stored(3))];
    let (safe_point, records_max, batch_bytes) = (Timestamp(10), usize::MAX, usize::MAX);
    let params = CollectParams { span: &span, safe_point, resume: None, records_max, batch_bytes };
    let (found, examined) = cribwork_mvcc::collect_in(&view, &params, &spans).unwrap();
    view.apply(&found.batch);
    assert_eq!(reads(&view, 10), before, "garbage collection brought a deleted value back");
    assert_eq!((found.records, examined.rows), (2, 2));
}

#[test]
fn the_newest_version_at_the_safe_point_stays() {
    let mut view = store(&History::from([((0, 1), Kind::Put), ((0, 2), Kind::Put)]));
    let (before, span) = (reads(&view, 10), KeySpan::of(&KeyRange::all()));
    let (safe_point, records_max, batch_bytes) = (Timestamp(10), usize::MAX, usize::MAX);
    let params = CollectParams { span: &span, safe_point, resume: None, records_max, batch_bytes };
    let found = collect(&view, &params).unwrap();
    view.apply(&found.batch);
    assert_eq!(reads(&view, 10), before, "garbage collection changed a read at the safe point");
    assert_eq!(found.records, 1);
}
