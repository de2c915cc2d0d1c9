//! Histories that the checker must accept or reject.

use std::collections::BTreeMap;
use std::ops::Range;

use super::*;
use crate::{Blob, Isolation, Op, Options, Outcome, Step, Txn, Version, replay};

/// A run in which an ordinary transaction has set `a` to 10 and `b` to 20, at timestamp 2 and time 1.
struct Run {
    calls: Vec<Call>,
    history: History,
    versions: BTreeMap<Blob, Vec<Version>>,
}

impl Run {
    fn new() -> Self {
        let run =
            Self { calls: Vec::new(), history: History::default(), versions: BTreeMap::new() };
        run.ordinary(0..1, 1..2, &[("a", "10"), ("b", "20")])
    }

    /// Adds versions with the start and commit timestamps `ts`.
    fn stored(mut self, ts: Range<u64>, rows: &[(&str, &str)]) -> Self {
        for &(key, value) in rows {
            let version =
                Version { commit_ts: ts.end, start_ts: ts.start, value: Some(value.into()) };
            self.versions.entry(key.into()).or_default().push(version);
        }
        self
    }

    fn transaction(mut self, time: Range<u64>, ts: (u64, Option<u64>), steps: Vec<Step>) -> Self {
        let (isolation, (start_ts, commit_ts)) = (Isolation::Snapshot, ts);
        let op = Op::Txn(Txn { start_ts, commit_ts, steps, isolation, pessimistic: false });
        let (invoke, complete, outcome) = (time.start, Some(time.end), Outcome::Ok);
        let operation = Operation { process: 0, invoke, complete, outcome, is_final: false, op };
        self.history.push(operation).unwrap();
        self
    }

    fn ordinary(self, time: Range<u64>, ts: Range<u64>, rows: &[(&str, &str)]) -> Self {
        let put = |&(key, value): &(&str, &str)| Step::Put { key: key.into(), value: value.into() };
        let steps = rows.iter().map(put).collect();
        self.transaction(time, (ts.start, Some(ts.end)), steps).stored(ts, rows)
    }

    fn read(self, time: Range<u64>, ts: u64, key: &str, value: &str) -> Self {
        let step = Step::Get { key: key.into(), value: Some(value.into()) };
        self.transaction(time, (ts, None), vec![step])
    }

    fn call(mut self, time: Range<u64>, request: Request, reply: Reply) -> Self {
        self.calls.push(Call {
            process: 1,
            invoke: time.start,
            complete: time.end,
            request,
            reply,
        });
        self
    }

    /// The violations of this checker, and then those of `replay`.
    fn violations(mut self) -> Vec<String> {
        let mut dump = Dump::default();
        for (key, versions) in self.versions {
            dump.insert(key, versions);
        }
        let (verdict, committed) = check(&self.calls, &self.history, &dump);
        committed.into_iter().for_each(|operation| self.history.push(operation).unwrap());
        let replayed = replay(&self.history, &dump, &Options::default());
        verdict.violations.into_iter().chain(replayed.violations).map(|it| it.what).collect()
    }

    #[track_caller]
    fn passes(self) {
        assert_eq!(self.violations(), Vec::<String>::new());
    }

    #[track_caller]
    fn fails(self, rule: &str) {
        let found = self.violations();
        assert!(found.first().is_some_and(|it| it.contains(rule)), "not {rule}: {found:?}");
    }
}

fn state(value: &str, version: u64) -> State {
    State { value: Some(value.into()), version }
}

fn change(key: &str, change: Change) -> Request {
    Request { changes: vec![(key.into(), change)], ..Request::default() }
}

fn transfer(amount: i64) -> Request {
    Request {
        conditions: vec![("a".into(), Test::AtLeast(amount))],
        changes: vec![("a".into(), Change::Add(-amount)), ("b".into(), Change::Add(amount))],
        ..Request::default()
    }
}

fn applied(commit_ts: u64, rows: &[(&str, &str)]) -> Reply {
    let states = rows.iter().map(|&(key, value)| (key.into(), state(value, commit_ts)));
    Reply::Applied { commit_ts, states: Some(states.collect()) }
}

fn unmet(value: &str, version: u64) -> Reply {
    Reply::Unmet { condition: 0, found: Some(state(value, version)) }
}

/// The accounts after one transfer of 3, and after two.
const ONCE: &[(&str, &str)] = &[("a", "7"), ("b", "23")];
const TWICE: &[(&str, &str)] = &[("a", "4"), ("b", "26")];

