//! A correct history with explicit responses, and one change to it for each kind of violation.

use std::cmp::Ordering;
use std::time::Duration;

use bytes::Bytes;

use super::*;

const DRIFT_PPM: u64 = 20_000;
const LEASE: i64 = 7;

// Indexes into the calls of `correct`.
const PUT_A: usize = 0;
const SWAP: usize = 1;
const OLD_READ: usize = 2;
const KEEP_ALIVE: usize = 5;
const DELETE: usize = 6;
const COMPACT: usize = 7;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn pair(key: &'static str, value: &'static str, [created, modified, version]: [i64; 3]) -> Pair {
    Pair { key: key.into(), value: value.into(), created, modified, version, lease: 0 }
}

fn a1() -> Pair {
    pair("a", "1", [2, 2, 1])
}

fn a2() -> Pair {
    pair("a", "2", [2, 3, 2])
}

fn b3() -> Pair {
    pair("b", "3", [3, 3, 1])
}

fn leased(key: &'static str, value: &'static str) -> Pair {
    Pair { lease: LEASE, ..pair(key, value, [4, 4, 1]) }
}

fn one(key: &'static str) -> Keys {
    Keys::One(key.into())
}

fn put(key: &'static str, value: &'static str, lease: i64) -> Op {
    Op::Put { key: key.into(), value: value.into(), lease, previous: true }
}

fn delete(keys: Keys) -> Op {
    Op::Delete { keys, previous: true }
}

fn read(revision: i64) -> Op {
    Op::Range { keys: Keys::All, revision, limit: 0, detail: Detail::Values }
}

fn found(pairs: &[Pair]) -> Reply {
    Reply::Range { pairs: pairs.to_vec(), count: pairs.len(), more: false }
}

fn txn(compares: Vec<Compare>, success: Vec<Op>) -> Op {
    Op::Txn { compares, success, failure: Vec::new() }
}

fn succeeded(replies: Vec<Reply>) -> Reply {
    Reply::Txn { succeeded: true, replies }
}

fn call(at: u64, request: Request, outcome: Outcome) -> Call {
    Call { invoke: ms(at), complete: ms(at + 5), request, outcome }
}

fn kv(at: u64, op: Op, revision: i64, reply: Reply) -> Call {
    call(at, Request::Kv(op), Outcome::Kv(revision, reply))
}

fn written(pair: Pair, previous: Option<Pair>) -> Event {
    Event { pair, is_delete: false, previous }
}

/// The events of `revision` in `correct`.
fn events(revision: i64) -> Vec<Event> {
    let leased = [leased("l", "4"), leased("m", "5")];
    match revision {
        2 => vec![written(a1(), None)],
        3 => vec![written(a2(), Some(a1())), written(b3(), None)],
        4 => leased.map(|pair| written(pair, None)).into(),
        5 => vec![model::deletion(&b3(), 5)],
        _ => leased.map(|pair| model::deletion(&pair, 6)).into(),
    }
}

/// A watcher of all keys. It is created at `at`, when the revision is 1.
fn watch(at: u64, start: i64, notices: Vec<(u64, Notice)>) -> Watch {
    let notices = [(at, Notice::Created(1))].into_iter().chain(notices);
    let notices = notices.map(|(at, notice)| (ms(at), notice)).collect();
    let (no_puts, no_deletes) = (false, false);
    Watch { invoke: ms(at), keys: Keys::All, start, previous: true, no_puts, no_deletes, notices }
}

/// The lease has 2 s, is renewed at 1 s, and its keys are deleted at 3 s.
fn correct() -> History {
    let is_1 =
        Compare { keys: one("a"), field: Field::Value("1".into()), order: Some(Ordering::Equal) };
    let swap = txn(vec![is_1], vec![put("a", "2", 0), put("b", "3", 0), read(0)]);
    let swapped = vec![Reply::Put(Some(a1())), Reply::Put(None), found(&[a2(), b3()])];
    let attach = txn(Vec::new(), vec![put("l", "4", LEASE), put("m", "5", LEASE)]);
    let calls = vec![
        kv(10, put("a", "1", 0), 2, Reply::Put(None)),
        kv(20, swap, 3, succeeded(swapped)),
        kv(30, read(2), 3, found(&[a1()])),
        call(40, Request::Grant(LEASE, ms(2000)), Outcome::Done),
        kv(50, attach, 4, succeeded(vec![Reply::Put(None); 2])),
        call(1000, Request::KeepAlive(LEASE), Outcome::Done),
        kv(1100, delete(one("b")), 5, Reply::Delete { deleted: 1, previous: vec![b3()] }),
        call(1200, Request::Compact(3), Outcome::Done),
        kv(4000, read(0), 6, found(&[a2()])),
    ];
    let times = [(15, 2), (25, 3), (55, 4), (1105, 5), (3000, 6)];
    let notices = times.map(|(at, revision)| (at, Notice::Events(events(revision))));
    History { final_read: Some(calls.len() - 1), calls, watches: vec![watch(0, 0, notices.into())] }
}

