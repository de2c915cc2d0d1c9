//! [`Context`]: what all heads of a store share.

use std::sync::Arc;
use std::time::Duration;

use cribwork_multiraft::{ReadHandle, Replica};
use cribwork_namespace::{Conditions, Draft, Failure};
use cribwork_types::RuntimeExt;
use cribwork_types::namespace::Name;
use parking_lot::Mutex;

use crate::errors::{no_leader, of_raft};
use crate::hub::Hubs;
use crate::log::Log;
use crate::parts::{EtcdParts, Settings};

/// The rows that an evaluation may scan on a thread that serves requests. A longer one moves to the blocking pool.
pub(super) const INLINE_ROWS_MAX: usize = 1024;

pub(crate) struct Context {
    pub(crate) parts: Arc<EtcdParts>,
    pub(crate) log: Log,
    pub(crate) hubs: Hubs,
    /// `None` until the placement driver has sent them. Meanwhile nothing is compacted, split off or refused.
    pub(crate) settings: Mutex<Option<Settings>>,
}

impl Context {
    pub(crate) fn new(log: Log) -> Self {
        let parts = log.router.parts.clone();
        Self { parts, log, hubs: Hubs::default(), settings: Mutex::default() }
    }

    pub(super) fn now(&self) -> Duration {
        self.parts.runtime.now()
    }

    pub(crate) fn settings(&self) -> Option<Settings> {
        *self.settings.lock()
    }

    /// This store's replica of the head.
    pub(super) fn head(&self, name: &Name) -> Option<Arc<Replica>> {
        let replica = self.parts.multi.replica_for_key(name.start())?;
        (replica.descriptor().span.start == name.start()).then_some(replica)
    }

    /// Confirms that this store leads the head, and returns the term.
    pub(crate) async fn confirm(&self, name: &Name) -> Result<u64, Failure> {
        let replica = self.head(name).ok_or_else(|| no_leader("the head is not on this store"))?;
        Ok(replica.read().await.map_err(of_raft)?.token.term())
    }

    pub(super) fn conditions(&self, name: &Name, view: &ReadHandle) -> Conditions {
        Conditions {
            cluster: self.parts.cluster.get(),
            has_segments: view.descriptor.span.end.starts_with(name.prefix()),
            now_ms: self.parts.clock.now_ms(),
            is_disk_full: self.parts.multi.check_disk_space(view.descriptor.id, false).is_err(),
            index_bytes_max: self.settings().map_or(u64::MAX, |it| it.index_bytes_max),
            reply_bytes_max: self.parts.response_bytes_max,
        }
    }

    /// Opens the namespace in `view`, and runs `work` on it in the blocking pool.
    pub(super) async fn on_pool<T: Send + 'static, E: From<Failure> + Send + 'static>(
        &self,
        name: &Name,
        view: &ReadHandle,
        work: impl FnOnce(Draft) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let (name, snapshot, conditions) =
            (name.clone(), view.snapshot.clone(), self.conditions(name, view));
        self.parts.runtime.blocking(move || work(Draft::open(&name, snapshot, conditions)?)).await
    }
}
