//! Health probes: tell a slow response from an unresponsive server (paused, partitioned or crashed).
//!
//! A response may be slow because of a lock, a queue or an election. So the client does not cancel a slow request. It
//! sends a probe that a healthy server handles immediately, and tries another server only if the probe times out too.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use cribwork_types::{Runtime, RuntimeExt};

use crate::channel::ChannelError;

/// How long to wait for a response before probing, and the timeout of the probe. Far above the latency of a busy
/// server, and no longer than a leader election takes.
pub(crate) const PROBE_DELAY: Duration = Duration::from_millis(300);

/// Waits up to `limit` for `response`, as long as the server responds to `probe`. The server is `round_trip` away.
///
/// # Errors
/// The response's error, or [`ChannelError::Unknown`] on a timeout or a failed probe.
pub(crate) async fn await_with_probe<T, P>(
    runtime: &dyn Runtime,
    server: impl Fn() -> String + Send,
    limit: Duration,
    round_trip: Duration,
    response: impl Future<Output = Result<T, ChannelError>> + Send,
    probe: impl Fn() -> P + Send,
) -> Result<T, ChannelError>
where
    T: Send,
    P: Future<Output = Result<(), ChannelError>> + Send,
{
    let deadline = runtime.now().saturating_add(limit);
    let patience = PROBE_DELAY + round_trip * 2;
    let mut response = pin!(response);
    loop {
        let left = deadline.saturating_sub(runtime.now());
        if left.is_zero() {
            let why = format!("{} did not respond within {} ms", server(), limit.as_millis());
            return Err(ChannelError::Unknown(why));
        }
        if let Ok(response) = runtime.timeout(left.min(patience), &mut response).await {
            return response;
        }
        let left = deadline.saturating_sub(runtime.now());
        // A probe would outlast the limit.
        if left < patience {
            continue;
        }
        let probed = tokio::select! {
            biased;
            response = &mut response => return response,
            probed = runtime.timeout(patience, Box::pin(probe())) => probed,
        };
        // A rejection proves that the server is alive.
        if !matches!(probed, Ok(Ok(()) | Err(ChannelError::Refused { .. } | ChannelError::Full(_))))
        {
            return Err(ChannelError::Unknown(format!("{} is unresponsive", server())));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt;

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
        let response = async {
            runtime.sleep(after).await;
            Ok(7)
        };
        await_with_probe(runtime, || "store 1".to_owned(), LIMIT, Duration::ZERO, response, probe)
            .await
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_responds_to_probes_is_waited_for() {
        let runtime = TestRuntime::new();
        assert_eq!(run(&runtime, LIMIT - PROBE_DELAY, || ready(Ok(()))).await, Ok(7));
        let refused = || ready(Err(ChannelError::refused("what is that?")));
        assert_eq!(run(&runtime, LIMIT - PROBE_DELAY, refused).await, Ok(7));
        let late = run(&runtime, LIMIT * 2, || ready(Ok(()))).await.unwrap_err();
        assert_eq!(late.to_string(), "no response: store 1 did not respond within 3000 ms");
    }

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_server_fails_fast() {
        let runtime = TestRuntime::new();
        let unresponsive = run(&runtime, LIMIT / 2, pending).await.unwrap_err();
        assert_eq!(unresponsive.to_string(), "no response: store 1 is unresponsive");
        assert_eq!(runtime.now(), PROBE_DELAY * 2);
        // The response is still accepted while the probe is in flight.
        assert_eq!(run(&runtime, PROBE_DELAY * 3 / 2, pending).await, Ok(7));
    }

    #[tokio::test(start_paused = true)]
    async fn a_distant_server_has_time_for_its_round_trip() {
        let (runtime, round_trip) = (TestRuntime::new(), PROBE_DELAY * 3 / 2);
        let after = |delay| runtime.sleep(delay).map(Ok);
        let (response, probe) = (after(round_trip * 5), || after(round_trip));
        let waited = await_with_probe(&*runtime, String::new, LIMIT, round_trip, response, probe);
        assert_eq!(waited.await, Ok(()));
    }
}
