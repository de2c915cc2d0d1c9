//! Health probes: tell a slow response from an unresponsive server (paused, partitioned or crashed), and both from a
//! slow link.
//!
//! A response may be slow because of a lock, a queue or an election. So the client does not cancel a slow request. It
//! sends a probe that a healthy server handles immediately, and that queues on the link as the request did:
//!
//! | While the probe is in flight | Cause | The client |
//! | --- | --- | --- |
//! | Its response arrives. | The server is slow. | Waits until the timeout. |
//! | Other bytes arrive. | The link is busy. | Does not count this *transfer time* against the timeout. |
//! | Nothing arrives. | The server is unresponsive. | Tries another server, if the request may be repeated. |

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use cribwork_types::{Runtime, RuntimeExt};

use crate::channel::ChannelError;

/// How long to wait for a response before probing, and for any byte after that. Far above the latency of a busy
/// server, and no longer than a leader election takes.
pub(crate) const PROBE_DELAY: Duration = Duration::from_millis(300);

/// The wait for one response. Instants are on the runtime's clock.
pub(crate) struct ResponseWait<'r> {
    runtime: &'r dyn Runtime,
    begun: Duration,
    limit: Duration,
    /// Transfer time does not extend the wait beyond this instant.
    latest: Duration,
    /// [`PROBE_DELAY`], and time for the round trip.
    patience: Duration,
    fails_fast: bool,
    transfer: Duration,
}

impl<'r> ResponseWait<'r> {
    /// Starts a wait of `limit` for a server that is `round_trip` away.
    pub(crate) fn new(runtime: &'r dyn Runtime, limit: Duration, round_trip: Duration) -> Self {
        Self {
            runtime,
            begun: runtime.now(),
            limit,
            latest: Duration::MAX,
            patience: PROBE_DELAY + round_trip * 2,
            fails_fast: true,
            transfer: Duration::ZERO,
        }
    }

    /// Ends the wait at `latest`, even during a transfer.
    pub(crate) fn ending_by(self, latest: Duration) -> Self {
        Self { latest, ..self }
    }