fn transferred() -> Run {
    Run::new().call(10..20, transfer(3), applied(11, ONCE))
}

#[test]
fn a_correct_mix_passes() {
    // The second transfer starts before the first one commits.
    (transferred().stored(10..11, ONCE))
        .call(10..21, transfer(3), applied(12, TWICE))
        .stored(9..12, TWICE)
        .call(30..31, transfer(5), unmet("4", 12))
        .call(30..31, transfer(1), Reply::Failed)
        .call(30..31, transfer(1), Reply::Unknown)
        .read(40..41, 12, "b", "26")
        .ordinary(50..51, 20..21, &[("a", "text")])
        .call(60..61, transfer(1), Reply::Inapplicable)
        .call(60..61, change("b", Change::Add(i64::MAX)), Reply::Inapplicable)
        .passes();
}

#[test]
fn every_condition_and_change_has_its_meaning() {
    let request = Request {
        conditions: vec![
            ("a".into(), Test::Equals("10".into())),
            ("a".into(), Test::Version(2)),
            ("b".into(), Test::AtMost(20)),
            ("c".into(), Test::Absent),
            ("c".into(), Test::Version(0)),
            ("c".into(), Test::AtLeast(0)),
        ],
        changes: vec![
            ("a".into(), Change::Delete),
            ("a".into(), Change::Max(-4)),
            ("a".into(), Change::Add(1)),
            ("c".into(), Change::Put("8".into())),
            ("c".into(), Change::Min(6)),
        ],
        gets: vec!["b".into()],
        receipt: Some("r".into()),
    };
    let states = [("a", "-3", 11), ("b", "20", 2), ("c", "6", 11)];
    let states = states.map(|(key, value, version)| (key.into(), state(value, version)));
    let reply = Reply::Applied { commit_ts: 11, states: Some(states.into()) };
    let run = |request| Run::new().call(10..20, request, reply.clone());
    let rows = [("a", "-3"), ("c", "6"), ("r", "applied")];
    run(request.clone()).stored(10..11, &rows).passes();
    run(request.clone()).stored(10..11, &rows[..2]).fails("receipt");
    for (key, test) in [
        ("a", Test::Equals("11".into())),
        ("a", Test::Absent),
        ("a", Test::Version(1)),
        ("b", Test::AtLeast(21)),
        ("b", Test::AtMost(19)),
    ] {
        let conditions = vec![(key.into(), test)];
        run(Request { conditions, ..request.clone() }).stored(10..11, &rows).fails("condition");
    }
}

#[test]
fn an_add_that_is_applied_twice_is_rejected() {
    transferred().stored(10..11, ONCE).stored(12..13, TWICE).fails("applied twice");
    transferred().stored(10..11, TWICE).fails("wrong value");
    // A repeated request commits again under the same start timestamp.
    transferred().stored(10..11, ONCE).stored(10..13, TWICE).fails("not atomic");
    let unknown = Run::new().call(10..20, transfer(3), Reply::Unknown);
    unknown.stored(10..11, ONCE).stored(12..13, TWICE).fails("applied twice");
}

#[test]
fn a_lost_add_is_rejected() {
    transferred().fails("lost change");
    let both = transferred().call(10..20, transfer(3), applied(12, ONCE));
    both.stored(10..11, ONCE).stored(9..12, ONCE).fails("wrong value");
    // Two calls are told of the same commit.
    let shared = transferred().call(10..20, transfer(3), applied(11, ONCE));
    shared.stored(10..11, ONCE).fails("lost change");
    // An ordinary transaction overwrites a commit that it has not seen.
    transferred().stored(10..11, ONCE).ordinary(5..30, 5..15, &[("a", "9")]).fails("conflicts");
}

#[test]
fn a_change_after_a_reported_failure_is_rejected() {
    let refilled = Run::new().call(10..20, transfer(15), unmet("10", 2));
    let refilled = refilled.ordinary(30..31, 20..21, &[("a", "50")]);
    refilled.stored(10..22, &[("a", "35"), ("b", "35")]).fails("although it failed");
    let failed = Run::new().call(10..20, transfer(3), Reply::Failed);
    failed.stored(10..11, ONCE).fails("although it failed");
}

