//! What the workers were told, and its checks against the stored versions.
//!
//! The checker of one-shot transactions judges conditions, values, atomicity and order. It sees each expiry as a
//! deletion, and each append as an addition and a put. Three more checkers judge the rest:
//!
//! - `deadlines`: each version has the right deadline, and each read is right at its timestamp. A read that a commit
//!   rests on is still right at that commit.
//! - `logs`: entries have no gaps and are in commit order, and callers learn their numbers.
//! - `waiters`: a wait that reports no change has missed none. [`waits`](super::waits) times the wake-ups.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use cribwork_checker::one_shot::{self, Call, Change, Reply};
use cribwork_checker::{Blob, Dump, History, Op, Operation, Outcome, Txn};
use cribwork_types::{KeyRange, Timestamp, log_key};

use super::keys::{self, HALVES, VALUES};
use super::requests::Drawn;
use super::stored::{Deadlines, Seen, Stored};
use crate::recorder::now;
use crate::traffic::Shared;
use crate::traffic::feed::Delivered;
use crate::traffic::one_shot::wire;
use crate::traffic::results::Results;
use crate::traffic::txn_mode::TxnMode;

/// A response that reports a commit.
#[derive(Debug)]
pub(super) struct Acknowledged {
    pub(super) commit_ts: u64,
    /// Of the appends. `None` if the response need not have them.
    pub(super) numbers: Option<Vec<u64>>,
    pub(super) is_repeat: bool,
}

/// A transaction, and the responses to all its sends.
#[derive(Debug)]
pub(super) struct Sent {
    /// The kind of call.
    pub(super) how: &'static str,
    pub(super) drawn: Drawn,
    /// The reads that must still be right at its commit.
    pub(super) held: Vec<Seen>,
    /// From its first send to its last response, nanoseconds.
    pub(super) during: RangeInclusive<u64>,
    pub(super) acknowledged: Vec<Acknowledged>,
    pub(super) has_conflict: bool,
    /// The other responses, and the errors.
    pub(super) replies: Vec<Reply>,
}

impl Sent {
    pub(super) fn begin(how: &'static str, drawn: Drawn) -> Self {
        Self {
            how,
            drawn,
            held: Vec::new(),
            during: now().as_nanos() as u64..=u64::MAX,
            acknowledged: Vec::new(),
            has_conflict: false,
            replies: Vec::new(),
        }
    }

    fn unmet(&self) -> Option<&Reply> {
        self.replies.iter().find(|it| matches!(it, Reply::Unmet { .. } | Reply::Inapplicable))
    }

    pub(super) fn is_decided(&self) -> bool {
        !self.acknowledged.is_empty() || self.has_conflict || self.unmet().is_some()
    }

    pub(super) fn has_ended_once(&self) -> bool {
        self.is_decided() || !self.replies.is_empty()
    }

    /// Records it. Returns true if it has an outcome.
    pub(super) fn end(mut self, shared: &Shared) -> bool {
        self.during = *self.during.start()..=now().as_nanos() as u64;
        shared.recorder.note(&format!("{} {:?} {:?}", self.how, self.during, self.reply()));
        let is_decided = self.is_decided();
        shared.applications.lock().add(self);
        is_decided
    }

    /// What all responses together say.
    fn reply(&self) -> Reply {
        let is_lost = self.replies.contains(&Reply::Unknown);
        match (self.acknowledged.first(), self.unmet()) {
            (Some(it), _) => Reply::Applied { commit_ts: it.commit_ts, states: None },
            _ if self.has_conflict => Reply::Failed,
            // Only a receipt makes a failed condition final.
            (None, Some(unmet)) if !is_lost || self.drawn.receipt.is_some() => unmet.clone(),
            _ if is_lost => Reply::Unknown,
            _ => Reply::Failed,
        }
    }

    fn has_contrary_outcomes(&self) -> bool {
        let Some(first) = self.acknowledged.first() else { return false };
        self.has_conflict
            || (self.drawn.receipt.is_some() && self.unmet().is_some())
            || self.acknowledged.iter().any(|it| it.commit_ts != first.commit_ts)
    }
}

/// The calls of all workers, and their counts.
#[derive(Default)]
pub(crate) struct Record {
    sent: Vec<Sent>,
    /// Each read is right at one of its timestamps.
    reads: Vec<(Seen, RangeInclusive<u64>)>,
    /// A wait has reported that the span has not changed at these timestamps.
    unchanged: Vec<(KeyRange, RangeInclusive<u64>)>,
    /// The deadlines that readers have seen, with their keys.
    deadlines: BTreeSet<(Timestamp, Bytes)>,
    /// The highest acknowledged number of each log.
    newest: BTreeMap<Bytes, u64>,
    pub(crate) results: Results,
}