/// The violations after `change`, each as its checker and its rule.
fn violations(change: impl FnOnce(&mut History)) -> Vec<String> {
    let mut history = correct();
    change(&mut history);
    let mut all = Vec::new();
    for verdict in check(&history, DRIFT_PPM) {
        for violation in verdict.violations {
            let rule = violation.what.split(':').next().unwrap();
            all.push(format!("{}: {rule}", verdict.checker.strip_prefix("etcd-").unwrap()));
        }
    }
    all
}

fn with_call(call: Call) -> Vec<String> {
    violations(|history| history.calls.push(call))
}

/// Adds a watcher after the compaction.
fn with_watch(start: i64, notices: Vec<Notice>) -> Vec<String> {
    let notices = notices.into_iter().map(|notice| (3500, notice)).collect();
    violations(|history| history.watches.push(watch(3400, start, notices)))
}

/// Adds revisions after the final read.
fn append(history: &mut History, events: Vec<Event>) {
    history.watches[0].notices.push((ms(5000), Notice::Events(events)));
}

const NONE: [&str; 0] = [];

#[test]
fn a_correct_history_passes_every_checker() {
    for verdict in check(&correct(), DRIFT_PPM) {
        assert!(verdict.ok() && verdict.checked > 0, "{verdict:?}");
    }
}

#[test]
fn revisions_are_dense_and_given_once() {
    let gap = violations(|history| append(history, vec![model::deletion(&a2(), 8)]));
    assert_eq!(gap, ["revisions: gap"]);
    let twice = with_call(kv(10, put("z", "9", 0), 2, Reply::Put(None)));
    assert_eq!(twice, ["responses: wrong effect", "revisions: revision given twice"]);
    let short = violations(|history| history.watches[0].notices.truncate(5));
    assert_eq!(short, ["responses: incomplete log"]);
}

#[test]
fn responses_equal_the_model() {
    let wrong = |index: usize, revision, reply| {
        violations(|history| history.calls[index].outcome = Outcome::Kv(revision, reply))
    };
    let miscounted = Reply::Range { pairs: vec![a1()], count: 2, more: false };
    for found in [
        wrong(OLD_READ, 3, found(&[a2(), b3()])),
        wrong(OLD_READ, 3, miscounted),
        wrong(PUT_A, 2, Reply::Put(Some(b3()))),
        wrong(DELETE, 5, Reply::Delete { deleted: 1, previous: vec![a2()] }),
        wrong(correct().final_read.unwrap(), 6, found(&[])),
    ] {
        assert_eq!(found, ["responses: wrong response"]);
    }
    let failed = wrong(SWAP, 2, Reply::Txn { succeeded: false, replies: Vec::new() });
    assert_eq!(failed, ["responses: wrong response", "revisions: repeated or partial write"]);
    assert_eq!(with_call(kv(30, read(4), 3, found(&[]))), ["responses: impossible revision"]);
}

#[test]
fn limits_and_details_do_not_change_the_count() {
    let page = |detail, pairs, more| {
        let op = Op::Range { keys: Keys::All, revision: 0, limit: 1, detail };
        with_call(kv(30, op, 3, Reply::Range { pairs, count: 2, more }))
    };
    assert_eq!(page(Detail::Values, vec![a2()], true), NONE);
    assert_eq!(page(Detail::Keys, vec![Pair { value: Bytes::new(), ..a2() }], true), NONE);
    assert_eq!(page(Detail::Count, Vec::new(), false), NONE);
    assert_eq!(page(Detail::Values, vec![a2()], false), ["responses: wrong response"]);
}