    /// Waits this long before each probe, and for any byte after it.
    pub(crate) fn probing_after(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Sets whether a failed probe ends the wait, as it does by default.
    pub(crate) fn failing_fast(self, fails_fast: bool) -> Self {
        Self { fails_fast, ..self }
    }

    /// How long data on the link has held up the probes.
    pub(crate) fn transfer(&self) -> Duration {
        self.transfer
    }

    /// True if the time is up.
    pub(crate) fn is_overdue(&self) -> bool {
        self.left().is_zero()
    }

    /// True if the wait has taken at least `time`. As on a server's clock, transfer time counts.
    pub(crate) fn lasted(&self, time: Duration) -> bool {
        self.runtime.now().saturating_sub(self.begun) >= time
    }

    fn left(&self) -> Duration {
        let due = self.begun.saturating_add(self.limit).saturating_add(self.transfer);
        due.min(self.latest).saturating_sub(self.runtime.now())
    }

    /// Waits for `response`. The result of `received` changes whenever bytes arrive from the server.
    ///
    /// # Errors
    /// The response's error, or [`ChannelError::Unknown`] on a timeout or a failed probe.
    pub(crate) async fn run<T, P>(
        &mut self,
        server: impl Fn() -> String + Send,
        response: impl Future<Output = Result<T, ChannelError>> + Send,
        probe: impl Fn() -> P + Send,
        received: impl Fn() -> u64 + Send + Sync,
    ) -> Result<T, ChannelError>
    where
        T: Send,
        P: Future<Output = Result<(), ChannelError>> + Send,
    {
        let (runtime, patience) = (self.runtime, self.patience);
        let mut response = pin!(response);
        loop {
            let left = self.left();
            if left.is_zero() {
                return Err(self.timeout_error(&server()));
            }
            if let Ok(response) = runtime.timeout(left.min(patience), &mut response).await {
                return response;
            }
            // A probe would outlast the limit.
            if self.left() < patience {
                continue;
            }
            let probing = Box::pin(self.is_alive(probe(), &received));
            let is_alive = tokio::select! {
                biased;
                response = &mut response => return response,
                is_alive = probing => is_alive,
            };
            if !is_alive && self.fails_fast {
                return Err(ChannelError::Unknown(format!("{} is unresponsive", server())));
            }
        }
    }

    /// Waits for the response to `probe` or the timeout, and records the transfer time.
    async fn is_alive(
        &mut self,
        probe: impl Future<Output = Result<(), ChannelError>> + Send,
        received: &(impl Fn() -> u64 + Sync),
    ) -> bool {
        let (runtime, before) = (self.runtime, self.transfer);
        let (sent, mut seen) = (runtime.now(), received());
        let mut probe = pin!(probe);
        while !self.is_overdue() {
            let tick = self.left().min(self.patience);
            if let Ok(probed) = runtime.timeout(tick, &mut probe).await {
                // A rejection proves that the server is alive.
                return !matches!(probed, Err(ChannelError::Unsent(_) | ChannelError::Unknown(_)));
            }
            let count = received();
            if count != seen {
                seen = count;
                self.transfer = before + runtime.now().saturating_sub(sent);
            } else if self.transfer == before && self.fails_fast {
                // A transfer that has begun may pause for longer, as when TCP resends packets.
                return false;
            }
        }
        true
    }

    fn timeout_error(&self, server: &str) -> ChannelError {
        let (now, limit_ms) = (self.runtime.now(), self.limit.as_millis());
        ChannelError::Unknown(match now >= self.latest && !self.transfer.is_zero() {
            true => {
                let waited_ms = now.saturating_sub(self.begun).as_millis();
                format!("the link to {server} was still busy with data after {waited_ms} ms")
            }
            false => format!("{server} did not respond within {limit_ms} ms"),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt;

    use super::*;
    use crate::testing::TestRuntime;

    const LIMIT: Duration = Duration::from_secs(3);

    fn wait(runtime: &TestRuntime) -> ResponseWait<'_> {
        ResponseWait::new(runtime, LIMIT, Duration::ZERO)
    }

    /// The response arrives `after` that long, and bytes flow until the instant `flows_until`.
    async fn run<P>(
        mut wait: ResponseWait<'_>,
        after: Duration,
        flows_until: Duration,
        probe: impl Fn() -> P + Send,
    ) -> Result<(), String>
    where
        P: Future<Output = Result<(), ChannelError>> + Send,
    {
        let runtime = wait.runtime;
        let received = || runtime.now().min(flows_until).as_millis() as u64;
        let server = || "store 1".to_owned();
        let outcome = wait.run(server, runtime.sleep(after).map(Ok), probe, received).await;
        outcome.map_err(|error| error.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_responds_to_probes_is_waited_for() {
        let (runtime, after) = (TestRuntime::new(), LIMIT - PROBE_DELAY);
        assert_eq!(run(wait(&runtime), after, Duration::ZERO, || ready(Ok(()))).await, Ok(()));
        let refused = || ready(Err(ChannelError::refused("what is that?")));
        assert_eq!(run(wait(&runtime), after, Duration::ZERO, refused).await, Ok(()));
        // The responses to other requests do not extend the wait.
        let late = run(wait(&runtime), LIMIT * 2, Duration::MAX, || ready(Ok(()))).await;
        assert_eq!(late.unwrap_err(), "no response: store 1 did not respond within 3000 ms");
    }

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_server_fails_fast() {
        let (runtime, never) = (TestRuntime::new(), Duration::ZERO);
        let unresponsive = run(wait(&runtime), LIMIT / 2, never, pending).await;
        assert_eq!(unresponsive.unwrap_err(), "no response: store 1 is unresponsive");
        assert_eq!(runtime.now(), PROBE_DELAY * 2);
        // The response is still accepted while the probe is in flight.
        assert_eq!(run(wait(&runtime), PROBE_DELAY * 3 / 2, never, pending).await, Ok(()));
        let patient = wait(&runtime).failing_fast(false);
        assert_eq!(run(patient, LIMIT / 2, never, pending).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_distant_server_has_time_for_its_round_trip() {
        let (runtime, round_trip) = (TestRuntime::new(), PROBE_DELAY * 3 / 2);
        let wait = ResponseWait::new(&*runtime, LIMIT, round_trip);
        let probe = || runtime.sleep(round_trip).map(Ok);
        assert_eq!(run(wait, round_trip * 5, Duration::ZERO, probe).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_ends_only_by_silence_or_at_the_deadline() {
        let (runtime, long) = (TestRuntime::new(), LIMIT * 10);
        // The bytes pause for half the limit before the response is complete.
        assert_eq!(run(wait(&runtime), long, long - LIMIT / 2, pending).await, Ok(()));

        let silent_from = runtime.now() + long;
        assert!(run(wait(&runtime), long * 2, silent_from, pending).await.is_err());
        assert!(runtime.now() <= silent_from + LIMIT, "{:?}", runtime.now());

        let bounded = wait(&runtime).ending_by(runtime.now() + LIMIT * 2);
        let why = run(bounded, long, Duration::MAX, pending).await.unwrap_err();
        assert_eq!(why, "no response: the link to store 1 was still busy with data after 6000 ms");
    }
}
