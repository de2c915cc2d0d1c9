//! The retry policy of everything above the client.

use std::time::Duration;

use cribwork_types::{Runtime, mutant};

use crate::ClientError;

/// Attempts at one request. Each may take the client's whole timeout.
const ATTEMPTS_MAX: u32 = 6;
/// The first pause. Each further one is twice as long, up to the maximum.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_millis(1600);

/// Repeats one idempotent request after transient errors.
///
/// It never repeats a raw write whose outcome is unknown, because the first attempt could still arrive and overwrite a
/// later write. [`BulkWriter`](super::BulkWriter) rules that out before it repeats one.
pub struct Retry<'r, R = fn(&ClientError)> {
    runtime: &'r dyn Runtime,
    attempts_max: u32,
    deadline: Duration,
    failures: u32,
    report: R,
}

impl<'r> Retry<'r> {
    /// Makes a few attempts, which outlast a failover.
    pub fn new(runtime: &'r dyn Runtime) -> Self {
        Self { attempts_max: ATTEMPTS_MAX, ..Self::until(runtime, Duration::MAX) }
    }

    /// Makes attempts until `deadline`, on the runtime's clock.
    pub fn until(runtime: &'r dyn Runtime, deadline: Duration) -> Self {
        let report = |error: &ClientError| tracing::info!(%error, "retrying");
        Self { runtime, attempts_max: u32::MAX, deadline, failures: 0, report }
    }

    /// Makes a few attempts, and starts none after `deadline`.
    pub(super) fn before(runtime: &'r dyn Runtime, deadline: Option<Duration>) -> Self {
        Self { deadline: deadline.unwrap_or(Duration::MAX), ..Self::new(runtime) }
    }

    /// Passes each error that is followed by another attempt to `report`, and not to the log.
    pub fn reporting<R: Fn(&ClientError)>(self, report: R) -> Retry<'r, R> {
        let Self { runtime, attempts_max, deadline, failures, .. } = self;
        Retry { runtime, attempts_max, deadline, failures, report }
    }
}

impl<R: Fn(&ClientError)> Retry<'_, R> {
    /// Pauses before the next attempt.
    ///
    /// # Errors
    /// `error`, if there should be no further attempt.
    pub async fn wait(&mut self, error: ClientError) -> Result<(), ClientError> {
        let pause = PAUSE.saturating_mul(2_u32.saturating_pow(self.failures)).min(PAUSE_MAX);
        self.failures = self.failures.saturating_add(1);
        let is_over = self.failures >= self.attempts_max
            || self.runtime.now().saturating_add(pause) >= self.deadline;
        if is_over || !may_repeat(&error) {
            return Err(error);
        }
        (self.report)(&error);
        self.runtime.sleep(pause).await;
        Ok(())
    }

    /// Calls `request` until it succeeds.
    ///
    /// # Errors
    /// That of the last attempt.
    pub async fn run<T, F>(mut self, mut request: impl FnMut() -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        loop {
            let error = match request().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            self.wait(error).await?;
        }
    }
}

fn may_repeat(error: &ClientError) -> bool {
    match error {
        // The name of every call of the raw API starts like this.
        ClientError::Unknown { what, .. } if what.starts_with("raw ") => {
            mutant!("raw-write-retried")
        }
        error => error.is_transient(),
    }
}
