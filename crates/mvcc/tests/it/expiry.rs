//! Values that expire: an expiry acts like a deletion that commits at the deadline.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_mvcc::memory_view::MemoryView;
use cribwork_mvcc::one_shot::Change::{Add, DeleteExpired, Expiring, Put};
use cribwork_mvcc::one_shot::Condition::{Exists, UnchangedSince};
use cribwork_mvcc::one_shot::{Change, OneShot, Outcome, Protocol, Reason, Step, evaluate};
use cribwork_mvcc::{
    Assertion, AssertionLevel, CommitMode, KeyCheck, KeySpan, PrewriteMutation, PrewriteOp,
    PrewriteOutcome, PrewriteParams, ReadOptions, ReadSpan, Reader, RefreshParams, ScanOptions,
    commit, heartbeat, prewrite_expiring, refresh, rollback,
};
use cribwork_types::expiry::Expiry;
use cribwork_types::{KeyRange, Timestamp};

use crate::one_shot::{get, one_phase, part, run, step};

/// The first timestamp of a millisecond.
fn ms(physical_ms: u64) -> u64 {
    Timestamp::new(physical_ms, 0).get()
}

fn expiring(change: Change, ttl_ms: u64) -> Change {
    Expiring(Box::new(change), ttl_ms)
}

fn change(view: &mut MemoryView, start_ms: u64, change: Change) -> Outcome {
    run(view, &one_phase(ms(start_ms), &[step("a", &[], &[change])]))
}

/// A store in which `a` has the value 1 from 10 ms until 20 ms.
fn store() -> MemoryView {
    let mut view = MemoryView::new();
    change(&mut view, 10, expiring(Put("1".into()), 10));
    view
}

fn deadline_ms(view: &MemoryView, at_ms: u64) -> Option<u64> {
    let found = Reader::new(view).find(b"a", Timestamp(ms(at_ms)), &ReadOptions::default());
    found.unwrap()?.deadline.map(Timestamp::physical_ms)
}

#[test]
fn every_read_sees_a_value_up_to_its_deadline_and_no_older_one_afterwards() {
    let view = &mut MemoryView::new();
    change(view, 5, Put("old".into()));
    change(view, 10, expiring(Put(vec![b'x'; 300].into()), 10));
    let seen = [ms(20) - 1, ms(20)].map(|ts| {
        let scans = [false, true].map(|reverse| {
            let scan = ScanOptions { ts: Timestamp(ts), limit: 9, key_only: false, reverse };
            let span = KeySpan::of(&KeyRange::all());
            Reader::new(view).scan(&span, &scan, &ReadOptions::default()).unwrap().len()
        });
        (get(view, "a", ts).is_some(), scans)
    });
    assert_eq!(seen, [(true, [1, 1]), (false, [0, 0])], "a read saw an expired value");
}

#[test]
fn a_put_replaces_the_deadline_and_arithmetic_keeps_it() {
    let view = &mut store();
    change(view, 12, expiring(Add(1), 100));
    assert_eq!(deadline_ms(view, 13), Some(20), "an add moved the deadline");
    change(view, 20, expiring(Add(1), 100));
    assert_eq!((get(view, "a", ms(21)).unwrap(), deadline_ms(view, 21)), ("1".into(), Some(120)));
    change(view, 30, Put("2".into()));
    assert_eq!((get(view, "a", ms(500)).unwrap(), deadline_ms(view, 31)), ("2".into(), None));
}

#[test]
fn a_time_to_live_survives_the_rewrites_of_its_lock_and_counts_from_the_commit() {
    let view = &mut MemoryView::new();
    let keys = [Bytes::from("a")];
    let start_ts = Timestamp(ms(10));
    run(view, &part(ms(10), &[step("a", &[], &[expiring(Put("1".into()), 10)])]));
    view.apply(&heartbeat(view, &keys[0], start_ts, 5000).unwrap().batch);
    view.apply(&commit(view, &keys, start_ts, Timestamp(ms(15))).unwrap().batch);
    // Another transaction's rollback shares the record.
    view.apply(&rollback(view, &keys, Timestamp(ms(15))).unwrap());
    assert_eq!(deadline_ms(view, 16), Some(25), "a rewrite lost the deadline");
}

