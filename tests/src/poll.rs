//! Waiting for a condition, with a deadline. The only place in the tests that sleeps: a test that
//! slept for "long enough" would be slow on fast machines and fail on slow ones.

use std::time::{Duration, Instant};

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The pause before the next poll. It grows with the wait, because many conditions start a process, and a test that
/// waits for a timer should leave the CPU to the others.
fn pause(begun: Instant) -> Duration {
    (begun.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX)
}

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
    let begun = Instant::now();
    loop {
        match look() {
            Ok(value) => return value,
            Err(missing) if begun.elapsed() >= deadline => {
                panic!("{what}: not within {deadline:?}: {missing}")
            }
            Err(_) => std::thread::sleep(pause(begun)),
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
    let begun = Instant::now();
    loop {
        match look().await {
            Ok(value) => return value,
            Err(missing) if begun.elapsed() >= deadline => {
                panic!("{what}: not within {deadline:?}: {missing}")
            }
            Err(_) => tokio::time::sleep(pause(begun)).await,
        }
    }
}
