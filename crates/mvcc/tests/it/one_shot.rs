//! One-shot transactions: their steps, their groups, and their repeats.

use std::collections::BTreeMap;
use std::slice::from_ref;

use bytes::Bytes;
use cribwork_mvcc::memory_view::MemoryView;
use cribwork_mvcc::one_shot::Change::{Add, Delete, Max, Min, Put};
use cribwork_mvcc::one_shot::Condition::{AtLeast, AtMost, Equals, Exists, Version};
use cribwork_mvcc::one_shot::{
    Change, Condition, OneShot, Outcome, Protocol, Reason, Repeatable, State, Step, evaluate,
};
use cribwork_mvcc::{
    Find, PessimisticLockParams, ReadOptions, Reader, SecondariesStatus, check_secondary_locks,
    commit, heartbeat, pessimistic_lock, rollback,
};
use cribwork_types::limits::ONE_SHOT_BYTES_MAX;
use cribwork_types::{Cf, Timestamp};
use proptest::prelude::*;

pub(crate) fn step(key: &'static str, conditions: &[Condition], changes: &[Change]) -> Step {
    let (conditions, changes) = (conditions.to_vec(), changes.to_vec());
    Step { key: key.into(), conditions, changes, returns: true }
}

pub(crate) fn one_phase(start: u64, steps: &[Step]) -> OneShot {
    OneShot {
        steps: steps.to_vec(),
        start_ts: Timestamp(start),
        protocol: Protocol::OnePhase,
        repeatable: None,
    }
}

/// A part of an async commit of the keys `a` and `b`.
pub(crate) fn part(start: u64, steps: &[Step]) -> OneShot {
    let secondaries = vec!["b".into()];
    let protocol = Protocol::Async { primary: "a".into(), secondaries, ttl_ms: 1000 };
    OneShot { protocol, ..one_phase(start, steps) }
}

pub(crate) fn run_group(view: &mut MemoryView, group: &[OneShot]) -> Vec<Outcome> {
    let evaluation = evaluate(view, &group.iter().collect::<Vec<_>>(), Timestamp(1)).unwrap();
    view.apply(&evaluation.batch);
    evaluation.outcomes
}

pub(crate) fn run(view: &mut MemoryView, txn: &OneShot) -> Outcome {
    run_group(view, from_ref(txn)).remove(0)
}

fn set(view: &mut MemoryView, start: u64, key: &'static str, value: impl Into<Bytes>) {
    let step = Step { returns: false, ..step(key, &[], &[Put(value.into())]) };
    assert!(matches!(run(view, &one_phase(start, &[step])), Outcome::Committed { .. }));
}

pub(crate) fn get(view: &MemoryView, key: &str, ts: u64) -> Option<Bytes> {
    Reader::new(view).get(key.as_bytes(), Timestamp(ts), &ReadOptions::default()).unwrap()
}

fn state(value: impl Into<Bytes>, version: u64) -> State {
    State { value: Some(value.into()), version: Timestamp(version), expiry: None }
}

fn committed(commit_ts: u64, states: &[State]) -> Outcome {
    Outcome::Committed { commit_ts: Timestamp(commit_ts), states: states.to_vec() }
}

fn long() -> Bytes {
    vec![b'1'; 300].into()
}

#[test]
fn changes_apply_in_order_to_decimal_integers() {
    let (min, max) = (i64::MIN.to_string(), i64::MAX.to_string());
    let too_long = format!("{:021}", 1);
    let cases = [
        (None, vec![Add(-4)], Ok(Some("-4"))),
        (None, vec![Min(7)], Ok(Some("7"))),
        (None, vec![Max(-7)], Ok(Some("-7"))),
        (Some("007"), vec![Add(5), Min(10)], Ok(Some("10"))),
        (Some("3"), vec![Min(9), Max(2)], Ok(Some("3"))),
        (Some("x"), vec![Put("2".into()), Add(1)], Ok(Some("3"))),
        (Some("x"), vec![Delete, Add(1)], Ok(Some("1"))),
        (Some("1"), vec![Add(1), Delete], Ok(None)),
        (Some(&min[..]), vec![Add(i64::MAX)], Ok(Some("-1"))),
        (Some(&min[..]), vec![Add(-1)], Err(Reason::Overflow)),
        (Some(&max[..]), vec![Add(1), Add(-1)], Err(Reason::Overflow)),
        (Some(""), vec![Add(1)], Err(Reason::NotInteger)),
        (Some("1.5"), vec![Max(1)], Err(Reason::NotInteger)),
        (Some(&too_long[..]), vec![Min(1)], Err(Reason::NotInteger)),
    ];
    for (before, changes, expected) in cases {
        let (view, before) = (&mut MemoryView::new(), before.map(|it| Bytes::from(it.to_owned())));
        before.iter().for_each(|value| set(view, 1, "b", value.clone()));
        let txn = one_phase(10, &[step("a", &[], &[Add(1)]), step("b", &[], &changes)]);
        let outcome = run(view, &txn);
        let stored = (get(view, "a", 99), get(view, "b", 99));
        match expected {
            Ok(value) => {
                let after = value.map_or(State::default(), |value| state(value, 11));
                assert_eq!(stored, (Some("1".into()), after.value.clone()), "{changes:?}");
                assert_eq!(outcome, committed(11, &[state("1", 11), after]), "{changes:?}");
            }
            Err(reason) => {
                assert_eq!((outcome, stored), (Outcome::Failed(1, reason), (None, before)));
            }
        }
    }
}

