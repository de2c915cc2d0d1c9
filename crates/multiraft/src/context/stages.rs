//! [`Stages`]: what the watchdog observes and what it has decided. All of it is read without a lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_engine::Progress;
use tokio::sync::Notify;

use crate::stall::condition::Condition;

/// The default of the cluster setting `slow_sync`, until the placement driver has reported it.
const SLOW_DEFAULT_MS: u64 = 100;
/// A stage with this delay is the likely cause of a timeout.
const BLAMED_DELAY_MIN: Duration = Duration::from_secs(1);

/// The progress of a store's stages, and its condition.
pub(crate) struct Stages {
    pub(crate) compaction: Progress,
    pub(crate) apply: Progress,
    pub(crate) reads: Progress,
    /// A step lasts for as long as no file can be opened.
    pub(crate) files: Progress,
    /// A step is the wait of a new task for a worker.
    pub(crate) tasks: Progress,
    /// Wakes the watchdog when the store stops.
    pub(crate) stopped: Notify,
    /// An encoded [`Condition`].
    condition: AtomicU64,
    cpu_share: AtomicU64,
    resigned_for_ms: AtomicU64,
    slow_ms: AtomicU64,
}

impl Default for Stages {
    fn default() -> Self {
        let (compaction, apply, reads, files, tasks, stopped) = Default::default();
        Self {
            compaction,
            apply,
            reads,
            files,
            tasks,
            stopped,
            condition: AtomicU64::new(Condition::default().encode()),
            cpu_share: AtomicU64::new(0),
            resigned_for_ms: AtomicU64::new(0),
            slow_ms: AtomicU64::new(SLOW_DEFAULT_MS),
        }
    }
}

impl Stages {
    pub(crate) fn publish(&self, condition: &Condition, resigned_for: Duration) {
        self.cpu_share.store(condition.encode_cpu_share(), Ordering::Relaxed);
        self.condition.store(condition.encode(), Ordering::Release);
        self.resigned_for_ms.store(resigned_for.as_millis() as u64, Ordering::Relaxed);
    }

    /// The condition as heartbeats carry it.
    pub(crate) fn encoded(&self) -> u64 {
        self.condition.load(Ordering::Acquire)
    }

    /// The CPU share as heartbeats carry it.
    pub(crate) fn encoded_cpu_share(&self) -> u64 {
        self.cpu_share.load(Ordering::Relaxed)
    }

    pub(crate) fn condition(&self) -> Condition {
        Condition::decode(self.encoded()).unwrap_or_default()
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        Condition::is_withdrawn_in(self.encoded())
    }

    pub(crate) fn resigned_for(&self) -> Duration {
        Duration::from_millis(self.resigned_for_ms.load(Ordering::Relaxed))
    }

    /// Why a proposal has timed out.
    pub(crate) fn timeout_cause(&self) -> &'static str {
        match self.condition().delays.iter().any(|delay| *delay >= BLAMED_DELAY_MIN) {
            true => "timed out while the leader's node was slow or stuck",
            false => "timed out waiting for a quorum",
        }
    }

    pub(crate) fn slow_limit(&self) -> Duration {
        Duration::from_millis(self.slow_ms.load(Ordering::Relaxed))
    }

    pub(crate) fn set_slow_limit(&self, limit: Duration) {
        self.slow_ms.store(limit.as_millis() as u64, Ordering::Relaxed);
    }
}