#[test]
fn a_transaction_that_has_seen_a_value_commits_before_its_deadline() {
    let seen = [step("a", &[Exists(true)], &[])];
    let late = evaluate(&store(), &[&one_phase(ms(19), &seen)], Timestamp(ms(20))).unwrap();
    assert_eq!(late.outcomes, [Outcome::Failed(0, Reason::Expiring)], "it committed too late");

    let view = &mut store();
    let protocol = Protocol::TwoPhase { primary: "a".into(), ttl_ms: 1000 };
    let locking = OneShot { protocol, ..one_phase(ms(15), &seen) };
    for _ in 0..2 {
        let Outcome::Prewritten { commit_before, .. } = run(view, &locking) else { panic!() };
        assert_eq!(commit_before, Some(Timestamp(ms(20))));
    }
}

#[test]
fn an_async_commit_may_overwrite_an_expiring_value_but_not_see_it() {
    let view = &mut store();
    let adding = part(ms(11), &[step("a", &[], &[Add(1)])]);
    let outcome = run(view, &adding);
    assert_eq!(outcome, Outcome::Failed(0, Reason::Expiring), "an async commit saw a deadline");
    assert_eq!(run(view, &adding), Outcome::RolledBack(0));
    let putting = part(ms(12), &[step("a", &[], &[Put("2".into())])]);
    assert!(matches!(run(view, &putting), Outcome::Prewritten { commit_before: None, .. }));
}

#[test]
fn an_expiry_is_a_change_of_what_was_read() {
    let view = &mut store();
    run(view, &one_phase(ms(12), &[step("a", &[Exists(true)], &[])]));
    let options = ReadOptions::default();
    for keys in [KeyRange::single("a"), KeyRange::all()] {
        let passes = [(15, ms(20) - 1), (15, ms(20)), (20, ms(30))].map(|(from_ms, to)| {
            let reads = [ReadSpan { keys: keys.clone(), from: Timestamp(ms(from_ms)) }];
            let params = RefreshParams {
                reads: &reads,
                start_ts: Timestamp(1),
                to: Timestamp(to),
                options: &options,
                resume: None,
                keys_max: 9,
            };
            refresh(view, &params).is_ok()
        });
        assert_eq!(passes, [true, false, true], "a refresh missed an expiry");
    }
    let read = step("a", &[UnchangedSince(Timestamp(ms(15)))], &[Put("2".into())]);
    let outcome = run(view, &one_phase(ms(20), &[read]));
    assert!(matches!(outcome, Outcome::Failed(0, Reason::Unmet { .. })), "{outcome:?}");
}

#[test]
fn an_insert_succeeds_once_the_value_has_expired() {
    let view = &mut store();
    let inserts = [19, 20].map(|start_ms| {
        let mutation = PrewriteMutation {
            op: PrewriteOp::Insert,
            key: "a".into(),
            value: "2".into(),
            assertion: Assertion::None,
            check: KeyCheck::SinceStart,
        };
        let params = PrewriteParams {
            mutations: vec![mutation],
            primary: "a".into(),
            start_ts: Timestamp(ms(start_ms)),
            for_update_ts: Timestamp::ZERO,
            lock_ttl_ms: 1000,
            txn_size: 1,
            min_commit_ts: Timestamp(ms(start_ms) + 1),
            mode: CommitMode::OnePhase,
            assertion_level: AssertionLevel::Off,
            skip_constraint_check: false,
        };
        let expiries = BTreeMap::from([("a".into(), Expiry::At(77))]);
        let outcome = prewrite_expiring(view, &params, Timestamp::ZERO, &expiries).unwrap();
        let PrewriteOutcome::Done { batch, .. } = outcome else { return false };
        view.apply(&batch);
        true
    });
    assert_eq!((inserts, deadline_ms(view, 21)), ([false, true], Some(77)));
}

#[test]
fn a_sweep_deletes_only_a_value_that_has_expired() {
    let view = &mut store();
    let sweep = Step { returns: false, ..step("a", &[], &[DeleteExpired]) };
    let mut writes = |start_ms| {
        let txn = one_phase(ms(start_ms), std::slice::from_ref(&sweep));
        let batch = evaluate(view, &[&txn], Timestamp(1)).unwrap().batch;
        view.apply(&batch);
        batch.mutations.len()
    };
    assert_eq!([writes(19), writes(20), writes(21)], [0, 1, 0]);
}