#[test]
fn conditions_see_the_newest_version() {
    let mut view = MemoryView::new();
    set(&mut view, 20, "n", "5");
    set(&mut view, 21, "long", long());
    set(&mut view, 22, "gone", "1");
    run(&mut view, &one_phase(30, &[step("gone", &[], &[Delete])]));
    let version = |ts| Version(Timestamp(ts));
    let cases = [
        ("n", state("5", 21), vec![Equals("5".into()), Exists(true), version(21), AtLeast(5)]),
        ("long", state(long(), 22), vec![Equals(long()), version(22)]),
        ("gone", State::default(), vec![Exists(false), version(0), AtLeast(0), AtMost(0)]),
    ];
    for (key, found, met) in cases {
        let outcome = run(&mut view.clone(), &one_phase(10, &[step(key, &met, &[])]));
        assert!(matches!(outcome, Outcome::Committed { states, .. } if states == from_ref(&found)));
        let mut unmet = vec![Equals("".into()), Exists(found.value.is_none()), version(31)];
        unmet.extend(if key == "long" { vec![] } else { vec![AtLeast(6), AtMost(-1)] });
        for condition in unmet {
            // The other key's change would fail too, but conditions come first.
            let other = step("x", &[], &[Put("x".into()), Add(1)]);
            let steps = [other, step(key, &[&met[..], &[condition]].concat(), &[Delete])];
            let reason = Reason::Unmet { index: met.len(), found: found.clone() };
            assert_eq!(run(&mut view.clone(), &one_phase(10, &steps)), Outcome::Failed(1, reason));
        }
    }
    let bounded = one_phase(10, &[step("long", &[AtLeast(0)], &[])]);
    assert_eq!(run(&mut view, &bounded), Outcome::Failed(0, Reason::NotInteger));
}

#[test]
fn a_commit_is_above_the_newest_version() {
    let view = &mut MemoryView::new();
    set(view, 50, "a", "5");
    let outcome = run(view, &one_phase(10, &[step("a", &[], &[Add(1)])]));
    assert_eq!(outcome, committed(52, &[state("6", 52)]), "a commit fell below what it read");
    assert_eq!([51, 52].map(|ts| get(view, "a", ts).unwrap()), ["5", "6"]);
}

#[test]
fn a_checked_key_orders_later_writers() {
    let view = &mut MemoryView::new();
    run(view, &one_phase(50, &[step("a", &[Exists(false)], &[]), step("b", &[], &[Add(1)])]));
    let outcome = run(view, &one_phase(10, &[step("a", &[], &[Add(1)])]));
    assert_eq!(outcome, committed(52, &[state("1", 52)]), "a write fell below a condition");
}

#[test]
fn a_repeat_gets_the_same_answer_and_writes_nothing() {
    let view = &mut MemoryView::new();
    set(view, 1, "b", "7");
    let steps = [step("a", &[], &[Add(1)]), step("b", &[], &[]), step("c", &[], &[Put(long())])];
    let txn = one_phase(10, &steps);
    let first = run(view, &txn);
    assert_eq!(first, committed(11, &[state("1", 11), state("7", 2), state(long(), 11)]));
    ["a", "b", "c"].into_iter().for_each(|key| set(view, 20, key, "40"));
    let before = view.clone();
    assert_eq!(run(view, &txn), first, "a repeat was applied again");
    // After a split, the coordinator repeats it in parts.
    assert_eq!(run(view, &part(10, &steps[1..2])), committed(11, &[state("7", 2)]));
    assert_eq!(*view, before);
}

#[test]
fn a_duplicate_in_one_group_is_applied_once() {
    let (view, txn) = (&mut MemoryView::new(), one_phase(10, &[step("a", &[], &[Add(1)])]));
    let outcomes = run_group(view, &[txn.clone(), txn]);
    let expected = [committed(11, &[state("1", 11)]), Outcome::Postponed];
    assert_eq!(outcomes, expected, "a duplicate was applied again");
}

