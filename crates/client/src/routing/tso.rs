//! Timestamp batching: all callers that arrive while a TSO request is in flight share the next request.
//!
//! Waiting for that request costs half a round trip on average. So if the placement driver is distant, several requests
//! are in flight.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{Runtime, RuntimeExt, Timestamp};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};

use crate::channel::{ChannelError, PdChannel};
use crate::routing::backoff::Backoff;

/// Most timestamps in one request; far below the 2^18 that fit into a millisecond.
const BATCH_MAX: usize = 4096;
/// From this round trip on, requests overlap. Below it, fewer requests save more than the wait costs.
const DISTANT: Duration = Duration::from_millis(1);
/// Most requests in flight. Each uses a stream of its own.
const TSO_IN_FLIGHT_MAX: usize = 4;
/// Most callers queued for the batching task.
const QUEUE_MAX: usize = 8192;

type Waiter = oneshot::Sender<Result<Timestamp, ChannelError>>;

/// Handle of the task that fetches timestamps. The task ends when the last handle is dropped.
#[derive(Clone)]
pub(crate) struct TsoBatcher {
    queue: mpsc::Sender<Waiter>,
}

impl TsoBatcher {
    /// Starts the task. A batch times out after `limit`.
    pub(crate) fn start(
        runtime: Arc<dyn Runtime>,
        pd: Arc<dyn PdChannel>,
        limit: Duration,
    ) -> Self {
        let (queue, waiters) = mpsc::channel(QUEUE_MAX);
        let task = Task { runtime: runtime.clone(), pd, limit };
        runtime.spawn(Box::pin(task.run(waiters)));
        Self { queue }
    }

    /// Returns a timestamp greater than all allocated before this call.
    pub(crate) async fn timestamp(&self) -> Result<Timestamp, ChannelError> {
        let ended = || ChannelError::Unsent("the runtime has shut down".to_owned());
        let (waiter, response) = oneshot::channel();
        self.queue.send(waiter).await.map_err(|_| ended())?;
        response.await.map_err(|_| ended())?
    }
}

struct Task {
    runtime: Arc<dyn Runtime>,
    pd: Arc<dyn PdChannel>,
    limit: Duration,
}

impl Task {
    async fn run(self, mut waiters: mpsc::Receiver<Waiter>) {
        let (mut batch, mut in_flight) = (Vec::new(), FuturesUnordered::new());
        // The shortest recent response time. Slower responses raise it only gradually, so it excludes queueing.
        let mut round_trip = Duration::ZERO;
        loop {
            let limit = if round_trip >= DISTANT { TSO_IN_FLIGHT_MAX } else { 1 };
            let has_room = in_flight.len() < limit;
            tokio::select! {
                biased;
                Some(took) = in_flight.next() => {
                    round_trip = Duration::min(took, round_trip + round_trip / 64 + DISTANT / 64);
                    continue;
                }
                count = waiters.recv_many(&mut batch, BATCH_MAX), if has_room => {
                    if count == 0 {
                        return;
                    }
                }
            }
            // Let other ready tasks join the batch.
            tokio::task::yield_now().await;
            while batch.len() < BATCH_MAX
                && let Ok(waiter) = waiters.try_recv()
            {
                batch.push(waiter);
            }
            batch.retain(|waiter| !waiter.is_closed());
            if !batch.is_empty() {
                in_flight.push(self.serve(std::mem::take(&mut batch)));
            }
        }
    }

    /// Responds to the waiters of one request. Returns how long that took.
    async fn serve(&self, batch: Vec<Waiter>) -> Duration {
        let (count, begun) = (batch.len() as u64, self.runtime.now());
        // The timestamp of a caller that has gone away is left unused.
        match self.ask(count as u32).await {
            Ok(last) => {
                let first = last.get().saturating_sub(count - 1);
                for (waiter, ts) in batch.into_iter().zip(first..) {
                    let _ = waiter.send(Ok(Timestamp(ts)));
                }
            }
            Err(error) => {
                for waiter in batch {
                    let _ = waiter.send(Err(error.clone()));
                }
            }
        }
        self.runtime.now().saturating_sub(begun)
    }

    async fn ask(&self, count: u32) -> Result<Timestamp, ChannelError> {
        let deadline = self.runtime.now().saturating_add(self.limit);
        let mut backoff = Backoff::default();
        loop {
            let left = deadline.saturating_sub(self.runtime.now());
            let error = match self.runtime.timeout(left, self.pd.tso(count)).await {
                Ok(Ok(last)) => return Ok(last),
                Ok(Err(error @ ChannelError::Refused { retryable: false, .. })) => {
                    return Err(error);
                }
                Ok(Err(error)) => error,
                Err(timed_out) => return Err(ChannelError::Unknown(timed_out.to_string())),
            };
            let pause = backoff.next(&*self.runtime);
            if self.runtime.now() + pause >= deadline {
                return Err(error);
            }
            self.runtime.sleep(pause).await;
        }
    }
}
