//! Polling for a condition with a timeout, instead of sleeping for a fixed time.
//!
//! The async functions use tokio's clock, so they also work in virtual time.

use std::time::{Duration, Instant};

/// The default timeout of a wait.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Real time also passes while other tests have the CPU.
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Polls until `condition` holds.
///
/// # Panics
/// After [`WAIT_TIMEOUT`], naming `what`.
pub async fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    wait_until_within(WAIT_TIMEOUT, what, condition).await;
}

/// Like [`wait_until`], with another timeout.
///
/// # Panics
/// After `timeout`, naming `what`.
pub async fn wait_until_within(timeout: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + timeout;
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting for: {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Calls `probe` until it returns a value.
///
/// # Panics
/// After [`WAIT_TIMEOUT`], naming `what`, even if a call of `probe` hangs.
pub async fn wait_for<T>(what: &str, mut probe: impl AsyncFnMut() -> Option<T>) -> T {
    let poll = async {
        loop {
            match probe().await {
                Some(value) => return value,
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    };
    let found = tokio::time::timeout(WAIT_TIMEOUT, poll).await;
    found.unwrap_or_else(|_| panic!("timed out waiting for: {what}"))
}

/// Like [`wait_until`], but blocks the thread and uses real time.
///
/// # Panics
/// After a minute, naming `what`.
#[track_caller]
pub fn wait_until_blocking(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + BLOCKING_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for: {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waits_poll_until_they_succeed() {
        let mut calls = 0;
        let mut every_third = || {
            calls += 1;
            calls % 3 == 0
        };
        wait_until("the third call", &mut every_third).await;
        wait_until_blocking("the sixth call", &mut every_third);
        assert_eq!(wait_for("the ninth call", async || every_third().then_some(7)).await, 7);
        assert_eq!(calls, 9);
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "timed out waiting for: a leader")]
    async fn a_condition_that_never_holds_fails_the_test() {
        wait_until("a leader", || false).await;
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "timed out waiting for: a response")]
    async fn a_probe_that_hangs_fails_the_test() {
        wait_for::<()>("a response", async || std::future::pending().await).await;
    }
}
