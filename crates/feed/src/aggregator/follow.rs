//! The loop of one feed: run a round, send what it has resolved, and wait until the next round is worthwhile.
//!
//! The queue to the consumer holds one response. A consumer that does not read therefore causes no rounds, and costs at
//! most one window of memory.

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_proto::cribwork::feed as wire;
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::FeedError;
use cribwork_types::feed::Position;
use cribwork_types::{BoxFuture, KeyRange, RuntimeExt, StoreId, Timestamp};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tonic::Status;

use super::plan::Plan;
use super::round::{RETRY, ROUND_TIMEOUT, Rounds};
use super::stores::is_final;
use super::window::Window;
use crate::parts::{CHANGE_OVERHEAD, FeedParts, bytes_limit};
use crate::store::wire_spans;

/// The memory in which an ordered feed sorts changes.
const WINDOW_BYTES: usize = 16 << 20;
/// A response to the consumer ends after this many bytes of changes.
const RESPONSE_BYTES: usize = 1 << 20;
/// The shortest time between the starts of two rounds, unless the feed is catching up.
const INTERVAL_MIN: Duration = Duration::from_millis(5);
/// The interval is this many times the duration of the last round, so that rounds yield to a busy cluster.
const INTERVAL_PER_ROUND: u32 = 5;
/// While locks allow no progress, the interval is at least the duration of the stall divided by this.
const STALL_DIVISOR: u32 = 8;
/// The longest interval while there are new commits.
const INTERVAL_MAX: Duration = Duration::from_millis(250);
/// The interval while there are none. These rounds only produce checkpoints.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The same for each range, if that is longer. A feed over many idle ranges gets slower, not more expensive.
const IDLE_INTERVAL_PER_RANGE: Duration = Duration::from_micros(500);

/// The responses to a consumer.
pub(crate) type Responses = mpsc::Sender<Result<wire::FollowResponse, Status>>;

/// One open feed.
pub(crate) struct Follower {
    rounds: Rounds,
    unordered: bool,
    responses: Responses,
    /// What has been sent.
    position: Position,
    /// The changes that have been sent in the current round.
    sent: usize,
    /// The `Wait` calls in flight, and their stores. They stay open across rounds.
    waits: FuturesUnordered<BoxFuture<StoreId>>,
    awaited: BTreeSet<StoreId>,
}

impl Follower {
    pub(crate) fn new(rounds: Rounds, unordered: bool, responses: Responses) -> Self {
        let (waits, awaited) = Default::default();
        Self {
            rounds,
            unordered,
            responses,
            position: Position::at(Timestamp::ZERO),
            sent: 0,
            waits,
            awaited,
        }
    }

    fn parts(&self) -> &FeedParts {
        self.rounds.stores.parts()
    }

    /// Sends the changes after `after`, or from now on, until an error occurs.
    pub(crate) async fn run(mut self, after: Option<Position>) -> Result<(), ServerError> {
        let (runtime, client) = (self.parts().runtime.clone(), self.parts().client.clone());
        // This round starts the stores' journals. A feed from now on then needs no scan, and any other only one.
        self.rounds.run(None, client.now().await?, ROUND_TIMEOUT).await?.complete()?;
        match after {
            Some(after) => self.position = after,
            None => self.send(Vec::new(), Some(Position::at(client.now().await?))).await?,
        }
        let mut advanced_at = runtime.now();
        loop {
            let (begun, from) = (runtime.now(), self.position.complete_ts());
            let round = self
                .rounds
                .run(Some(from), client.now().await?, ROUND_TIMEOUT)
                .await?
                .complete()?;
            let took = runtime.now().saturating_sub(begun);
            let ranges: u64 = round.responses.iter().map(|response| response.ranges).sum();
            self.sent = 0;
            if let Some(plan) = Plan::of(round.responses, from) {
                let (to, has_more) = (plan.to, plan.has_more);
                self.step(plan, from).await?;
                advanced_at = runtime.now();
                if has_more || self.position < Position::at(to) {
                    continue;
                }
            }
            let stalled = begun.saturating_sub(advanced_at) / STALL_DIVISOR;
            let interval =
                (took * INTERVAL_PER_ROUND).max(stalled).clamp(INTERVAL_MIN, INTERVAL_MAX);
            let left = |interval: Duration| (begun + interval).saturating_sub(runtime.now());
            runtime.sleep(left(interval)).await;
            if self.sent == 0 {
                let idle = IDLE_INTERVAL_PER_RANGE * u32::try_from(ranges).unwrap_or(u32::MAX);
                self.wait_for_commit(left(idle.max(IDLE_INTERVAL))).await;
            }
        }
    }

