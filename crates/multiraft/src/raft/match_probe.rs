//! The match-index probe: a new leader learns with one request that a follower's log is nearly as long as its own
//! (docs/decisions/0035).
//!
//! openraft finds the match index by bisection from the middle of the log, and each probe carries entries. Nothing is
//! committed until that ends. So the leader first sends an empty append to ask whether the follower has a *checkpoint*
//! entry near the end. If so, it has all earlier entries (log matching), and this module answers the probes below the
//! checkpoint locally.
//!
//! Invariant: a local answer commits nothing and proves no leadership. The checkpoint is already applied, and the
//! answer names the entry *before* the probe, which openraft does not count as a heartbeat.

use openraft::AsyncRuntime;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};

use super::network::Network;
use super::types;
use super::types::Types;
use crate::context::pending_rpcs::CALL_TIMEOUT;

/// The distance from the checkpoint to the applied index. A deferred follower may lack the entries of one flush.
const CHECKPOINT_DISTANCE: u64 = 32;

/// The state of the probe for one follower.
#[derive(Clone, Copy, Debug)]
pub(super) enum MatchProbe {
    Untried,
    /// The follower has entry `checkpoint`, and openraft knows that it has entry `known`.
    Open {
        checkpoint: u64,
        known: u64,
    },
    /// All requests go to the member.
    Closed,
}

impl MatchProbe {
    /// The state after a probe that follows entry `prev`. A probe that does not advance is not a search step, and would
    /// repeat forever if it were answered locally.
    fn after(self, prev: u64) -> Self {
        match self {
            Self::Open { checkpoint, known } if known < prev && prev <= checkpoint => {
                Self::Open { checkpoint, known: prev }
            }
            _ => Self::Closed,
        }
    }
}

impl<A: AsyncRuntime> Network<A> {
    /// True if the follower has the entry before `probe`, the first request of a stream, so that it need not be sent.
    pub(super) async fn skips(&self, probe: &AppendEntriesRequest<Types<A>>) -> bool {
        let (Some(prev), Some(last)) = (probe.prev_log_id, probe.entries.last()) else {
            return false;
        };
        let before = std::mem::replace(&mut *self.match_probe.lock(), MatchProbe::Closed);
        let now = match before {
            MatchProbe::Untried => {
                match self.matched_checkpoint(probe.vote, last.log_id.index).await {
                    Some(checkpoint) => MatchProbe::Open { checkpoint, known: prev.index },
                    None => MatchProbe::Closed,
                }
            }
            _ => before.after(prev.index),
        };
        *self.match_probe.lock() = now;
        matches!(now, MatchProbe::Open { .. })
    }

    /// Asks the follower, with empty appends, whether it can use the entries of `probe`. Returns its response if it
    /// would reject them, or has them all.
    pub(super) async fn answer_without_entries(
        &self,
        probe: &AppendEntriesRequest<Types<A>>,
    ) -> Result<Option<StreamAppendResult<Types<A>>>, RPCError<Types<A>>> {
        let ask = |prev_log_id| {
            let (vote, leader_commit) = (probe.vote, probe.leader_commit);
            let question =
                AppendEntriesRequest { vote, prev_log_id, entries: vec![], leader_commit };
            self.single_append(question, CALL_TIMEOUT)
        };
        let last = probe.entries.last().map(|entry| entry.log_id);
        let (start, end) = futures::join!(ask(probe.prev_log_id), ask(last));
        Ok(match (start?, end?) {
            (Err(rejected), _) => Some(Err(rejected)),
            (_, Ok(matched)) if matched == last => Some(Ok(matched)),
            _ => None,
        })
    }

    /// The checkpoint's index, if it is after `beyond` and the follower confirms that it has the entry.
    async fn matched_checkpoint(&self, vote: types::Vote, beyond: u64) -> Option<u64> {
        let context = self.replica.context();
        let index = self.replica.applied_index().saturating_sub(CHECKPOINT_DISTANCE);
        if index <= beyond || !context.liveness.is_live(self.store) {
            return None;
        }
        let log = self.replica.active()?.log.clone();
        let (checkpoint, _) = log.read(index, index + 1).ok()?.pop()?;
        // Check after the read: a deposed leader's log may hold entries from another leader.
        if log.vote().map(types::vote) != Some(vote) {
            return None;
        }
        let prev_log_id = Some(types::log_id(checkpoint));
        let question =
            AppendEntriesRequest { vote, prev_log_id, entries: vec![], leader_commit: None };
        let answer = self.single_append(question, context.options.heartbeat_timeout()).await;
        matches!(answer, Ok(Ok(held)) if held == prev_log_id).then_some(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_probes_towards_the_checkpoint_are_answered() {
        let is_open_after = |probes: &[u64]| {
            let open = MatchProbe::Open { checkpoint: 968, known: 500 };
            matches!(probes.iter().copied().fold(open, MatchProbe::after), MatchProbe::Open { .. })
        };
        assert!(is_open_after(&[750, 875, 968]));
        assert!(!is_open_after(&[750, 969]), "nothing is known beyond it");
        assert!(!is_open_after(&[750, 750]), "no step");
        assert!(!is_open_after(&[990, 960]), "once closed, the follower answers");
    }
}
