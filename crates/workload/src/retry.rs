//! The pauses between the attempts of a measured operation.

use std::time::Duration;

use cribwork_types::Runtime;

/// Exponential backoff with jitter between the attempts of one operation, up to 64 ms.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    count: u32,
}

impl Backoff {
    /// Sleeps for the next backoff interval.
    pub(crate) async fn wait(&mut self, runtime: &dyn Runtime) {
        let full_us = 1000_u64 << self.count.min(6);
        self.count += 1;
        let us = full_us / 2 + runtime.random_u64() % (full_us / 2 + 1);
        runtime.sleep(Duration::from_micros(us)).await;
    }
}