    /// Sends the changes of `plan`, or as many as fit into a window.
    async fn step(&mut self, plan: Plan, from: Timestamp) -> Result<(), ServerError> {
        let mut window = Window::new(self.position.clone(), plan.to, bytes_limit(WINDOW_BYTES, 12));
        self.take(plan.changes, &mut window).await?;
        for span in plan.scan.spans() {
            let mut rest = span.clone();
            loop {
                let page = self.scan(&rest, from, window.wants_to()).await?;
                self.take(page.changes, &mut window).await?;
                if page.next.is_empty() {
                    break;
                }
                rest.start = page.next;
            }
        }
        let (changes, reached) = window.finish();
        self.send(changes, Some(reached)).await
    }

    async fn take(
        &mut self,
        changes: Vec<wire::Change>,
        window: &mut Window,
    ) -> Result<(), ServerError> {
        if self.unordered {
            return self.send(changes, None).await;
        }
        changes.into_iter().for_each(|change| window.add(change));
        Ok(())
    }

    /// Scans one page, and retries while its range moves.
    async fn scan(
        &mut self,
        span: &KeyRange,
        from: Timestamp,
        to: Timestamp,
    ) -> Result<wire::ScanResponse, ServerError> {
        let (runtime, cluster_id) = (&self.parts().runtime, self.parts().cluster.get());
        let span = Some(span.clone().into());
        let request = wire::ScanRequest { cluster_id, span, from: from.get(), to: to.get() };
        let deadline = runtime.now() + ROUND_TIMEOUT;
        loop {
            match self.rounds.stores.scan(request.clone()).await {
                Ok(page) => return Ok(page),
                Err(error) if is_final(&error) => return Err(error),
                Err(error) if runtime.now() >= deadline => {
                    return Err(FeedError::Unavailable(format!(
                        "cannot scan for changes: {error}"
                    ))
                    .into());
                }
                Err(_) => runtime.sleep(RETRY).await,
            }
        }
    }

    /// Sends `changes`, followed by a checkpoint if they reach a whole timestamp.
    async fn send(
        &mut self,
        changes: Vec<wire::Change>,
        reached: Option<Position>,
    ) -> Result<(), ServerError> {
        self.sent += changes.len();
        self.parts().metrics.changes.inc_by(changes.len() as u64);
        let (mut response, mut bytes) = (wire::FollowResponse::default(), 0);
        for change in changes {
            if bytes >= bytes_limit(RESPONSE_BYTES, 3) {
                self.respond(std::mem::take(&mut response)).await?;
                bytes = 0;
            }
            bytes += CHANGE_OVERHEAD + change.key.len() + change.value.len();
            response.changes.push(change);
        }
        if let Some(reached) = reached {
            response.checkpoint = if reached.within.is_none() { reached.ts.get() } else { 0 };
            self.position = reached;
        }
        match response == wire::FollowResponse::default() {
            true => Ok(()),
            false => self.respond(response).await,
        }
    }

    async fn respond(&mut self, response: wire::FollowResponse) -> Result<(), ServerError> {
        self.responses.send(Ok(response)).await.map_err(|_| ServerError::Shutdown)
    }

    /// Waits until a store that leads some of the keys has a commit after the position, for at most `limit`.
    async fn wait_for_commit(&mut self, limit: Duration) {
        let after = self.position.complete_ts().get();
        for store in self.rounds.leaders.iter().filter(|store| self.awaited.insert(**store)) {
            let request = wire::WaitRequest { spans: wire_spans(&self.rounds.spans), after };
            self.waits.push(self.rounds.stores.wait(*store, request));
        }
        let runtime = self.parts().runtime.clone();
        let mut woken = runtime.timeout(limit, self.waits.next()).await.ok().flatten();
        while let Some(store) = woken {
            self.awaited.remove(&store);
            woken = self.waits.next().now_or_never().flatten();
        }
    }
}
