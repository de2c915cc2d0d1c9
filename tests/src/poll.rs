//! Waiting for a condition, with a deadline. The only place in the tests that sleeps: a test that
//! slept for "long enough" would be slow on fast machines and fail on slow ones.

use std::time::{Duration, Instant};

/// Polling interval.
const PAUSE: Duration = Duration::from_millis(20);

/// Polls `look` until it returns a value. Its error describes what is still missing.
///
/// # Panics
/// On timeout, with the last error.
#[track_caller]
pub fn wait_until<T>(
    what: &str,
    deadline: Duration,
    mut look: impl FnMut() -> Result<T, String>,
) -> T {
    let end = Instant::now() + deadline;
    loop {
        match look() {
            Ok(value) => return value,
            Err(missing) if Instant::now() >= end => {
                panic!("{what}: not within {deadline:?}: {missing}")
            }
            Err(_) => std::thread::sleep(PAUSE),
        }
    }
}

/// Like [`wait_until`], for an async condition.
///
/// # Panics
/// On timeout, with the last error.
pub async fn wait_until_async<T, F>(
    what: &str,
    deadline: Duration,
    mut look: impl FnMut() -> F,
) -> T
where
    F: Future<Output = Result<T, String>>,
{
    let end = Instant::now() + deadline;
    loop {
        match look().await {
            Ok(value) => return value,
            Err(missing) if Instant::now() >= end => {
                panic!("{what}: not within {deadline:?}: {missing}")
            }
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}
