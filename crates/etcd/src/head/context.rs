//! [`Context`]: what all heads of a store share.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cribwork_kv::trace::Stage;
use cribwork_multiraft::{ReadHandle, Replica};
use cribwork_namespace::{Conditions, Draft, Failure, RequestLimits, State, stored_state};
use cribwork_types::namespace::Name;
use cribwork_types::{RangeId, RuntimeExt};
use parking_lot::Mutex;

use super::saves::Saves;
use crate::errors::{no_leader, of_raft};
use crate::hub::Hubs;
use crate::log::Log;
use crate::members::Members;
use crate::parts::{EtcdParts, MemberSettings, Settings};

/// The rows that an evaluation may scan on a thread that serves requests. A longer one moves to the blocking pool.
pub(super) const INLINE_ROWS_MAX: usize = 1024;

pub(crate) struct Context {
    pub(crate) parts: Arc<EtcdParts>,
    pub(crate) log: Log,
    pub(crate) hubs: Hubs,
    pub(crate) members: Arc<Members>,
    pub(crate) limits: RequestLimits,
    pub(crate) saves: Saves,
    /// `None` until the placement driver has sent them. Meanwhile nothing is compacted, split off or refused.
    pub(crate) settings: Mutex<Option<Settings>>,
    /// This store's disk will soon be full, or another store's is.
    pub(crate) is_disk_low: AtomicBool,
}

impl Context {
    pub(crate) fn new(log: Log, MemberSettings { name, limits }: MemberSettings) -> Self {
        let members = Members::start(log.router.clone(), name);
        let parts = log.router.parts.clone();
        let (hubs, saves, settings, is_disk_low) = Default::default();
        Self { parts, log, hubs, members, limits, saves, settings, is_disk_low }
    }

    pub(super) fn now(&self) -> Duration {
        self.parts.runtime.now()
    }

    pub(crate) fn settings(&self) -> Option<Settings> {
        *self.settings.lock()
    }

    /// Where a snapshot sorts its keys. The system's directory is the second choice, because it may be in memory.
    pub(crate) fn sort_directory(&self) -> PathBuf {
        let own = self.saves.directory.get().filter(|_| !self.is_disk_low.load(Ordering::Relaxed));
        own.cloned().unwrap_or_else(std::env::temp_dir)
    }

    /// This store's replica of the head.
    pub(crate) fn head(&self, name: &Name) -> Option<Arc<Replica>> {
        let replica = self.parts.multi.replica_for_key(name.start())?;
        (replica.descriptor().span.start == name.start()).then_some(replica)
    }

    /// Confirms that this store leads the head, and returns the term.
    pub(crate) async fn confirm(&self, name: &Name) -> Result<u64, Failure> {
        let replica = self.head(name).ok_or_else(|| no_leader("the head is not on this store"))?;
        Ok(replica.read().await.map_err(of_raft)?.token.term())
    }

    /// The heads that this store leads, and their states as it has applied them. It wakes no replica.
    pub(crate) fn led_heads(&self) -> Vec<(Name, RangeId, State)> {
        let mut heads = Vec::new();
        for replica in self.parts.multi.replicas().iter() {
            if let Some(name) = Name::of_head(&replica.descriptor().span.start)
                && replica.leader().is_self
                && let Ok(state) = stored_state(&name, &*self.parts.engine.snapshot())
            {
                heads.push((name, replica.range_id(), state));
            }
        }
        heads
    }

    pub(super) fn is_disk_full(&self, head: RangeId) -> bool {
        self.parts.multi.check_disk_space(head, false).is_err()
    }

    pub(super) fn conditions(&self, name: &Name, view: &ReadHandle) -> Conditions {
        Conditions {
            cluster: self.parts.cluster.get(),
            has_segments: view.descriptor.span.end.starts_with(name.prefix()),
            now_ms: self.parts.clock.now_ms(),
            is_disk_full: self.is_disk_full(view.descriptor.id),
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
        let job = move || work(Draft::open(&name, snapshot, conditions)?);
        Stage::Evaluation.wait(pin!(self.parts.runtime.blocking(job))).await
    }
}
