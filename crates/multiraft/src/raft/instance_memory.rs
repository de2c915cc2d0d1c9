//! The memory of an openraft instance, which grows with its use.
//!
//! openraft allocates its queues at fixed capacities: 4,096 commands, and 1,024 deferred responses of each kind. They
//! hold a few items at a time. But they are rings, so the items move through all slots, and every page of a queue
//! becomes resident in time. Only closing the instance frees them ([`crate::replica::replace`]).

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::context::budget::{Budget, Charge};
use crate::options::INSTANCE_BYTES;

/// The slots that one request passes through: up to five commands, or fewer and a deferred response.
const REQUEST_BYTES: usize = 768;
/// After this many requests, the queues are resident as a whole.
const REQUESTS_MAX: usize = 960;
/// The store's count is updated once in this many requests, because all workers share it.
const REQUESTS_PER_UPDATE: usize = 16;

/// The estimated memory of one instance, charged to the store.
pub(super) struct InstanceMemory {
    requests: AtomicUsize,
    charge: Charge,
}

impl InstanceMemory {
    pub(super) fn new(budget: &Budget) -> Self {
        Self { requests: AtomicUsize::new(0), charge: budget.charge(INSTANCE_BYTES) }
    }

    pub(super) fn bytes(&self) -> usize {
        self.charge.bytes()
    }

    pub(super) fn count_request(&self) {
        if self.requests.load(Ordering::Relaxed) < REQUESTS_MAX
            && (self.requests.fetch_add(1, Ordering::Relaxed) + 1)
                .is_multiple_of(REQUESTS_PER_UPDATE)
        {
            self.charge.add(REQUESTS_PER_UPDATE * REQUEST_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_is_charged_for_its_queues_until_it_is_dropped() {
        let budget = Budget::default();
        let memory = InstanceMemory::new(&budget);
        assert_eq!(budget.used(), 128 << 10);
        (0..10_000).for_each(|_| memory.count_request());
        assert_eq!([budget.used(), memory.bytes()], [848 << 10; 2]);
        drop(memory);
        assert_eq!(budget.used(), 0);
    }
}