#[test]
fn a_failure_is_final() {
    for make in [one_phase, part] {
        let view = &mut MemoryView::new();
        set(view, 20, "b", "3");
        let txn = make(10, &[step("a", &[], &[Add(5)]), step("b", &[AtLeast(5)], &[Add(-5)])]);
        let failure = Outcome::Failed(1, Reason::Unmet { index: 0, found: state("3", 21) });
        assert_eq!(run(view, &txn), failure);
        set(view, 30, "b", "100");
        assert_eq!(run(view, &txn), failure, "a duplicate succeeded after the failure");
        assert_eq!((get(view, "a", 99), view.entries(Cf::Lock).count()), (None, 0));
    }
}

#[test]
fn a_commit_and_a_rollback_share_a_timestamp() {
    let view = &mut MemoryView::new();
    let (add, take) = (step("a", &[], &[Add(1)]), step("a", &[AtLeast(2)], &[Add(-2)]));
    let batch = rollback(view, &["a".into()], Timestamp(21)).unwrap();
    view.apply(&batch);
    run_group(view, &[one_phase(10, from_ref(&add)), one_phase(11, from_ref(&take))]);
    assert_eq!(run(view, &one_phase(20, &[add])), committed(21, &[state("2", 21)]));
    for start in [11, 21] {
        assert_eq!(run(view, &one_phase(start, from_ref(&take))), Outcome::RolledBack(0));
    }
    assert_eq!([11, 21].map(|ts| get(view, "a", ts).unwrap()), ["1", "2"]);
}

#[test]
fn parts_are_an_ordinary_async_commit() {
    let (view, keys) = (&mut MemoryView::new(), [Bytes::from("a"), Bytes::from("b")]);
    set(view, 30, "b", "7");
    let steps = [step("a", &[], &[Put(long())]), step("b", &[AtLeast(7)], &[])];
    let prewritten = |ts, states: &[State]| Outcome::Prewritten {
        min_commit_ts: Timestamp(ts),
        commit_before: None,
        states: states.to_vec(),
    };
    assert_eq!(run(view, &part(10, &steps[..1])), prewritten(11, &[state(long(), 0)]));
    // After a merge, one request has both keys.
    for _ in 0..2 {
        assert_eq!(
            run(view, &part(10, &steps)),
            prewritten(32, &[state(long(), 0), state("7", 31)])
        );
    }
    assert!(matches!(run(view, &one_phase(10, &steps)), Outcome::Unknown(_)));
    let status = check_secondary_locks(view, &keys, Timestamp(10)).unwrap().status;
    let SecondariesStatus::Locked(locks) = status else { panic!("{status:?}") };
    assert_eq!([&locks[0].secondaries[..], &locks[1].secondaries[..]], [&keys[1..], &[]]);
    for key in keys.chunks(1) {
        view.apply(&commit(view, key, Timestamp(10), Timestamp(32)).unwrap().batch);
        assert_eq!(
            run(view, &part(10, &steps)),
            committed(32, &[state(long(), 32), state("7", 31)])
        );
    }
    assert_eq!((get(view, "a", 31), get(view, "a", 32)), (None, Some(long())));
}

#[test]
fn a_note_on_another_record_hides_no_commit_and_reports_no_failure() {
    let (keys, add) = ([Bytes::from("a")], [step("a", &[], &[Add(1)])]);
    for start in [10, 200] {
        let view = &mut MemoryView::new();
        set(view, 1, "a", "5");
        for other in 100..110 {
            view.apply(&rollback(view, &keys, Timestamp(other)).unwrap());
        }
        run(view, &part(start, &add));
        view.apply(&commit(view, &keys, Timestamp(start), Timestamp(start + 1)).unwrap().batch);
        assert_eq!(get(view, "a", 300).unwrap(), "6", "a note hid a commit");
        assert_eq!(get(view, "a", start).unwrap(), "5");
        assert_eq!(run(view, &part(109, &add)), Outcome::RolledBack(0));
    }
}

#[test]
fn a_receipt_survives_the_rewrites_of_its_lock_and_its_record() {
    let view = &mut MemoryView::new();
    let keys = [Bytes::from("a")];
    let repeatable =
        Some(Repeatable { receipt: [7; 16], read_ts: Timestamp(5), only_looks: false });
    let check = [step("a", &[Exists(false)], &[])];
    let protocol = Protocol::TwoPhase { primary: "a".into(), ttl_ms: 1000 };
    run(view, &OneShot { protocol, repeatable, ..one_phase(10, &check) });
    view.apply(&heartbeat(view, &keys[0], Timestamp(10), 2000).unwrap().batch);
    view.apply(&commit(view, &keys, Timestamp(10), Timestamp(20)).unwrap().batch);
    // The last rollback sets a flag in the record. With the others below it, the next prewrite adds a note to it.
    for other in 16..=20 {
        view.apply(&rollback(view, &keys, Timestamp(other)).unwrap());
    }
    run(view, &part(30, &[step("a", &[], &[Add(1)])]));
    view.apply(&commit(view, &keys, Timestamp(30), Timestamp(40)).unwrap().batch);

    let repeat = run(view, &OneShot { repeatable, ..one_phase(50, &check) });
    assert_eq!(repeat, Outcome::Failed(0, Reason::Repeated(Timestamp(20))));
}

