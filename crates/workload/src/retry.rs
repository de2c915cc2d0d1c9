//! Retries with backoff.

use std::sync::Arc;
use std::time::Duration;

use cribwork_client::ClientError;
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

/// Retries `work` until it succeeds, fails permanently or `deadline` passes. `work` must be idempotent.
pub(crate) async fn retry<T, F>(
    runtime: &Arc<dyn Runtime>,
    deadline: Duration,
    mut work: impl FnMut() -> F,
) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let mut backoff = Backoff::default();
    loop {
        let error = match work().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        if !error.is_transient() || runtime.now() >= deadline {
            return Err(error);
        }
        tracing::debug!(%error, "retrying");
        backoff.wait(&**runtime).await;
    }
}