#[test]
fn a_failure_may_write_only_its_receipt() {
    let request = Request { receipt: Some("r".into()), ..transfer(15) };
    let run = || Run::new().call(10..20, request.clone(), unmet("10", 2));
    run().stored(10..11, &[("r", "unmet")]).passes();
    run().stored(10..11, &[("r", "unmet"), ("b", "35")]).fails("although it failed");
    run().stored(10..11, &[("r", "unmet")]).stored(12..13, &[("r", "unmet")]).fails("twice");
}

#[test]
fn a_partial_commit_is_rejected() {
    transferred().stored(10..11, &ONCE[..1]).fails("lost change");
    transferred().stored(10..11, &ONCE[..1]).stored(10..12, &ONCE[1..]).fails("not atomic");
    transferred().stored(10..11, ONCE).stored(10..11, &[("c", "1")]).fails("wrong key");
    let unknown = Run::new().call(10..20, transfer(3), Reply::Unknown);
    unknown.stored(10..11, &ONCE[1..]).fails("in part");
}

#[test]
fn a_wrong_reply_is_rejected() {
    let told = |reply| Run::new().call(10..20, transfer(3), reply).stored(10..11, ONCE);
    told(applied(11, TWICE)).fails("wrong reply");
    told(applied(11, &ONCE[..1])).fails("wrong reply");
    told(Reply::Applied { commit_ts: 11, states: None }).passes();
}

#[test]
fn an_overflow_must_change_nothing() {
    let wrapped = 10_i64.wrapping_add(i64::MAX).to_string();
    let rows = [("a", wrapped.as_str())];
    let run = Run::new().call(10..20, change("a", Change::Add(i64::MAX)), applied(11, &rows));
    run.stored(10..11, &rows).fails("invalid change");
}

#[test]
fn a_failure_needs_a_committed_cause() {
    let told = |reply| Run::new().call(10..20, transfer(8), reply);
    told(unmet("10", 2)).fails("unfounded");
    told(Reply::Inapplicable).fails("unfounded");
    told(Reply::Unmet { condition: 1, found: None }).fails("unfounded");
    // It rests on a transfer in the same command, which may not commit.
    let beside = |reply| told(reply).call(10..20, transfer(3), Reply::Unknown);
    beside(unmet("7", 11)).fails("unfounded");
    beside(unmet("7", 11)).stored(10..11, ONCE).passes();
    beside(unmet("6", 11)).stored(10..11, ONCE).fails("unfounded");
}

#[test]
fn a_failure_must_not_rest_on_a_superseded_version() {
    let refilled = |time| Run::new().ordinary(time, 5..6, &[("a", "50"), ("b", "0")]);
    let stale = |run: Run| run.call(10..20, transfer(15), unmet("10", 2));
    stale(refilled(5..15)).passes();
    stale(refilled(5..6)).fails("unfounded");
    // Another key of the same commit has been read.
    stale(refilled(5..15).read(7..8, 7, "b", "0")).fails("unfounded");
    // An earlier failure has seen the newer version.
    stale(refilled(5..15).call(7..8, transfer(60), unmet("50", 6))).fails("unfounded");
}

#[test]
fn a_failure_must_not_rest_on_a_later_version() {
    let early = Run::new().call(10..20, transfer(8), unmet("0", 31));
    early.ordinary(30..31, 30..31, &[("a", "0")]).fails("real-time");
}

#[test]
fn a_later_reader_must_see_an_acknowledged_write() {
    let run = || transferred().stored(8..11, ONCE);
    run().read(15..22, 10, "a", "10").passes();
    run().read(21..22, 11, "a", "7").passes();
    // The commit timestamp is ahead of the oracle.
    run().read(21..22, 10, "a", "10").fails("real-time");
    run().read(21..22, 12, "a", "10").fails("read \"10\" of key a");
    // The commit lies below a read that had ended before the call.
    run().read(5..6, 12, "b", "20").fails("real-time");
}

#[test]
fn unknown_outcomes_are_matched_with_their_commits() {
    // Both calls explain the first commit, but only the first call explains the second.
    let run = Run::new().call(10..20, change("a", Change::Add(1)), Reply::Unknown).call(
        10..20,
        change("a", Change::Max(11)),
        Reply::Unknown,
    );
    run.stored(10..11, &[("a", "11")]).stored(12..13, &[("a", "12")]).passes();
    // A call cannot explain a commit from before it began.
    let late = Run::new().read(5..6, 12, "a", "7").call(10..20, transfer(3), Reply::Unknown);
    late.stored(10..11, ONCE).fails("no call explains");
}
