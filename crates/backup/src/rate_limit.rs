//! Paces concurrent tasks to a common number of bytes per second.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use cribwork_types::Runtime;
use cribwork_types::pacer::Pacer;

/// Unused time that may be made up for later. It bounds the burst after a stall.
const CREDIT_MAX: Duration = Duration::from_millis(500);
/// Requests are sized so that about this many fit into a second.
const REQUESTS_PER_SECOND: u64 = 10;

pub(crate) struct RateLimit {
    runtime: Arc<dyn Runtime>,
    bytes_per_second: Option<NonZeroU64>,
    pacer: Pacer,
}

impl RateLimit {
    pub(crate) fn new(runtime: Arc<dyn Runtime>, bytes_per_second: Option<NonZeroU64>) -> Self {
        let pacer =
            Pacer::new(bytes_per_second.map_or(0, NonZeroU64::get), CREDIT_MAX, runtime.now());
        Self { runtime, bytes_per_second, pacer }
    }

    /// The size of a request that keeps the load even; `None` without a limit.
    pub(crate) fn request_bytes(&self) -> Option<u64> {
        self.bytes_per_second.map(|rate| rate.get().div_ceil(REQUESTS_PER_SECOND))
    }

    /// Counts `bytes`, and waits until they are within the limit.
    pub(crate) async fn consume(&self, bytes: u64) {
        let now = self.runtime.now();
        self.pacer.take(now, bytes);
        let wait = self.pacer.take(now, 0);
        if !wait.is_zero() {
            self.runtime.sleep(wait).await;
        }
    }
}