#[test]
fn only_its_own_lock_lets_it_pass() {
    let view = &mut MemoryView::new();
    let lock = PessimisticLockParams {
        keys: vec![("b".into(), false)],
        primary: "b".into(),
        start_ts: Timestamp(5),
        for_update_ts: Timestamp(20),
        lock_ttl_ms: 1000,
        min_commit_ts: Timestamp(40),
        find: Find::Nothing,
        value_bytes_max: 0,
        only_if_exists: false,
        with_conflict: false,
    };
    view.apply(&pessimistic_lock(view, &lock).unwrap().batch);
    let (steps, before) = ([step("a", &[], &[Add(1)]), step("b", &[], &[])], view.clone());
    let outcome = run(view, &one_phase(10, &steps));
    assert_eq!(outcome, Outcome::Locked(vec![lock.wanted(&"b".into())]), "it passed a lock");
    assert_eq!(*view, before);
    assert_eq!(
        run(view, &one_phase(5, &steps)),
        committed(40, &[state("1", 40), State::default()])
    );
    assert_eq!(view.entries(Cf::Lock).count(), 0);
}

#[test]
fn returned_values_are_limited() {
    let view = &mut MemoryView::new();
    set(view, 1, "a", vec![0; ONE_SHOT_BYTES_MAX]);
    set(view, 1, "b", "1");
    let both = one_phase(10, &[step("a", &[], &[]), step("b", &[], &[Add(1)])]);
    for _ in 0..2 {
        assert!(run(view, &both) == Outcome::Failed(1, Reason::TooLarge));
    }
    let group: Vec<_> = (20..26).map(|start| one_phase(start, &both.steps[..1])).collect();
    let outcomes = run_group(view, &group);
    assert_eq!(outcomes.iter().position(|it| *it == Outcome::Postponed), Some(4));
}

const ACCOUNTS: [&str; 3] = ["a", "b", "c"];

proptest! {
    /// Transfers in groups, with starts in any order. Each snapshot must show exactly those committed at or below it.
    #[test]
    fn groups_of_transfers_are_serial_in_commit_order(
        starts in Just((10u64..34).collect::<Vec<_>>()).prop_shuffle(),
        moves in proptest::collection::vec((0usize..3, 1usize..3, 1i64..8), 24),
        size in 1usize..9,
    ) {
        let view = &mut MemoryView::new();
        ACCOUNTS.into_iter().for_each(|key| set(view, 1, key, "5"));
        let transfer = |(start, &(from, to, amount)): (&u64, &(usize, usize, i64))| {
            let debit = step(ACCOUNTS[from], &[AtLeast(amount)], &[Add(-amount)]);
            one_phase(*start, &[debit, step(ACCOUNTS[(from + to) % 3], &[], &[Add(amount)])])
        };
        let txns: Vec<OneShot> = starts.iter().zip(&moves).map(transfer).collect();
        let (mut outcomes, mut max_ts) = (Vec::new(), Timestamp::ZERO);
        for group in txns.chunks(size) {
            let done = evaluate(view, &group.iter().collect::<Vec<_>>(), max_ts.next()).unwrap();
            view.apply(&done.batch);
            max_ts = max_ts.max(done.highest_ts.prev()).max(done.read_ts);
            outcomes.extend(done.outcomes);
        }
        let mut commits: BTreeMap<u64, Vec<_>> = BTreeMap::new();
        for ((txn, first), moved) in txns.iter().zip(outcomes).zip(moves) {
            let again = run(view, txn);
            match first {
                Outcome::Committed { commit_ts, .. } => {
                    prop_assert_eq!(again, first);
                    commits.entry(commit_ts.get()).or_default().push(moved);
                }
                _ => prop_assert!(again == first || again == Outcome::RolledBack(0), "{:?}", again),
            }
        }
        let mut balances = [5; 3];
        for ts in 2..70 {
            for (from, to, amount) in commits.remove(&ts).unwrap_or_default() {
                balances[from] -= amount;
                balances[(from + to) % 3] += amount;
                prop_assert!(balances[from] >= 0);
            }
            let stored = ACCOUNTS.map(|key| get(view, key, ts).unwrap());
            prop_assert_eq!(stored, balances.map(|it| Bytes::from(it.to_string())));
        }
        prop_assert!(commits.is_empty());
    }
}
