//! The lock waits and conflicts of a store, for the console.

use cribwork_proto::cribwork::inspect::ContendedRange;
use cribwork_types::Timestamp;

use crate::api::service::KvService;
use crate::concurrency::lock_waits::BlockedRequest;

impl KvService {
    /// The requests that wait for a lock, longest first.
    pub fn blocked_requests(&self) -> Vec<BlockedRequest> {
        self.scheduler.lock_waits.blocked()
    }

    /// The user or client that took a transaction's locks through this store, if the store remembers it.
    #[doc(hidden)]
    pub fn transaction_owner(&self, start_ts: Timestamp) -> Option<String> {
        self.scheduler.owners.get(start_ts).map(|owner| owner.to_string())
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