#[test]
fn comparisons_treat_missing_keys_as_zeros_and_need_all_keys_to_pass() {
    for (keys, field, order, succeeded) in [
        (one("z"), Field::Version(0), Some(Ordering::Equal), true),
        (one("z"), Field::Value("1".into()), None, false),
        (Keys::All, Field::Modified(2), Some(Ordering::Greater), true),
        (Keys::All, Field::Created(3), Some(Ordering::Less), false),
        (one("a"), Field::Lease(LEASE), None, true),
    ] {
        let op = txn(vec![Compare { keys, field, order }], Vec::new());
        assert_eq!(with_call(kv(30, op, 3, Reply::Txn { succeeded, replies: Vec::new() })), NONE);
    }
}

#[test]
fn revisions_follow_real_time() {
    assert_eq!(with_call(kv(22, read(0), 2, found(&[a1()]))), NONE);
    assert_eq!(with_call(kv(26, read(0), 2, found(&[a1()]))), ["order: stale revision"]);
    assert_eq!(with_call(kv(5, read(0), 2, found(&[a1()]))), ["order: stale revision"]);
    assert_eq!(with_watch(0, Vec::new()), ["watches: stale start"]);
}

#[test]
fn an_unknown_write_takes_effect_at_most_once_and_a_refused_one_never() {
    let again = |outcome: Outcome, at, times| {
        violations(|history| {
            history.calls.push(call(at, Request::Kv(put("z", "9", 0)), outcome));
            let (first, second) = (pair("z", "9", [7, 7, 1]), pair("z", "9", [7, 8, 2]));
            let both = [written(first.clone(), None), written(second, Some(first))];
            append(history, both[..times].to_vec());
        })
    };
    assert_eq!(again(Outcome::Unknown, 100, 0), NONE);
    assert_eq!(again(Outcome::Unknown, 100, 1), NONE);
    assert_eq!(again(Outcome::Unknown, 100, 2), ["revisions: repeated or partial write"]);
    assert_eq!(again(Outcome::Refused, 100, 1), ["revisions: refused or unsent write"]);
    assert_eq!(again(Outcome::Unknown, 6000, 1), ["revisions: refused or unsent write"]);
}

#[test]
fn a_deletion_gets_the_cause_that_no_other_needs() {
    let deletions = |both: bool| {
        violations(|history| {
            // The first fits the revisions 5 and 7, the second only 5.
            let first = Op::Txn {
                compares: vec![Compare { keys: one("b"), field: Field::Version(0), order: None }],
                success: vec![delete(one("b"))],
                failure: vec![delete(one("a"))],
            };
            history.calls[DELETE] = call(1100, Request::Kv(first), Outcome::Unknown);
            let second = call(1100, Request::Kv(delete(one("b"))), Outcome::Unknown);
            history.calls.extend(both.then_some(second));
            append(history, vec![model::deletion(&a2(), 7)]);
        })
    };
    assert_eq!(deletions(true), NONE);
    assert_eq!(deletions(false), ["revisions: no cause"]);
}

#[test]
fn watches_are_ordered_unique_complete_and_atomic() {
    let of = |revision| Notice::Events(events(revision));
    assert_eq!(with_watch(3, vec![of(3), of(4), Notice::Progress(4), of(5)]), NONE);
    assert_eq!(with_watch(3, vec![of(3), of(3)]), ["watches: out of order"]);
    let swapped = Notice::Events([events(4), events(3)].concat());
    assert_eq!(with_watch(3, vec![swapped]), ["watches: out of order"]);
    assert_eq!(with_watch(3, vec![of(3), of(5)]), ["watches: wrong event"]);
    let half = Notice::Events(events(3)[..1].to_vec());
    assert_eq!(with_watch(3, vec![half]), ["watches: divided revision"]);
    assert_eq!(with_watch(3, vec![of(3), Notice::Progress(4)]), ["watches: early progress"]);
    assert_eq!(with_watch(3, vec![of(3), of(4), Notice::Progress(3)]), ["watches: progress falls"]);
}

#[test]
fn only_a_start_at_the_compacted_revision_may_lack_previous_pairs() {
    let bare = |revision: i64| {
        let stripped = events(revision).into_iter().map(|it| Event { previous: None, ..it });
        Notice::Events(stripped.collect())
    };
    let wrong = ["watches: wrong previous pair"];
    assert_eq!(with_watch(3, vec![bare(3)]), NONE);
    assert_eq!(with_watch(3, vec![bare(3), bare(4), bare(5)]), wrong);
    assert_eq!(with_watch(5, vec![bare(5)]), wrong);
    let before_compaction = watch(100, 3, vec![(3500, bare(3))]);
    assert_eq!(violations(|history| history.watches.push(before_compaction)), wrong);
}