impl Record {
    pub(in crate::traffic) fn count(&mut self, event: &'static str) {
        self.results.count(event, 1);
    }

    fn add(&mut self, sent: Sent) {
        let logs = sent.drawn.writes.iter().filter(|it| it.is_append);
        let numbers = sent.acknowledged.iter().filter_map(|it| it.numbers.as_ref()).flatten();
        for (write, number) in logs.zip(numbers) {
            let newest = self.newest.entry(write.key.clone()).or_default();
            *newest = *number.max(newest);
        }
        self.count(match sent.reply() {
            Reply::Applied { .. } => "application-commits",
            Reply::Unknown => "application-unknown",
            _ => "application-failures",
        });
        self.sent.push(sent);
    }

    pub(in crate::traffic) fn saw(&mut self, seen: Seen, during: RangeInclusive<u64>) {
        for row in &seen.rows {
            let deadline = row.deadline_ms.filter(|it| *it != 0).map(|it| Timestamp::new(it, 0));
            self.deadlines.extend(deadline.map(|it| (it, row.key.clone())));
        }
        self.reads.push((seen, during));
    }

    pub(super) fn add_unchanged(&mut self, spans: &[KeyRange], from: u64, to: u64) {
        if to < from {
            let what = format!("a wait from {from} returned the older timestamp {to}");
            self.results.violation("waiters", what);
        }
        self.unchanged.extend(spans.iter().map(|span| (span.clone(), from + 1..=to)));
    }

    pub(super) fn newest_entry(&self, log: &Bytes) -> u64 {
        self.newest.get(log).copied().unwrap_or(0)
    }

    /// The latest of the seen deadlines below `now`.
    pub(super) fn take_passed_deadline(&mut self, now: Timestamp) -> Option<(Bytes, Timestamp)> {
        let latest = self.deadlines.range(..(now, Bytes::new())).next_back()?.clone();
        self.deadlines.take(&latest).map(|(deadline, key)| (key, deadline))
    }

    /// Every key that may have been locked.
    pub(super) fn keys(&self) -> BTreeSet<Bytes> {
        let values = (0..HALVES).flat_map(|half| (0..VALUES).map(move |it| keys::value(half, it)));
        let mut all: BTreeSet<Bytes> = values.collect();
        let mut appends: BTreeMap<&Bytes, u64> = BTreeMap::new();
        for Sent { drawn, .. } in &self.sent {
            all.extend(drawn.receipt.as_ref().map(wire::bytes));
            for write in &drawn.writes {
                if write.is_append {
                    let count = appends.entry(&write.key).or_default();
                    *count += 1;
                    all.extend([log_key::entry(&write.key, *count), log_key::counter(&write.key)]);
                } else {
                    all.insert(write.key.clone());
                }
            }
        }
        all
    }

    /// Checks everything against all versions that were ever committed.
    pub(crate) fn check(&mut self, dump: &Dump, deadlines: &Deadlines, feed: &mut Delivered) {
        let mut stored = Stored::new(&keys::span(), dump, deadlines);
        for (key, versions) in stored.within(&keys::span()) {
            feed.compare_versions(key, versions.iter().map(|it| (&it.version, it.deadline_ms())));
        }
        self.results.count("expired-deletions", stored.remove_sweeps());
        let numbers = self.check_logs(&stored);
        self.check_commits(&stored, &numbers);
        self.check_reads(&stored);
        self.check_waits(&stored);
    }

    /// Returns the number of each entry, by its value.
    fn check_logs(&mut self, stored: &Stored) -> BTreeMap<Blob, u64> {
        let mut numbers = BTreeMap::new();
        for log in (0..HALVES).map(keys::log) {
            let entries = stored.entries(&log).unwrap_or_else(|what| {
                self.results.violation("logs", format!("{what}: in {log:?}"));
                Vec::new()
            });
            self.results.count("logs", entries.len());
            for (number, value) in (1..).zip(entries) {
                if let Some(other) = numbers.insert(value.clone(), number) {
                    let what =
                        format!("appended twice: {value} is {other} and {number} of {log:?}");
                    self.results.violation("logs", what);
                }
            }
        }
        for sent in &self.sent {
            let entries = sent.drawn.writes.iter().filter_map(|it| it.entry());
            let own: Vec<u64> = entries.map(|it| numbers.get(it).copied().unwrap_or(0)).collect();
            for Acknowledged { numbers, is_repeat, .. } in &sent.acknowledged {
                let Some(told) = numbers else { continue };
                self.results.count("log-repeats", usize::from(*is_repeat && !told.is_empty()));
                if *told != own {
                    let what = format!("wrong numbers: the entries are {own:?} for {sent:?}");
                    self.results.violation("logs", what);
                }
            }
        }
        numbers
    }

