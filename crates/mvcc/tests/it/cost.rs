//! Counts cursor moves to check that reads do not iterate over all versions.

use std::cell::Cell;

use bytes::Bytes;
use cribwork_mvcc::memory_view::MemoryView;
use cribwork_mvcc::one_shot::{Change, Condition, evaluate};
use cribwork_mvcc::{
    KeySpan, ReadItem, ReadOptions, ReadSpan, ReadView, Reader, RefreshOutcome, RefreshParams,
    ScanOptions, ViewCursor, ViewError, WriteKind, WriteRecord, commit, refresh, rollback,
};
use cribwork_types::{Cf, KeyRange, Timestamp, WriteBatch, key};

use crate::one_shot::{one_phase, part, run_group, step};

const VERSIONS: u64 = 1000;
const KEYS: [&str; 3] = ["a", "b", "c"];

struct Counting {
    view: MemoryView,
    moves: Cell<usize>,
}

struct CountingCursor<'v> {
    cursor: Box<dyn ViewCursor + 'v>,
    moves: &'v Cell<usize>,
}

impl ReadView for Counting {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.view.get(cf, key)
    }

    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn ViewCursor + '_> {
        Box::new(CountingCursor { cursor: self.view.cursor(cf, range), moves: &self.moves })
    }
}

macro_rules! counted {
    ($($name:ident($($argument:ident)?)),*) => {
        $(fn $name(&mut self $(, $argument: &[u8])?) -> Result<bool, ViewError> {
            self.moves.set(self.moves.get() + 1);
            self.cursor.$name($($argument)?)
        })*
    };
}

impl ViewCursor for CountingCursor<'_> {
    counted!(seek_to_first(), seek_to_last(), seek(key), seek_for_prev(key), next(), prev());

    fn key(&self) -> &[u8] {
        self.cursor.key()
    }

    fn value(&self) -> &[u8] {
        self.cursor.value()
    }
}

/// Three keys, each put at 1, 2, ... with the commit timestamp as value.
fn many_versions() -> Counting {
    let mut batch = WriteBatch::new();
    for (key, ts) in KEYS.iter().flat_map(|key| (1..=VERSIONS).map(move |ts| (key, ts))) {
        let record = WriteRecord {
            kind: WriteKind::Put,
            start_ts: Timestamp(ts - 1),
            short_value: Some(ts.to_string().into()),
            overlapped_rollback: false,
        };
        let at = key::encode_versioned(key.as_bytes(), Timestamp(ts));
        batch.put(Cf::Write, at, record.encode());
    }
    let mut view = MemoryView::new();
    view.apply(&batch);
    Counting { view, moves: Cell::new(0) }
}

#[test]
fn a_get_is_one_seek() {
    let view = many_versions();
    let value = Reader::new(&view).get(b"b", Timestamp(500), &ReadOptions::default()).unwrap();
    assert_eq!((value.unwrap(), view.moves.get()), (Bytes::from("500"), 1));
}

#[test]
fn a_scan_seeks_past_versions() {
    for (ts, reverse) in [(1, false), (500, false), (1000, false), (1, true), (500, true)] {
        let view = many_versions();
        let scan = ScanOptions { ts: Timestamp(ts), limit: 10, key_only: false, reverse };
        let span = KeySpan::of(&KeyRange::all());
        let items = Reader::new(&view).scan(&span, &scan, &ReadOptions::default()).unwrap();
        let mut expected = KEYS.map(|key| ReadItem::Pair(key.into(), ts.to_string().into()));
        if reverse {
            expected.reverse();
        }
        assert_eq!(items, expected, "ts {ts} reverse {reverse}");
        let moves = view.moves.get();
        assert!(moves < 80, "{moves} moves at ts {ts} reverse {reverse}");
    }
}

