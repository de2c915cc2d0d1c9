//! Telling a slow answer from a machine that has fallen silent: paused, cut off, or gone without a word.
//!
//! An answer may take long for good reasons: a lock, a queue, an election. So what is long in coming is
//! not given up; instead the other side is asked something that it answers at once. Only if that stays
//! without an answer, too, is somebody else worth asking.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use cribwork_types::{Runtime, RuntimeExt};

use crate::channel::ChannelError;

/// How long an answer may be in coming before the other side is probed, and how long the probe may take.
/// Far above what a busy machine needs for an answer, and no longer than ranges need to elect another leader.
pub(crate) const PATIENCE: Duration = Duration::from_millis(300);

/// Waits up to `limit` for `answer`, for as long as the other side answers `probe`.
///
/// # Errors
/// That of the answer; [`ChannelError::Unknown`] if the time is up or `who` has fallen silent.
pub(crate) async fn unless_silent<T, P>(
    runtime: &dyn Runtime,
    who: impl Fn() -> String + Send,
    limit: Duration,
    answer: impl Future<Output = Result<T, ChannelError>> + Send,
    probe: impl Fn() -> P + Send,
) -> Result<T, ChannelError>
where
    T: Send,
    P: Future<Output = Result<(), ChannelError>> + Send,
{
    let deadline = runtime.now().saturating_add(limit);
    let mut answer = pin!(answer);
    loop {
        let left = deadline.saturating_sub(runtime.now());
        if left.is_zero() {
            let why = format!("{} has not answered within {} ms", who(), limit.as_millis());
            return Err(ChannelError::Unknown(why));
        }
        if let Ok(answer) = runtime.timeout(left.min(PATIENCE), &mut answer).await {
            return answer;
        }
        let probed = tokio::select! {
            biased;
            answer = &mut answer => return answer,
            probed = runtime.timeout(PATIENCE, Box::pin(probe())) => probed,
        };
        // A refusal is a sign of life.
        if !matches!(probed, Ok(Ok(()) | Err(ChannelError::Refused { .. } | ChannelError::Full(_))))
        {
            return Err(ChannelError::Unknown(format!("{} has fallen silent", who())));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;
    use crate::testing::TestRuntime;

    const LIMIT: Duration = Duration::from_secs(3);

    async fn run<P>(
        runtime: &TestRuntime,
        after: Duration,
        probe: impl Fn() -> P + Send,
    ) -> Result<u8, ChannelError>
    where
        P: Future<Output = Result<(), ChannelError>> + Send,
    {
        let answer = async {
            runtime.sleep(after).await;
            Ok(7)
        };
        unless_silent(runtime, || "store 1".to_owned(), LIMIT, answer, probe).await
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_answers_a_probe_is_waited_for() {
        let runtime = TestRuntime::new();
        assert_eq!(run(&runtime, LIMIT - PATIENCE, || ready(Ok(()))).await, Ok(7));
        let refused = || ready(Err(ChannelError::refused("what is that?")));
        assert_eq!(run(&runtime, LIMIT - PATIENCE, refused).await, Ok(7));
        let late = run(&runtime, LIMIT * 2, || ready(Ok(()))).await.unwrap_err();
        assert_eq!(late.to_string(), "no answer: store 1 has not answered within 3000 ms");
    }

    #[tokio::test(start_paused = true)]
    async fn who_answers_nothing_is_left_soon() {
        let runtime = TestRuntime::new();
        let silent = run(&runtime, LIMIT / 2, pending).await.unwrap_err();
        assert_eq!(silent.to_string(), "no answer: store 1 has fallen silent");
        assert_eq!(runtime.now(), PATIENCE * 2);
        // The answer itself counts as long as the probe is under way.
        assert_eq!(run(&runtime, PATIENCE * 3 / 2, pending).await, Ok(7));
    }
}
