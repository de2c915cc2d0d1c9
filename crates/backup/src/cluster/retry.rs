//! The retry policy for requests to a cluster.

use std::time::Duration;

use cribwork_client::ClientError;
use cribwork_types::{CodedError, Runtime};

/// Attempts at one request. Each may take the client's whole timeout.
const ATTEMPTS_MAX: u32 = 6;
/// The first pause. Each further one is twice as long.
const PAUSE: Duration = Duration::from_millis(100);

/// True if an idempotent request that failed with `error` may succeed later.
pub(crate) fn is_transient(error: &ClientError) -> bool {
    error.is_retryable() || matches!(error, ClientError::Unknown { .. })
}

/// Counts the failures of one request.
#[derive(Default)]
pub(crate) struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Pauses before the next attempt, or returns `error` if there should be none.
    pub(crate) async fn wait(
        &mut self,
        runtime: &dyn Runtime,
        error: ClientError,
    ) -> Result<(), ClientError> {
        self.failures += 1;
        if !is_transient(&error) || self.failures == ATTEMPTS_MAX {
            return Err(error);
        }
        tracing::info!(%error, "retrying");
        runtime.sleep(PAUSE * (1 << (self.failures - 1))).await;
        Ok(())
    }
}