    fn check_commits(&mut self, stored: &Stored, numbers: &BTreeMap<Blob, u64>) {
        // The process of a call is its index, by which its commit is found again.
        let calls = (0..).zip(&self.sent).map(|(process, sent)| Call {
            process,
            invoke: *sent.during.start(),
            complete: *sent.during.end(),
            request: sent.drawn.for_checker(numbers),
            reply: sent.reply(),
        });
        let (dump, expiries) = stored.with_expiries();
        self.results.count("expiries", expiries as usize);
        let (verdict, committed) =
            one_shot::check(&Vec::from_iter(calls), &history_of(expiries), &dump);
        for violation in verdict.violations {
            let sent: Vec<&Sent> = violation.ops.iter().map(|at| &self.sent[*at]).collect();
            self.results.violation(verdict.checker, format!("{}: {sent:?}", violation.what));
        }
        for sent in self.sent.iter().filter(|it| it.has_contrary_outcomes()) {
            self.results.violation(verdict.checker, format!("wrong repeat: {sent:?}"));
        }
        for Operation { process, op, .. } in committed {
            let Op::Txn(Txn { start_ts, commit_ts: Some(commit_ts), .. }) = op else { continue };
            let sent = &self.sent[process as usize];
            let stale = |seen| stored.difference(seen, commit_ts, Some(start_ts));
            let stale = sent.held.iter().find_map(stale).map(|it| format!("stale read: {it}"));
            if let Some(what) = stale.or_else(|| wrong_deadline(sent, start_ts, stored, numbers)) {
                self.results.violation("deadlines", format!("{what}: {sent:?}"));
            }
        }
    }

    fn check_reads(&mut self, stored: &Stored) {
        self.results.count("deadlines", self.reads.len());
        for (seen, during) in &self.reads {
            let Some(what) = stored.difference(seen, *during.start(), None) else { continue };
            let later = stored.changes(&seen.span, during);
            if later.into_iter().all(|(_, ts)| stored.difference(seen, ts, None).is_some()) {
                self.results.violation("deadlines", format!("wrong read at {during:?}: {what}"));
            }
        }
    }

    fn check_waits(&mut self, stored: &Stored) {
        self.results.count("waiters", self.unchanged.len());
        for (span, during) in &self.unchanged {
            if let Some((key, ts)) = stored.changes(span, during).first() {
                let around = stored.around(key, *ts);
                let what = format!("missed change: a wait found none in {during:?}; {around}");
                self.results.violation("waiters", what);
            }
        }
    }
}

/// A history that explains the deletions of [`Stored::with_expiries`]. No client has seen their outcomes.
fn history_of(expiries: u64) -> History {
    let mut history = History::default();
    for start_ts in 1..=expiries {
        let operation = Operation {
            process: start_ts,
            invoke: 0,
            complete: None,
            outcome: Outcome::Unknown,
            is_final: false,
            op: TxnMode::default().record(Timestamp(start_ts), None, Vec::new()),
        };
        history.push(operation).expect("an empty transaction is valid");
    }
    history
}

/// Describes a version of the transaction `start_ts` whose deadline is not the one that its changes give it.
fn wrong_deadline(
    sent: &Sent,
    start_ts: u64,
    stored: &Stored,
    numbers: &BTreeMap<Blob, u64>,
) -> Option<String> {
    let placed = sent.drawn.placed(numbers);
    placed.iter().find_map(|(key, _)| {
        let own = stored.versions(key).iter().find(|it| it.version.start_ts == start_ts)?;
        let commit_ts = own.version.commit_ts;
        // The outer `None` stands for an absent key.
        let mut due = stored.visible(key, commit_ts, Some(start_ts)).map(|it| it.deadline);
        for (_, write) in placed.iter().filter(|(other, _)| other == key) {
            let at = |ttl_ms| Timestamp::new(Timestamp(commit_ts).physical_ms() + ttl_ms, 0).get();
            let new = Some(write.ttl_ms.map(at));
            due = match write.change {
                Change::Put(_) => new,
                Change::Delete => None,
                Change::Add(_) | Change::Min(_) | Change::Max(_) => due.or(new),
            };
        }
        let due = due.flatten();
        let describe = || format!("wrong deadline: not {due:?}; {}", stored.around(key, commit_ts));
        (own.deadline != due).then(describe)
    })
}
