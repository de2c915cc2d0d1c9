//! What a node answers while the namespace has no leader: its status and serializable reads, from its own replica.
//!
//! Followers apply in batches, so they lag far more than etcd's members. The leader therefore answers whenever it can.

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_multiraft::Replica;
use cribwork_namespace::{Answer, Failure, FailureKind, Request, State, writes};
use cribwork_proto::etcd::cribwork::relay::HeadStatus;
use cribwork_rpc::admission::Permit;
use cribwork_types::{RuntimeExt, mutant};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use tonic::Status;

use super::{Client, split_status};
use crate::errors::{no_leader, status, undetermined};
use crate::route::Operation;

/// How long a leader may be missing before the node answers alone. An ordinary election takes less.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long a request waits on a node that is cut off. etcd's clients use all their endpoints in turn, so such a node
/// delays each of them again and again.
const CUT_OFF_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a waiting request checks for a leader.
const CHECK_PERIOD: Duration = Duration::from_millis(50);
/// How long a node without a replica of the head waits for the leader's status. etcdctl waits for 5 s.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Who answers the requests of a client. Only one that never writes may use this store's replica of the head.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Leader,
    /// As for a serializable read.
    LeaderOrReplica,
    Replica,
}

/// True if the request has the metadata of clientv3's `WithRequireLeader`.
pub(super) fn requires_leader<T>(request: &tonic::Request<T>) -> bool {
    request.metadata().get("hasleader").is_some_and(|it| it == "true")
}

fn is_unanswered(failure: &Failure) -> bool {
    matches!(failure.kind, FailureKind::NoLeader | FailureKind::Undetermined)
}

impl Client {
    pub(crate) fn reading_from(self, source: Source) -> Self {
        Self { source, ..self }
    }

    /// If the caller requires a leader, ends `responses` with an error once this node has not heard from one for some
    /// time. Every stream of a namespace's port goes through this.
    pub(crate) fn while_led<T: Send + 'static>(
        &self,
        responses: BoxStream<'static, Result<T, Status>>,
    ) -> BoxStream<'static, Result<T, Status>> {
        if !self.requires_leader {
            return responses;
        }
        // The node follows the leader only while it has subscribers.
        let subscription = self.subscribe();
        let mut is_leaderless = self.hub.is_leaderless.subscribe();
        let leader_is_lost = Box::pin(async move {
            let _subscription = subscription;
            // The subscription keeps the sender alive.
            let _ = is_leaderless.wait_for(|it| *it).await;
        });
        let ended = stream::unfold(Some((responses, leader_is_lost)), |open| async move {
            let (mut responses, mut leader_is_lost) = open?;
            tokio::select! {
                biased;
                response = responses.next() => Some((response?, Some((responses, leader_is_lost)))),
                () = &mut leader_is_lost => Some((Err(status(FailureKind::NoLeader.into())), None)),
            }
        });
        ended.boxed()
    }

    fn hears_majority(&self, head: &Replica) -> bool {
        let range = head.descriptor();
        let live = range.voters().filter(|it| self.parts().multi.store_is_live(it.store));
        2 * live.count() > range.voters().count()
    }

    /// True if this store hears neither a majority of the head's replicas nor another store that leads. Without a
    /// replica of the head, true if it hears none of its peers.
    pub(super) fn is_cut_off(&self) -> bool {
        let Some(head) = self.context().head(&self.name) else {
            let peers = self.parts().multi.peers();
            return !peers.is_empty() && peers.iter().all(|(_, incarnation)| incarnation.is_none());
        };
        let is_led = || {
            head.has_live_leader()
                && head.leader().leader.is_some_and(|it| it.store != self.parts().store)
        };
        !self.hears_majority(&head) && !is_led()
    }

    /// Waits for `answer`, but only for [`CUT_OFF_TIMEOUT`] if this store is cut off.
    pub(super) async fn unless_cut_off(
        &self,
        operation: &Operation,
        mut answer: Pin<&mut (impl Future<Output = Result<Answer, Failure>> + Send)>,
    ) -> Result<Answer, Failure> {
        let mut wait = CUT_OFF_TIMEOUT;
        loop {
            match self.parts().runtime.timeout(wait, &mut answer).await {
                Ok(answer) => return answer,
                Err(_) if self.is_cut_off() => break,
                Err(_) => wait = CHECK_PERIOD,
            }
        }
        self.parts().metrics.unavailable.inc();
        let why = "this node is cut off from the others";
        let may_have_written = writes(&operation.request) && !mutant!("etcd-cut-off-write-refused");
        Err(if may_have_written { undetermined(why) } else { no_leader(why) })
    }

    /// True if this store's replica lacks a leader or a majority throughout [`PATIENCE`]. Only the first requests of an
    /// outage wait for that long.
    pub(super) async fn stays_without_leader(&self) -> bool {
        let (runtime, has_lost) = (&self.parts().runtime, &self.hub.has_lost_leader);
        let deadline = runtime.now() + self.parts().multi.timeout_for(PATIENCE, 2);
        let is_served = || {
            let head = self.context().head(&self.name);
            head.is_none_or(|head| head.has_live_leader() && self.hears_majority(&head))
        };
        while !is_served() {
            if runtime.now() >= deadline || (has_lost.load(Ordering::Relaxed) && self.is_cut_off())
            {
                has_lost.store(true, Ordering::Relaxed);
                return true;
            }
            runtime.sleep(CHECK_PERIOD).await;
        }
        false
    }

    /// Has the leader answer a read, or else this store's replica.
    pub(super) async fn ask_leader_or_replica(
        &self,
        operation: &Operation,
        permit: &mut Permit,
    ) -> Result<Answer, Failure> {
        let leader_is_lost = async {
            while !self.stays_without_leader().await {
                self.parts().runtime.sleep(CHECK_PERIOD).await;
            }
        };
        tokio::select! {
            biased;
            answer = self.ask_leader(operation, permit) => {
                if !answer.as_ref().is_err_and(is_unanswered) {
                    return answer;
                }
            }
            () = leader_is_lost => {}
        }
        let answer = Box::pin(self.heads.serve_locally(operation)).await?;
        self.hub.observe(answer.revision, answer.term);
        Ok(answer)
    }

    /// As [`Client::status`] while there is a leader. Otherwise the store is 0, and the rest is what this node's replica
    /// has applied: nothing, if it has none.
    pub(crate) async fn member_status(&self) -> Result<(State, HeadStatus), Failure> {
        let (operation, parts) = (Operation::new(&self.name, Request::Status(true)), self.parts());
        let asked = Box::pin(self.ask_from(Source::LeaderOrReplica, &operation));
        let answer = if self.context().head(&self.name).is_some() {
            asked.await
        } else {
            let answer = parts.runtime.timeout(parts.multi.timeout_for(STATUS_TIMEOUT, 4), asked);
            answer.await.unwrap_or_else(|_| Err(FailureKind::NoLeader.into()))
        };
        match answer {
            Err(failure) if is_unanswered(&failure) => Ok(Default::default()),
            answer => split_status(answer?),
        }
    }
}