/// The read of `b` overshoots into the versions of `c`, and the scan has to reposition.
#[test]
fn a_scan_gets_past_a_key_that_was_only_locked() {
    let mut view = many_versions();
    let mut batch = WriteBatch::new();
    let versions = KeySpan::of(&KeyRange::new("b", "c"));
    batch.delete_range(Cf::Write, versions.encoded().clone());
    for ts in 1..=50 {
        let record = WriteRecord::rollback(Timestamp(ts));
        batch.put(Cf::Write, key::encode_versioned(b"b", Timestamp(ts)), record.encode());
    }
    view.view.apply(&batch);
    let pair = |key: &str| ReadItem::Pair(Bytes::from(key.to_owned()), "500".into());
    for (reverse, expected) in [(false, ["a", "c"]), (true, ["c", "a"])] {
        let scan = ScanOptions { ts: Timestamp(500), limit: 10, key_only: false, reverse };
        let span = KeySpan::of(&KeyRange::all());
        let items = Reader::new(&view).scan(&span, &scan, &ReadOptions::default()).unwrap();
        assert_eq!(items, expected.map(pair), "reverse {reverse}");
    }
}

#[test]
fn a_refresh_of_a_key_is_one_seek_and_one_of_a_span_skips_versions() {
    for (end, ts, most) in [("b\0", 1000, 1), ("b\0", 500, 1), ("", 1000, 40), ("", 500, 60)] {
        let view = many_versions();
        let from = Timestamp(ts);
        let params = RefreshParams {
            reads: &[ReadSpan { keys: KeyRange::new("b", end), from }],
            start_ts: from,
            to: from,
            options: &ReadOptions::default(),
            resume: None,
            keys_max: 10,
        };
        assert_eq!(refresh(&view, &params).unwrap(), RefreshOutcome::default());
        let moves = view.moves.get();
        assert!(moves <= most, "{moves} moves to {end:?} at {ts}");
    }
}

#[test]
fn a_group_of_one_shot_transactions_seeks_each_key_once() {
    let view = many_versions();
    let steps = KEYS.map(|key| step(key, &[Condition::AtLeast(1)], &[Change::Add(1)]));
    let group: Vec<_> = (2000..2064).map(|start| one_phase(start, &steps)).collect();
    let evaluation = evaluate(&view, &group.iter().collect::<Vec<_>>(), Timestamp(1)).unwrap();
    assert_eq!((evaluation.batch.mutations.len(), view.moves.get()), (3 * 64, 3));
}

/// A counter that has run out gets a rollback record from every request, and a flag gets a lock record.
#[test]
fn reads_skip_the_records_of_one_shot_transactions_that_changed_nothing() {
    for condition in [Condition::AtMost(0), Condition::AtLeast(0)] {
        let (mut view, steps) = (many_versions(), [step("b", &[condition], &[])]);
        let group: Vec<_> = (2000..2500).map(|start| one_phase(start, &steps)).collect();
        run_group(&mut view.view, &group);
        let (reader, ts, options) = (Reader::new(&view), Timestamp(3000), ReadOptions::default());
        assert_eq!(reader.get(b"b", ts, &options).unwrap().unwrap(), "1000");
        evaluate(&view, &[&one_phase(3000, &steps)], ts).unwrap();
        assert_eq!(view.moves.take(), 4);
        for reverse in [false, true] {
            let scan = ScanOptions { ts, limit: 10, key_only: false, reverse };
            let items = reader.scan(&KeySpan::of(&KeyRange::all()), &scan, &options).unwrap();
            assert_eq!(items[1], ReadItem::Pair("b".into(), "1000".into()));
            assert!(view.moves.take() < 80);
        }
    }
}

#[test]
fn a_key_that_transactions_across_ranges_only_check_stays_cheap() {
    let (keys, steps) = ([Bytes::from("b")], [step("b", &[Condition::AtLeast(0)], &[])]);
    for commits in [true, false] {
        let mut view = many_versions();
        for start in (2000..2500).step_by(2).map(Timestamp) {
            let txn = part(start.get(), &steps);
            let locks = evaluate(&view, &[&txn], Timestamp(1)).unwrap().batch;
            assert!(view.moves.take() < 10, "at {start}");
            view.view.apply(&locks);
            let end = match commits {
                true => commit(&view.view, &keys, start, start.next()).unwrap().batch,
                false => rollback(&view.view, &keys, start).unwrap(),
            };
            view.view.apply(&end);
        }
        let value = Reader::new(&view).get(b"b", Timestamp(3000), &ReadOptions::default());
        assert_eq!(value.unwrap().unwrap(), "1000");
        assert!(view.moves.take() < 10);
    }
}
