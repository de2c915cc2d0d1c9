//! Deadlocks: the leader of placement hears of every wait for a lock in the cluster.
//!
//! The call that tells of a wait stays open while the wait goes on. It is answered if the wait has to end because it
//! has closed a cycle, or a later one has. If the wait ends by itself, the call is dropped, and the leader forgets the
//! wait, as it does when the node that told of it dies.
//!
//! What it knows is in memory only. After a change of leaders, waits that began before are not known; they
//! are short, and whoever goes on waiting begins another one.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_placement::{Refused, Wait, WaitGraph, WaitId};
use cribwork_proto::cribwork::admin::{BeginWaitRequest, BeginWaitResponse, LockWait};
use cribwork_types::{RuntimeExt, Timestamp};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Place;
use super::forward::forwarded;
use cribwork_rpc::ServerError;

/// Longest wait that is remembered.
const LIMIT_MAX: Duration = Duration::from_secs(10);
/// Most calls that stay open at a time; further ones wait for a place. Other calls to the leader share their
/// connection, which may have twice as many open.
pub(super) const CALLS_MAX: usize = 512;

fn to_wire(wait: Wait) -> LockWait {
    LockWait { waiter: wait.waiter.get(), holder: wait.holder.get(), key: wait.key }
}

fn from_wire(wait: LockWait) -> Wait {
    Wait { waiter: Timestamp(wait.waiter), holder: Timestamp(wait.holder), key: wait.key }
}

/// The waits that go on, and how each of them is told that it has to end.
#[derive(Debug, Default)]
pub struct OpenWaits(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    graph: WaitGraph,
    open: BTreeMap<WaitId, oneshot::Sender<Vec<Wait>>>,
}

/// A wait that goes on until this is dropped.
struct OpenWait<'w> {
    waits: &'w OpenWaits,
    id: WaitId,
}

impl OpenWaits {
    /// `wait` goes on until this is dropped. Gives the waits that lead back to it as soon as it has to give way to
    /// them, and none if there is no room for it.
    pub async fn wait(&self, wait: Wait) -> Vec<Wait> {
        let (sender, refused) = oneshot::channel();
        let Some(_open) = self.open(wait, sender) else { return Vec::new() };
        refused.await.unwrap_or_default()
    }

    fn open(&self, wait: Wait, sender: oneshot::Sender<Vec<Wait>>) -> Option<OpenWait<'_>> {
        let Table { graph, open } = &mut *self.0.lock();
        let (id, refused) = graph.begin(wait)?;
        open.insert(id, sender);
        for Refused { id, cycle } in refused {
            if let Some(sender) = open.remove(&id) {
                // Whoever has left meanwhile does not wait any more.
                drop(sender.send(cycle));
            }
        }
        Some(OpenWait { waits: self, id })
    }
}

impl Drop for OpenWait<'_> {
    fn drop(&mut self) {
        let Table { graph, open } = &mut *self.waits.0.lock();
        graph.end(self.id);
        open.remove(&self.id);
    }
}

impl Place {
    /// Tells that a transaction waits for another one, for at most `limit`: until this is dropped. Gives the waits
    /// that lead back to it as soon as it has to give way to them, and none if the leader cannot tell.
    ///
    /// # Errors
    /// [`ServerError`] if placement has no leader for long.
    pub async fn begin_wait(&self, wait: Wait, limit: Duration) -> Result<Vec<Wait>, ServerError> {
        let request = BeginWaitRequest {
            cluster_id: self.cluster().get(),
            wait: Some(to_wire(wait)),
            limit_ms: limit.as_millis() as u64,
            stays: true,
        };
        let answer = self.serve_begin_wait(request, false).await?;
        Ok(answer.cycle.into_iter().map(from_wire).collect())
    }

    pub async fn serve_begin_wait(
        &self,
        request: BeginWaitRequest,
        passed_on: bool,
    ) -> Result<BeginWaitResponse, ServerError> {
        let remote = |address: String| -> cribwork_types::BoxFuture<_> {
            let (place, ask) = (self.clone(), request.clone());
            Box::pin(async move {
                let _call = place.inner.wait_calls.acquire().await;
                let mut client = place.parts().peers.node_client(&address).await?;
                Ok(client.begin_wait(forwarded(ask)).await?.into_inner())
            })
        };
        let local = || -> cribwork_types::BoxFuture<_> {
            let (place, request) = (self.clone(), request.clone());
            Box::pin(async move { Ok(place.begin_wait_here(request).await) })
        };
        // Its caller lets go before that. A call that came to its limit would cost all others their connection.
        self.route_slow(passed_on, 2 * LIMIT_MAX, local, remote).await
    }

    async fn begin_wait_here(&self, request: BeginWaitRequest) -> BeginWaitResponse {
        if !request.stays {
            return BeginWaitResponse::default();
        }
        // Its caller ends the wait, as a rule: an answer that crosses the end of its call counts as a fault of the
        // connection, which ends after many of them.
        let limit = Duration::from_millis(request.limit_ms).min(LIMIT_MAX) + Duration::from_secs(1);
        let wait = self.inner.waits.wait(from_wire(request.wait.unwrap_or_default()));
        let cycle = self.parts().runtime.timeout(limit, wait).await.unwrap_or_default();
        BeginWaitResponse { cycle: cycle.into_iter().map(to_wire).collect() }
    }
}