#[test]
fn a_watcher_gets_only_the_events_that_it_asked_for() {
    let filtered = |event: Event| {
        let notices = vec![(3500, Notice::Events(vec![event])), (3500, Notice::Progress(6))];
        let watch =
            Watch { keys: one("b"), no_puts: true, previous: false, ..watch(0, 2, notices) };
        violations(|history| history.watches.push(watch))
    };
    assert_eq!(filtered(Event { previous: None, ..model::deletion(&b3(), 5) }), NONE);
    assert_eq!(filtered(written(b3(), None)), ["watches: wrong event"]);
}

#[test]
fn only_revisions_below_a_possible_compaction_are_compacted() {
    let fails = |at, request| with_call(call(at, request, Outcome::Compacted));
    assert_eq!(fails(1300, Request::Kv(read(2))), NONE);
    assert_eq!(fails(1300, Request::Compact(3)), NONE);
    for (at, request) in
        [(1300, Request::Kv(read(3))), (1150, Request::Kv(read(2))), (1300, Request::Compact(4))]
    {
        assert_eq!(fails(at, request), ["compaction: not compacted"]);
    }
    let after = |outcome| {
        violations(|history| {
            history.calls[COMPACT].outcome = outcome;
            history.calls.push(call(1300, Request::Kv(read(2)), Outcome::Compacted));
        })
    };
    assert_eq!(after(Outcome::Unknown), NONE);
    assert_eq!(after(Outcome::Refused), ["compaction: not compacted"]);
    assert_eq!(with_call(kv(1300, read(2), 5, found(&[a1()]))), ["compaction: compaction ignored"]);
    assert_eq!(with_watch(2, vec![Notice::Compacted(3)]), NONE);
    assert_eq!(with_watch(3, vec![Notice::Compacted(3)]), ["watches: wrongly canceled"]);
    assert_eq!(with_watch(3, vec![Notice::Compacted(4)]), ["watches: wrongly canceled"]);
}

#[test]
fn only_unobserved_revisions_are_in_the_future() {
    let future =
        |revision| with_call(call(30, Request::Kv(read(revision)), Outcome::FutureRevision));
    assert_eq!(future(4), NONE);
    assert_eq!(future(3), ["compaction: not in the future"]);
}

#[test]
fn a_lease_never_ends_early() {
    let renewed = |at, outcome| with_call(call(at, Request::KeepAlive(LEASE), outcome));
    // A clock that is 2 % fast measures 2 s after 1,961 ms.
    assert_eq!(renewed(1039, Outcome::Done), NONE);
    assert_eq!(renewed(1040, Outcome::Done), ["revisions: early end of lease 7"]);
    assert_eq!(renewed(3500, Outcome::Done), ["revisions: early end of lease 7"]);
    assert_eq!(renewed(2000, Outcome::Unknown), NONE);
    assert_eq!(renewed(2990, Outcome::NoLease), NONE);
    assert_eq!(renewed(2000, Outcome::NoLease), ["leases: early end"]);
}

#[test]
fn a_revocation_ends_a_lease_at_once() {
    let revoked = |revision, renewed_at| {
        violations(|history| {
            history.calls[KEEP_ALIVE] = call(renewed_at, Request::KeepAlive(LEASE), Outcome::Done);
            history.calls.push(call(2900, Request::Revoke(LEASE), Outcome::Revoked(revision)));
        })
    };
    assert_eq!(revoked(6, 2800), NONE);
    assert_eq!(revoked(6, 2950), ["leases: no such lease"]);
    assert_eq!(revoked(5, 2800), ["leases: key outlives its lease"]);
}

#[test]
fn all_keys_of_a_lease_go_in_one_revision_before_the_final_read() {
    let ends = |events: Vec<Event>, last: Call| {
        violations(|history| {
            history.watches[0].notices[5].1 = Notice::Events(events);
            *history.calls.last_mut().unwrap() = last;
        })
    };
    let (l, m) = (leased("l", "4"), leased("m", "5"));
    let apart = vec![model::deletion(&l, 6), model::deletion(&m, 7)];
    assert_eq!(ends(apart, kv(4000, read(0), 7, found(&[a2()]))), ["revisions: no cause"]);
    let never = ends(Vec::new(), kv(4000, read(0), 5, found(&[a2(), l, m])));
    assert_eq!(never, ["leases: key outlives its lease"]);
}
