//! The retry policy for requests to a cluster.

use std::time::Duration;

use cribwork_client::ClientError;
use cribwork_types::Runtime;

/// Attempts at one request. Each may take the client's whole timeout.
const ATTEMPTS_MAX: u32 = 6;
/// The first pause. Each further one is twice as long.
const PAUSE: Duration = Duration::from_millis(100);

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
        if !error.is_transient() || self.failures == ATTEMPTS_MAX {
            return Err(error);
        }
        tracing::info!(%error, "retrying");
        runtime.sleep(PAUSE * (1 << (self.failures - 1))).await;
        Ok(())
    }
}
