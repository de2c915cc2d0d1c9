//! Compares timestamps with real time.
//!
//! A commit above a timestamp that the oracle issues later is hidden from the reader that gets that timestamp.

use super::{Call, Reply};
use crate::checkers::realtime::{Observation, for_each_preceded};
use crate::{History, Op, Verdict};

/// The lowest and the highest timestamp of each acknowledged operation. Indexes from the number of calls on refer to the
/// history.
pub(super) struct Timeline<'a> {
    calls: &'a [Call],
    history: &'a History,
    observations: Vec<Observation>,
}

impl<'a> Timeline<'a> {
    pub(super) fn new(calls: &'a [Call], history: &'a History) -> Self {
        let mut timeline = Self { calls, history, observations: Vec::new() };
        for (index, call) in calls.iter().enumerate() {
            if let Reply::Applied { commit_ts, .. } = call.reply {
                timeline.add_call(index, commit_ts, commit_ts);
            }
        }
        for (index, operation) in history.iter().filter(|(_, operation)| operation.is_ok()) {
            let (low, high) = match &operation.op {
                Op::Txn(txn) => (txn.start_ts, txn.commit_ts.unwrap_or(txn.start_ts)),
                Op::Timestamps { first, count } => (*first, first + (count - 1)),
                _ => continue,
            };
            let (index, invoke) = (calls.len() + index, operation.invoke);
            let complete = operation.complete.unwrap_or(u64::MAX);
            timeline.observations.push(Observation { index, invoke, complete, low, high });
        }
        timeline
    }

    fn add_call(&mut self, index: usize, low: u64, high: u64) {
        let Call { invoke, complete, .. } = self.calls[index];
        self.observations.push(Observation { index, invoke, complete, low, high });
    }

    /// Adds a failure that has seen a version at `commit_ts` or above. Later operations must see that version too.
    pub(super) fn add_failure(&mut self, index: usize, commit_ts: u64) {
        self.add_call(index, u64::MAX, commit_ts);
    }

    /// The highest timestamp that any operation had before the time `invoke`.
    pub(super) fn floor(&self, invoke: u64) -> u64 {
        let earlier = self.observations.iter().filter(|it| it.complete < invoke);
        earlier.map(|it| it.high).max().unwrap_or(0)
    }

    pub(super) fn check(&self, verdict: &mut Verdict) {
        for_each_preceded(&self.observations, false, |earlier, later| {
            if later.low < earlier.high {
                let (first, second) = (self.describe(earlier.index), self.describe(later.index));
                let what = format!(
                    "not in real-time order: {} follows {}: {second} began after {first} had ended",
                    later.low, earlier.high
                );
                let both = [earlier.index, later.index].into_iter();
                verdict.violation(what, Vec::from_iter(both.filter(|it| *it < self.calls.len())));
            }
        });
    }

    fn describe(&self, index: usize) -> String {
        match index.checked_sub(self.calls.len()) {
            None => format!("{:?}", self.calls[index]),
            Some(index) => format!("{:?}", self.history.operations()[index]),
        }
    }
}
