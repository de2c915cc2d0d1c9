//! [`Recipient`]: what the sender of a snapshot knows about its receiver, and how long it waits for it.

use std::time::Duration;

use bytes::Bytes;
use cribwork_types::{ReplicaId, RuntimeExt, StoreId, mutant};
use tokio::sync::oneshot::error::RecvError;

use crate::replica::Replica;

/// The pause between two checks of the receiver while the sender waits.
const CHECK_PAUSE: Duration = Duration::from_millis(250);
/// The sender gives up after this many failed checks in a row. A few late heartbeats must not cost a whole transfer.
const FAILED_CHECKS_MAX: u32 = 20;
/// The pause between two checks of a receiver that is not ready, unless a store returns.
const ABSENCE_PAUSE: Duration = Duration::from_secs(3);

/// The member that gets a snapshot.
#[derive(Clone, Copy)]
pub(super) struct Recipient<'a> {
    /// The sending replica.
    pub(super) leader: &'a Replica,
    pub(super) id: ReplicaId,
    pub(super) store: StoreId,
}

/// What must hold of the receiver's store for a sender to keep waiting.
#[derive(Clone, Copy)]
pub(super) enum While {
    /// Its heartbeats arrive.
    Heard,
    /// See [`Recipient::is_ready`].
    Ready,
}

impl Recipient<'_> {
    fn is_heard(self) -> bool {
        self.leader.context().liveness.is_heard(self.store)
    }

    /// True if the member's store is up, and would be sent entries.
    pub(super) fn is_ready(self) -> bool {
        self.is_heard() && !self.leader.withholds_entries(self.store)
            || mutant!("snapshot-to-dead-store")
    }

    pub(super) async fn until_ready(self) {
        let context = self.leader.context();
        loop {
            let changed = context.liveness.changed();
            if self.is_ready() || context.is_stopping() {
                return;
            }
            let _ = context.runtime.timeout(ABSENCE_PAUSE, changed).await;
        }
    }

    /// True if the member votes, and too few other voters are live and have their data.
    fn is_needed(self) -> bool {
        let (liveness, members) =
            (&self.leader.context().liveness, self.leader.applied_record().members);
        let helps = |voter: ReplicaId| {
            voter != self.id
                && members.stores.get(&voter).is_some_and(|store| liveness.is_live(*store))
                && self.leader.snapshot_progress(|member| member.id == voter).is_none()
        };
        members.voter_sets.iter().any(|voters| {
            let others = voters.iter().filter(|voter| helps(**voter)).count();
            voters.contains(&self.id) && others <= voters.len() / 2
        })
    }

    /// Completes once the range has no quorum without this member.
    pub(super) async fn until_needed(self) {
        while !self.is_needed() {
            self.leader.context().runtime.sleep(CHECK_PAUSE).await;
        }
    }

    /// Waits for `future`. Returns `None` if `condition` has not held for several seconds.
    pub(super) async fn watch<T>(
        self,
        condition: While,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let lost = async {
            let (context, mut failed) = (self.leader.context(), 0);
            while failed < FAILED_CHECKS_MAX && !context.is_stopping() {
                context.runtime.sleep(CHECK_PAUSE).await;
                let holds = match condition {
                    While::Heard => self.is_heard(),
                    While::Ready => self.is_ready(),
                };
                failed = if holds { 0 } else { failed + 1 };
            }
        };
        tokio::select! {
            biased;
            output = future => Some(output),
            () = lost => None,
        }
    }

    /// Waits for the `answer` to a request that is queued, until `limit` after it has been sent. Returns `None` if
    /// there is none, or if it is a refusal.
    pub(super) async fn response(
        self,
        condition: While,
        limit: Duration,
        answer: impl Future<Output = Result<Bytes, RecvError>>,
    ) -> Option<Bytes> {
        let context = self.leader.context();
        let late = async {
            let queued = context.send_progress(self.store).unwrap_or_default();
            while context.send_progress(self.store).is_some_and(|now| !now.has_sent(&queued)) {
                context.runtime.sleep(CHECK_PAUSE).await;
            }
            context.runtime.sleep(context.timeout_for(limit, 1)).await;
        };
        tokio::select! {
            biased;
            answer = self.watch(condition, answer) => answer?.ok().filter(|it| !it.is_empty()),
            () = late => None,
        }
    }
}
