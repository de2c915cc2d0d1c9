//! Read fences: commands that change a range are proposed so that no read can overtake them.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::RangeDescriptor;
use tokio::sync::oneshot;

use crate::error::RaftError;
use crate::format::command::{Body, Command, Evaluated};
use crate::machine::outcome::ProposalOutcome;
use crate::replica::Replica;
use crate::replica::read::WriteToken;

/// The pause between two attempts to settle a command with an unknown outcome.
const SETTLE_PAUSE: Duration = Duration::from_millis(50);

/// Blocks reads at this leader while a command that takes keys away is pending. Another range might already serve those
/// keys.
struct Fence(Arc<Replica>);

impl Fence {
    fn raise(replica: &Arc<Replica>) -> Self {
        replica.leadership.raise_fence();
        Self(replica.clone())
    }
}

impl Drop for Fence {
    fn drop(&mut self) {
        self.0.leadership.lower_fence();
    }
}

/// What is blocked while a command is pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blocked {
    /// Reads, because the command takes keys away.
    Reads,
    /// Conf changes.
    Members,
    /// Reads and conf changes.
    Both,
}

impl Replica {
    /// Raises the epoch version, so that no request that was checked against an older list of keyspaces takes effect.
    /// Returns the range as it was fenced. The cluster must be at `FeatureLevel::MIGRATION`.
    ///
    /// # Errors
    /// As [`Replica::propose`]. [`RaftError::Refused`] during a merge or a conf change.
    #[doc(hidden)]
    pub async fn fence_keyspaces(self: &Arc<Self>) -> Result<Arc<RangeDescriptor>, RaftError> {
        let token = self.token().await?;
        let range = self.descriptor();
        match self
            .propose_fenced(&token.at(range.epoch), Body::FenceKeyspaces, Blocked::Reads)
            .await?
        {
            ProposalOutcome::Applied(_) => Ok(range),
            outcome => Err(self.failure(outcome)),
        }
    }

    /// Proposes a command that changes the range. The block lasts until the outcome is known, even if the caller is
    /// cancelled.
    pub(crate) async fn propose_fenced(
        self: &Arc<Self>,
        token: &WriteToken,
        body: Body,
        blocked: Blocked,
    ) -> Result<ProposalOutcome, RaftError> {
        let command = Command { evaluated: token.evaluated(), body };
        self.propose_all_fenced(token.term(), vec![command], blocked).await.swap_remove(0)
    }

    /// Like [`Replica::propose_fenced`], for several commands of `term`. Returns the result of each.
    pub(crate) async fn propose_all_fenced(
        self: &Arc<Self>,
        term: u64,
        commands: Vec<Command>,
        blocked: Blocked,
    ) -> Vec<Result<ProposalOutcome, RaftError>> {
        // A merge source may first wait for a conf change, which takes no keys away, so it raises its fence later.
        let at_once = (blocked == Blocked::Reads).then(|| Fence::raise(self));
        let (tell, told) = oneshot::channel();
        let (replica, count) = (self.clone(), commands.len());
        self.context.runtime.spawn(Box::pin(async move {
            let _members = match blocked {
                Blocked::Reads => None,
                Blocked::Members | Blocked::Both => {
                    Some(replica.proposals.lock_conf_change().await)
                }
            };
            let fence = match blocked {
                Blocked::Both => Some(Fence::raise(&replica)),
                Blocked::Reads | Blocked::Members => at_once,
            };
            let outcomes = replica.propose_commands(commands).await;
            let open = outcomes.iter().any(|outcome| {
                matches!(
                    outcome,
                    Ok(ProposalOutcome::Lost(_)) | Err(RaftError::Undetermined { .. })
                )
            });
            // An error means that the caller was cancelled.
            let _ = tell.send(outcomes);
            if open {
                replica.settle(term).await;
            }
            drop(fence);
        }));
        let range = self.range_id();
        let undetermined = RaftError::Undetermined { range, why: "the node is stopping" };
        told.await.unwrap_or_else(|_| vec![Err(undetermined); count])
    }

    /// Waits until all earlier proposals of `term` are decided: a later proposal of that term is applied, or the term
    /// ends. If this replica leads again, it serves reads only after applying an entry that follows them all.
    async fn settle(self: &Arc<Self>, term: u64) {
        while self.still_leads(term, Duration::MAX) && !self.context.is_stopping() {
            let evaluated = Evaluated { term, epoch: self.descriptor().epoch };
            let command = Command { evaluated, body: Body::Barrier };
            if let Ok(ProposalOutcome::Applied(_)) = self.propose_command(command).await {
                return;
            }
            self.context.runtime.sleep(SETTLE_PAUSE).await;
        }
    }
}
