//! Runs the periodic jobs that visit all replicas of a store, without holding up requests.

use cribwork_types::{Runtime, RuntimeExt};

/// A visit of this many replicas is about as quick as a change of threads.
const INLINE_REPLICAS_MAX: usize = 1000;

/// Runs `job`, which visits this many `replicas`: on the blocking pool if they are many.
pub async fn scan<T: Send + 'static>(
    runtime: &dyn Runtime,
    replicas: usize,
    job: impl FnOnce() -> T + Send + 'static,
) -> T {
    match replicas <= INLINE_REPLICAS_MAX {
        true => job(),
        false => runtime.blocking(job).await,
    }
}
