//! The lock waits and conflicts of a store, for the console.

use cribwork_proto::cribwork::inspect::ContendedRange;

use crate::api::service::KvService;
use crate::concurrency::lock_waits::BlockedRequest;

impl KvService {
    /// The requests that wait for a lock, longest first.
    pub fn blocked_requests(&self) -> Vec<BlockedRequest> {
        self.scheduler.lock_waits.blocked()
    }

    /// The `count` ranges with the most recent conflicts, most first.
    pub fn contended_ranges(&self, count: usize) -> Vec<ContendedRange> {
        self.scheduler.metrics.contention.most_contended(count)
    }

    /// The number of write conflicts, lock waits, deadlocks and refresh conflicts since the start.
    pub fn conflicts(&self) -> u64 {
        self.scheduler.metrics.contention.total()
    }
}
