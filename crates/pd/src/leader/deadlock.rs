//! The deadlock detector. Every lock wait in the cluster is reported to the placement leader.
//!
//! The call that reports a wait stays open for as long as the wait lasts. It gets a response if the waiter is chosen as
//! the victim of a cycle, closed by this wait or a later one. If the wait ends normally, or its node dies, the call is
//! dropped and the leader removes the wait.
//!
//! The wait-for graph is in memory only, so a new leader does not know earlier waits. Waits are short, and a
//! transaction that is still blocked starts a new one.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_placement::{DeadlockVictim, Wait, WaitGraph, WaitId};
use cribwork_proto::cribwork::admin::{BeginWaitRequest, BeginWaitResponse, LockWait};
use cribwork_rpc::ServerError;
use cribwork_types::{RuntimeExt, Timestamp};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::PlacementDriver;
use super::forward::forwarded;

/// Maximum duration of a tracked wait.
const LIMIT_MAX: Duration = Duration::from_secs(10);
/// Maximum number of open calls; further ones queue. They share their connection with other calls to the leader, and it
/// allows twice as many.
pub(super) const CALLS_MAX: usize = 512;

fn to_wire(wait: Wait) -> LockWait {
    LockWait { waiter: wait.waiter.get(), holder: wait.holder.get(), key: wait.key }
}

fn from_wire(wait: LockWait) -> Wait {
    Wait { waiter: Timestamp(wait.waiter), holder: Timestamp(wait.holder), key: wait.key }
}

/// The current lock waits, each with a channel that notifies it if it is chosen as a deadlock victim.
#[derive(Debug, Default)]
pub struct DeadlockDetector(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    graph: WaitGraph,
    open: BTreeMap<WaitId, oneshot::Sender<Vec<Wait>>>,
}

/// Keeps a wait in the graph until dropped.
struct WaitGuard<'w> {
    waits: &'w DeadlockDetector,
    id: WaitId,
}

impl DeadlockDetector {
    /// Tracks `wait` until the future is dropped. If the waiter is chosen as a deadlock victim, returns the other waits
    /// of the cycle. Returns an empty list if the graph is full.
    pub async fn wait(&self, wait: Wait) -> Vec<Wait> {
        let (sender, receiver) = oneshot::channel();
        let Some(_open) = self.open(wait, sender) else { return Vec::new() };
        receiver.await.unwrap_or_default()
    }

    fn open(&self, wait: Wait, sender: oneshot::Sender<Vec<Wait>>) -> Option<WaitGuard<'_>> {
        let Table { graph, open } = &mut *self.0.lock();
        let (id, victims) = graph.begin(wait)?;
        open.insert(id, sender);
        for DeadlockVictim { id, cycle } in victims {
            if let Some(sender) = open.remove(&id) {
                // If the receiver is gone, its wait has already ended.
                drop(sender.send(cycle));
            }
        }
        Some(WaitGuard { waits: self, id })
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let Table { graph, open } = &mut *self.waits.0.lock();
        graph.end(self.id);
        open.remove(&self.id);
    }
}

impl PlacementDriver {
    /// Reports a lock wait, which lasts until the future is dropped and at most for `limit`. If the waiter is chosen as
    /// a deadlock victim, returns the other waits of the cycle. Returns an empty list if the leader cannot tell.
    ///
    /// # Errors
    /// [`ServerError`] if there is no placement leader for too long.
    pub async fn begin_wait(&self, wait: Wait, limit: Duration) -> Result<Vec<Wait>, ServerError> {
        let request = BeginWaitRequest {
            cluster_id: self.cluster().get(),
            wait: Some(to_wire(wait)),
            limit_ms: limit.as_millis() as u64,
            stays: true,
        };
        let response = self.serve_begin_wait(request, false).await?;
        Ok(response.cycle.into_iter().map(from_wire).collect())
    }

    /// Serves the `BeginWait` RPC, as [`Self::begin_wait`]. A forwarded request is not forwarded again.
    pub async fn serve_begin_wait(
        &self,
        request: BeginWaitRequest,
        was_forwarded: bool,
    ) -> Result<BeginWaitResponse, ServerError> {
        let remote = |address: String| -> cribwork_types::BoxFuture<_> {
            let (driver, request) = (self.clone(), request.clone());
            Box::pin(async move {
                let _call = driver.inner.wait_calls.acquire().await;
                let mut client = driver.parts().peers.node_client(&address).await?;
                Ok(client.begin_wait(forwarded(driver.cluster(), request)).await?.into_inner())
            })
        };
        let local = || -> cribwork_types::BoxFuture<_> {
            let (driver, request) = (self.clone(), request.clone());
            Box::pin(async move { Ok(driver.begin_wait_here(request).await) })
        };
        // The caller cancels before this timeout. A call that timed out would drop the connection that all others
        // share.
        self.route_slow(was_forwarded, 2 * LIMIT_MAX, local, remote).await
    }

    async fn begin_wait_here(&self, request: BeginWaitRequest) -> BeginWaitResponse {
        if !request.stays {
            return BeginWaitResponse::default();
        }
        // Let the caller end the wait first. A response that races with the call's cancellation counts as a stream
        // error, and the connection is closed after too many of those.
        let limit = Duration::from_millis(request.limit_ms).min(LIMIT_MAX) + Duration::from_secs(1);
        let wait = self.inner.waits.wait(from_wire(request.wait.unwrap_or_default()));
        let cycle = self.parts().runtime.timeout(limit, wait).await.unwrap_or_default();
        BeginWaitResponse { cycle: cycle.into_iter().map(to_wire).collect() }
    }
}
