//! Pending proposals: entries whose outcome is not known yet.
//!
//! openraft may lose the response to a proposal that has entered the log, when the leader is deposed or its instance is
//! rebuilt. The caller still learns the outcome, because every entry names its proposal and this replica keeps applying
//! the log. If an entry of a later term is applied first, the proposal will never be applied.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::machine::outcome::ProposalOutcome;

/// The advances of the commit index whose times are kept.
const COMMIT_TIMES_MAX: usize = 32;

pub(crate) type OutcomeSender = oneshot::Sender<ProposalOutcome>;

struct Waiting {
    term: u64,
    callers: Vec<OutcomeSender>,
}

/// Proposals of this replica that entered the log (or may have) and are not yet decided.
#[derive(Default)]
pub(crate) struct PendingProposals {
    waiting: Mutex<HashMap<u64, Waiting>>,
    /// The last commit indexes and when each was reached, oldest first. Traces tell replication from apply by them.
    commit_times: Mutex<VecDeque<(u64, Duration)>>,
}

impl PendingProposals {
    /// Registers proposal `number`, made in `term`, with one caller for each of its commands.
    pub(crate) fn register(&self, number: u64, term: u64, callers: Vec<OutcomeSender>) {
        self.waiting.lock().insert(number, Waiting { term, callers });
    }

    /// True if no proposal is pending.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.lock().is_empty()
    }

    /// Notes that the commit index has reached `index`. It reads the clock only if a proposal is pending.
    pub(crate) fn note_committed(&self, index: u64, now: impl FnOnce() -> Duration) {
        if self.is_empty() {
            return;
        }
        let mut times = self.commit_times.lock();
        if times.len() == COMMIT_TIMES_MAX {
            times.pop_front();
        }
        times.push_back((index, now()));
    }

    /// The earliest time still known at which the entry at `index` was committed.
    pub(crate) fn committed_at(&self, index: u64) -> Option<Duration> {
        self.commit_times.lock().iter().find(|(reached, _)| *reached >= index).map(|(_, at)| *at)
    }

    /// Frees the commit times, which a quiesced replica does not need.
    pub(crate) fn clear_commit_times(&self) {
        *self.commit_times.lock() = VecDeque::new();
    }

    /// Reports the outcomes of proposal `number`, in the order of its commands.
    pub(crate) fn decide(&self, number: u64, outcomes: Vec<ProposalOutcome>) {
        let Some(waiting) = self.waiting.lock().remove(&number) else {
            return;
        };
        for (caller, outcome) in waiting.callers.into_iter().zip(outcomes) {
            let _ = caller.send(outcome);
        }
    }

    /// Reports one outcome for all commands of proposal `number`.
    pub(crate) fn decide_all(&self, number: u64, outcome: ProposalOutcome) {
        let Some(waiting) = self.waiting.lock().remove(&number) else {
            return;
        };
        for caller in waiting.callers {
            let _ = caller.send(outcome.clone());
        }
    }

    /// Reports one outcome for all pending proposals.
    pub(crate) fn decide_rest(&self, outcome: &ProposalOutcome) {
        let rest = std::mem::take(&mut *self.waiting.lock());
        for caller in rest.into_values().flat_map(|waiting| waiting.callers) {
            let _ = caller.send(outcome.clone());
        }
    }

    /// Handles an applied entry of `term`. Pending proposals of earlier terms are not in the log before it, and cannot
    /// follow it.
    pub(crate) fn supersede(&self, term: u64) {
        self.drop_before(term, ProposalOutcome::Superseded);
    }

    /// Handles a snapshot that ends in `term`. It may or may not contain the proposals made up to that term.
    pub(crate) fn lose(&self, term: u64, why: &'static str) {
        self.drop_before(term.saturating_add(1), ProposalOutcome::Lost(why));
    }

    fn drop_before(&self, term: u64, outcome: ProposalOutcome) {
        let mut waiting = self.waiting.lock();
        if waiting.values().all(|entry| entry.term >= term) {
            return;
        }
        let old: Vec<u64> =
            waiting.iter().filter(|(_, entry)| entry.term < term).map(|(id, _)| *id).collect();
        for id in old {
            for caller in waiting.remove(&id).map(|entry| entry.callers).unwrap_or_default() {
                let _ = caller.send(outcome.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::outcome::Applied;

    fn caller(
        table: &PendingProposals,
        number: u64,
        term: u64,
    ) -> oneshot::Receiver<ProposalOutcome> {
        let (sender, receiver) = oneshot::channel();
        table.register(number, term, vec![sender]);
        receiver
    }

    #[test]
    fn a_later_term_settles_only_earlier_proposals() {
        let table = PendingProposals::default();
        let mut old = caller(&table, 1, 3);
        let mut new = caller(&table, 2, 4);
        table.supersede(4);
        assert!(matches!(old.try_recv(), Ok(ProposalOutcome::Superseded)));
        assert!(new.try_recv().is_err());
        table.decide(2, vec![ProposalOutcome::Applied(Applied { index: 9 })]);
        assert!(matches!(new.try_recv(), Ok(ProposalOutcome::Applied(Applied { index: 9 }))));
    }

    #[test]
    fn recent_commit_times_are_kept_while_proposals_are_pending() {
        let table = PendingProposals::default();
        table.note_committed(1, || unreachable!("no proposal is pending"));
        let _caller = caller(&table, 1, 1);
        for second in 1..=40 {
            table.note_committed(10 * second, || Duration::from_secs(second));
        }
        let second_of = |index: u64| table.committed_at(index).map(|at| at.as_secs());
        assert_eq!([1, 390, 391, 401].map(second_of), [Some(9), Some(39), Some(40), None]);
    }

    #[test]
    fn a_snapshot_leaves_the_outcome_unknown() {
        let table = PendingProposals::default();
        let callers = [3, 5].map(|term| caller(&table, term, term));
        table.lose(5, "snapshot");
        // Otherwise the next entry would be taken as proof that they had no effect.
        table.supersede(6);
        for mut caller in callers {
            assert!(matches!(caller.try_recv(), Ok(ProposalOutcome::Lost("snapshot"))));
        }
    }
}
