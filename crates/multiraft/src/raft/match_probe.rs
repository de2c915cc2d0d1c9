//! A new leader finds out with one question that a member's log is nearly as long as its own (docs/decisions/0035).
//!
//! openraft searches for the end of what both share by bisection, from the middle of the log, and each probe carries
//! entries. Until that is over nothing is committed. So the member is first asked, by an append without entries, whether it
//! holds a *landmark* shortly before the end. If so it holds all before (log matching), and the probes below
//! the landmark are answered here.
//!
//! Invariant: such an answer commits nothing and proves no leadership. The landmark is applied already, and the answer
//! names the entry *before* the probe, which openraft does not take for a heartbeat.

use openraft::AsyncRuntime;
use openraft::raft::AppendEntriesRequest;

use super::network::Network;
use super::types;
use super::types::Types;

/// Entries between the landmark and the last applied one: a spare member may lack those of one beat.
const CHECKPOINT_DISTANCE: u64 = 32;

/// How far one leader is with one member.
#[derive(Clone, Copy, Debug)]
pub(super) enum MatchProbe {
    Untried,
    /// The member holds entry `checkpoint`, and openraft knows that it holds entry `known`.
    Open {
        checkpoint: u64,
        known: u64,
    },
    /// All requests go to the member.
    Closed,
}

impl MatchProbe {
    /// What follows a probe behind entry `prev`. One that is no further than the last is no step of a search: answered
    /// here, it would come again for ever.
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
    /// True if the member holds the entry before `probe`, the first request of a stream, which need not be sent then.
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

    /// The landmark's index, if it lies `beyond` that entry and the member says that it holds it.
    async fn matched_checkpoint(&self, vote: types::Vote, beyond: u64) -> Option<u64> {
        let context = self.replica.context();
        let index = self.replica.applied_index().saturating_sub(CHECKPOINT_DISTANCE);
        if index <= beyond || !context.liveness.is_live(self.store) {
            return None;
        }
        let log = self.replica.active()?.log.clone();
        let (checkpoint, _) = log.read(index, index + 1).ok()?.pop()?;
        // After the read: the log of a deposed leader holds what it must not vouch for.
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
        assert!(!is_open_after(&[990, 960]), "the member has the last word");
    }
}
