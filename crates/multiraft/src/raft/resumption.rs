//! A leader that wakes knows that all members have its log, because it quiesced only then (docs/decisions/0080).
//!
//! A new openraft instance does not know that. It would search for each member's match index, or send a snapshot if the
//! log is compacted to its end, and refuse writes until a quorum has responded. So this module repeats to it the
//! acknowledgements that the last instance received. The first message on the network then carries the new entry.
//!
//! Invariants:
//! * A repeated acknowledgement names only the last entry before quiescence, which is committed, and comes only from a
//!   member that has sent it.
//! * It never reaches the [quorum tracker](crate::lease::quorum), so it earns no lease and confirms no read.

use std::io;

use cribwork_types::{ReplicaId, RuntimeExt, mutant};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftMetrics;
use openraft::raft::AppendEntriesRequest;
use openraft::{AsyncRuntime, Raft};

use super::state_machine::StateMachine;
use super::types;
use super::types::{RaftLogId, Types, Vote};
use crate::format::log_id::LogId;
use crate::log::RangeLog;
use crate::replica::Replica;

/// The end of a waking leader's log. That entry is of the leader's term, and every member has acknowledged it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Resumption {
    last: LogId,
}

impl Resumption {
    /// Returns `None` unless `replica` has quiesced as leader with this `log`.
    pub(super) fn of(replica: &Replica, log: &RangeLog) -> Option<Self> {
        let last = replica.lifecycle().replicated()?;
        let is_unchanged = log.bounds().1 == Some(last) && log.vote()?.term == last.term;
        is_unchanged.then_some(Self { last })
    }

    pub(super) fn last_index(self) -> u64 {
        self.last.index
    }

    /// This, unless `member` may have joined since.
    pub(super) fn for_member(self, replica: &Replica, member: ReplicaId) -> Option<Self> {
        // The apply task publishes the record first, so it is read last.
        let is_member = replica.descriptor().replica(member).is_some();
        let is_old = is_member && replica.applied().record().members_at <= Some(self.last);
        (is_old || mutant!("resumed-learner-assumed")).then_some(self)
    }

    /// The entry up to which openraft may take the log for purged. No member needs those entries, and without them
    /// openraft reads one entry at its start, and needs one probe.
    pub(super) fn hidden_prefix(self, log: &RangeLog) -> io::Result<Option<LogId>> {
        let first = log.bounds().0.map_or(0, |purged| purged.index + 1);
        if self.last.index <= first {
            return Ok(None);
        }
        Ok(log.read(self.last.index - 1, self.last.index)?.pop().map(|(position, _)| position))
    }

    /// True if the member has acknowledged the log up to exactly `end` to the leader with this `vote`.
    pub(super) fn ends_at(self, vote: &Vote, end: Option<RaftLogId>) -> bool {
        vote.leader_id.term == self.last.term && end == Some(types::log_id(self.last))
    }

    /// The entry that the member has acknowledged already, if `request` ends there.
    pub(super) fn acknowledges<A: AsyncRuntime>(
        self,
        request: &AppendEntriesRequest<Types<A>>,
    ) -> Option<RaftLogId> {
        let end = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        end.filter(|_| self.ends_at(&request.vote, end) || mutant!("resumed-entry-assumed"))
    }

    /// Waits until openraft has the acknowledgements, and so accepts a write. That takes a few turns of its tasks.
    pub(super) async fn finish<A: AsyncRuntime>(
        self,
        replica: &Replica,
        raft: &Raft<Types<A>, StateMachine<A>>,
    ) {
        let last = Some(types::log_id(self.last));
        let knows_all = move |metrics: &RaftMetrics<Types<A>>| {
            metrics
                .replication
                .as_ref()
                .is_some_and(|it| it.values().all(|matched| *matched >= last))
        };
        let (context, mut metrics) = (replica.context(), raft.metrics());
        // If openraft fails or lags, the first write finds that out.
        let limit = context.options.heartbeat_timeout();
        let _ = context.runtime.timeout(limit, metrics.wait_until(knows_all)).await;
    }
}
