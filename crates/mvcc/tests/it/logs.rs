//! Appends to logs.

use bytes::Bytes;
use cribwork_mvcc::memory_view::MemoryView;
use cribwork_mvcc::one_shot::Change::{Append, Put};
use cribwork_mvcc::one_shot::{EntryKeys, OneShot, Outcome, Reason, Step, evaluate_with};
use cribwork_mvcc::{ReadOptions, Reader, commit};
use cribwork_types::{KeyRange, Timestamp, log_key};

use crate::one_shot::{one_phase, part, run};

fn entry(number: u64) -> Bytes {
    log_key::entry(b"log", number)
}

fn append(values: &[&'static str]) -> Step {
    let changes = values.iter().map(|value| Append((*value).into())).collect();
    Step { key: log_key::counter(b"log"), changes, returns: true, ..Step::default() }
}

fn put(key: Bytes, value: &'static str) -> Step {
    Step { key, changes: vec![Put(value.into())], ..Step::default() }
}

fn latched(count: u64) -> EntryKeys {
    EntryKeys { latched: (1..=count).map(entry).collect(), range: KeyRange::all() }
}

fn run_with(view: &mut MemoryView, group: &[OneShot], keys: &EntryKeys) -> Vec<Outcome> {
    let group: Vec<&OneShot> = group.iter().collect();
    let evaluation = evaluate_with(view, &group, Timestamp(1), keys).unwrap();
    view.apply(&evaluation.batch);
    evaluation.outcomes
}

fn entries(view: &MemoryView, ts: u64) -> String {
    let keys: Vec<Bytes> = (1..=9).map(entry).collect();
    let read = |key: &Bytes| Reader::new(view).get(key, Timestamp(ts), &ReadOptions::default());
    let values = keys.iter().map(|key| read(key).unwrap().unwrap_or("-".into()));
    values.map(|value| char::from(value[0])).collect()
}

#[test]
fn a_group_numbers_its_entries_in_commit_order_and_a_repeat_adds_none() {
    let view = &mut MemoryView::new();
    let group = [one_phase(20, &[append(&["c", "d", "e"])]), one_phase(10, &[append(&["a", "b"])])];
    let outcomes = run_with(view, &group, &latched(5));
    assert_eq!(
        [entries(view, 11), entries(view, 21)],
        ["ab-------", "abcde----"],
        "a log has a gap"
    );
    assert_eq!(run_with(view, &group, &latched(0)), outcomes);
    assert_eq!(entries(view, 99), "abcde----");
}

#[test]
fn an_append_waits_for_the_latch_of_its_entry_and_tells_the_count() {
    let view = &mut MemoryView::new();
    run_with(view, &[one_phase(10, &[append(&["a"])])], &latched(1));
    let next = one_phase(20, &[append(&["b"])]);
    let evaluation = evaluate_with(view, &[&next], Timestamp(1), &latched(1)).unwrap();
    assert_eq!(evaluation.outcomes, [Outcome::Postponed]);
    assert!(evaluation.batch.is_empty());
    assert_eq!(evaluation.counts[&log_key::counter(b"log")], 1);
}

#[test]
fn an_entry_is_locked_together_with_its_counter() {
    let view = &mut MemoryView::new();
    run_with(view, &[part(10, &[append(&["a"])])], &latched(1));
    assert!(Reader::new(view).get(&entry(1), Timestamp(20), &ReadOptions::default()).is_err());
    let keys = [log_key::counter(b"log"), entry(1)];
    view.apply(&commit(view, &keys, Timestamp(10), Timestamp(15)).unwrap().batch);
    assert_eq!(entries(view, 20), "a--------");
}

#[test]
fn an_append_fails_rather_than_overwrite_an_entry_or_leave_its_range() {
    let counter = log_key::counter(b"log");
    let reason = |before: Step, steps: &[Step], keys: EntryKeys| {
        let view = &mut MemoryView::new();
        run(view, &one_phase(10, &[before]));
        match run_with(view, &[one_phase(20, steps)], &keys).remove(0) {
            Outcome::Failed(_, reason) => reason,
            outcome => panic!("{outcome:?}"),
        }
    };
    let one = [append(&["a"])];
    for text in ["x", "-1"] {
        assert_eq!(reason(put(counter.clone(), text), &one, latched(1)), Reason::BadCounter);
    }
    assert_eq!(reason(put(entry(1), "x"), &one, latched(1)), Reason::EntryTaken);
    let both = [put(entry(1), "x"), append(&["a"])];
    assert_eq!(reason(put("other".into(), "x"), &both, latched(1)), Reason::EntryTaken);
    let divided = EntryKeys { range: KeyRange::new(counter.clone(), ""), ..latched(0) };
    let Reason::LogDivided(found) = reason(put(counter, "4"), &one, divided) else { panic!() };
    assert_eq!(found.value.unwrap(), "4");
}
