//! The retry state of one call: its time budget, its back-off, and the requests that got no response.

use std::time::Duration;

use tokio::time::Instant;

use super::GoError;

/// How long a call retries. client-go allows 20 to 40 seconds, which would be most of a run.
const BUDGET: Duration = Duration::from_secs(6);
/// Longest pause between two attempts, milliseconds.
const PAUSE_MAX_MS: u64 = 500;

/// The reason for a pause. Each has its own exponential back-off.
#[derive(Clone, Copy)]
pub(super) enum Backoff {
    /// A request got no response.
    Rpc,
    /// A store refused a request with a region error.
    Region,
    /// A live transaction holds a lock.
    Lock,
}

impl Backoff {
    fn first_ms(self) -> u64 {
        match self {
            Backoff::Rpc => 50,
            Backoff::Region => 2,
            Backoff::Lock => 10,
        }
    }
}

/// Concurrent parts of a call each work on a copy.
#[derive(Clone)]
pub(super) struct Call {
    deadline: Instant,
    /// Pauses so far, by [`Backoff`].
    pauses: [u32; 3],
    /// Percentage of requests that end in an injected RPC error.
    pub(super) rpc_error_percent: u64,
    /// Requests that ended in an RPC error. Each may have taken effect.
    pub(super) rpc_errors: u32,
    /// Whether a request was sent more than once. All later requests are marked as retries.
    pub(super) is_retry: bool,
}

impl Call {
    pub(super) fn new(rpc_error_percent: u64) -> Self {
        let deadline = Instant::now() + BUDGET;
        Self { deadline, pauses: [0; 3], rpc_error_percent, rpc_errors: 0, is_retry: false }
    }

    /// Fails if the budget is spent. `why` names the last error.
    pub(super) fn check(&self, why: &str) -> Result<(), GoError> {
        match Instant::now() < self.deadline {
            true => Ok(()),
            false => Err(GoError::Failed(format!("retries exhausted: {why}"))),
        }
    }

    /// Pauses before the next attempt.
    pub(super) async fn back_off(&mut self, kind: Backoff, why: &str) -> Result<(), GoError> {
        self.pause(kind, PAUSE_MAX_MS, why).await
    }

    /// Pauses for a lock that expires in `left_ms`, but no longer than that.
    pub(super) async fn wait_for_lock(&mut self, left_ms: u64) -> Result<(), GoError> {
        let why = "a key is locked";
        match left_ms {
            0 => self.check(why),
            _ => self.pause(Backoff::Lock, left_ms.min(PAUSE_MAX_MS), why).await,
        }
    }

    async fn pause(&mut self, kind: Backoff, max_ms: u64, why: &str) -> Result<(), GoError> {
        self.check(why)?;
        let pauses = &mut self.pauses[kind as usize];
        let pause_ms = (kind.first_ms() << (*pauses).min(10)).min(max_ms);
        *pauses += 1;
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        Ok(())
    }
}
