//! The permits to send snapshots.
//!
//! A snapshot that waits keeps the engine from dropping any row that was deleted since. After a node was down for long,
//! thousands may wait for hours. So a sender drops its snapshot after a while, and keeps only its place in the queue. The
//! permit is then reserved for the newer snapshot that Raft takes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{RangeId, ReplicaId};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::options::SNAPSHOTS_SENT_MAX;
use crate::snapshot::recipient::{Recipient, While};

/// How long a reserved permit waits for its snapshot.
const RESERVED_MAX: Duration = Duration::from_secs(5);

pub(super) struct Permits {
    pub(super) small: Arc<Semaphore>,
    /// A large snapshot may take hours, and must not block the small ones.
    pub(super) large: Arc<Semaphore>,
    /// For a snapshot without which its range has no quorum. It must not wait behind repairs.
    pub(super) urgent: Arc<Semaphore>,
    /// By receiver, each with the end of its reservation.
    reserved: Mutex<BTreeMap<(RangeId, ReplicaId), (OwnedSemaphorePermit, Duration)>>,
}

impl Default for Permits {
    fn default() -> Self {
        let [small, large, urgent] = [(); 3].map(|()| Arc::new(Semaphore::new(SNAPSHOTS_SENT_MAX)));
        Self { small, large, urgent, reserved: Mutex::default() }
    }
}

impl Permits {
    /// Replaces the default number of each kind. No permit may be in use.
    pub(super) fn set_limit(&self, sent_max: usize) {
        for permits in [&self.small, &self.large, &self.urgent] {
            permits.forget_permits(permits.available_permits());
            permits.add_permits(sent_max);
        }
    }

    /// Waits for a permit. Returns `None` if the receiver is no longer ready.
    pub(super) async fn acquire(
        &self,
        to: Recipient<'_>,
        is_large: bool,
    ) -> Option<OwnedSemaphorePermit> {
        if let Some((permit, _)) = self.reserved.lock().remove(&(to.leader.range_id(), to.id)) {
            return Some(permit);
        }
        let permits = if is_large { &self.large } else { &self.small };
        let urgent = async {
            to.until_needed().await;
            self.urgent.clone().acquire_owned().await
        };
        let permit = tokio::select! {
            biased;
            permit = to.watch(While::Ready, permits.clone().acquire_owned()) => permit?,
            permit = urgent => permit,
        };
        permit.ok().filter(|_| to.is_ready())
    }

    /// Keeps `permit` for the next snapshot to the same receiver.
    pub(super) fn reserve(&self, to: Recipient<'_>, permit: OwnedSemaphorePermit) {
        let until = to.leader.context().runtime.now() + RESERVED_MAX;
        self.reserved.lock().insert((to.leader.range_id(), to.id), (permit, until));
    }

    /// Frees the reserved permits that no snapshot has taken by `now`.
    pub(super) fn expire(&self, now: Duration) {
        self.reserved.lock().retain(|_, (_, until)| now < *until);
    }
}
