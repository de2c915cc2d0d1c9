//! The loop of one feed: run a round, send what it has resolved, and wait until the next round is worthwhile.
//!
//! The queue to the consumer holds one response. A consumer that does not read therefore causes no rounds, and costs at
//! most one window and a few pages of memory, and the scratch space of its backlog.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use cribwork_engine::DiskSpace;
use cribwork_proto::cribwork::feed as wire;
use cribwork_proto::cribwork::feed::cursors_server::Cursors;
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::FeedError;
use cribwork_types::feed::Position;
use cribwork_types::{BoxFuture, KeyRange, Runtime, RuntimeExt, StoreId, Timestamp, mutant};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tonic::{Request, Status};

use super::pace::{Finished, Pace};
use super::plan::Plan;
use super::round::{ROUND_TIMEOUT, Rounds};
use super::runs::Runs;
use super::scans::Scans;
use super::window::Window;
use crate::parts::{CHANGE_OVERHEAD, FeedParts, bytes_limit};
use crate::store::wire_spans;

/// The memory in which an ordered feed sorts changes.
const WINDOW_BYTES: usize = 16 << 20;
/// The full windows that one pass keeps on disk.
const RUNS_MAX: usize = 1024;
/// All feeds of a node together take at most its free disk space divided by this.
const SPILL_DIVISOR: u64 = 8;
/// A response to the consumer ends after this many bytes of changes.
const RESPONSE_BYTES: usize = 1 << 20;
/// How often a feed asks for the id of the history, while the cluster has none.
const HISTORY_POLL_MS: u64 = 5000;

/// The responses to a consumer.
pub(crate) type Responses = mpsc::Sender<Result<wire::FollowResponse, Status>>;

/// One open feed.
pub(crate) struct Follower {
    rounds: Rounds,
    unordered: bool,
    responses: Responses,
    /// The check of a starting position that may be from another cluster. A later restore can still refuse it.
    check: Option<wire::CheckRequest>,
    /// The id of the cluster's history, which holds for all timestamps below `history_until`.
    history_id: u64,
    history_until: Timestamp,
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
            check: None,
            history_id: 0,
            history_until: Timestamp::ZERO,
            position: Position::at(Timestamp::ZERO),
            sent: 0,
            waits,
            awaited,
        }
    }

    /// Repeats `check` in every round, unless the position is known to be of this cluster.
    pub(crate) fn checking(self, check: wire::CheckRequest) -> Self {
        let is_own = check.identified || check.after.as_ref().is_none_or(|after| after.ts == 0);
        Self { check: (!is_own && !mutant!("open-feed-outlives-restore")).then_some(check), ..self }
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
            None => {
                let now = self.round_end().await?;
                self.send(Vec::new(), Some(Position::at(now))).await?;
            }
        }
        let mut pace = Pace::default();
        loop {
            let (begun, from) = (runtime.now(), self.position.complete_ts());
            let to = self.round_end().await?;
            let round = self.rounds.run(Some(from), to, ROUND_TIMEOUT).await?;
            let responses = round.complete()?.responses;
            let took = runtime.now().saturating_sub(begun);
            let ranges = responses.iter().map(|response| response.ranges).sum();
            let is_blocked = responses.iter().any(|response| response.blocker.is_some());
            let plan = Plan::of(responses, from);
            let has_advanced = plan.is_some();
            self.sent = 0;
            if let Some(plan) = plan {
                let (to, has_more) = (plan.to, plan.has_more);
                self.step(plan, from).await?;
                if has_more || self.position < Position::at(to) {
                    continue;
                }
            }
            let next = pace.after(&Finished { begun, took, ranges, is_blocked, has_advanced });
            let pause = next.earliest.saturating_sub(runtime.now());
            if !pause.is_zero() {
                runtime.sleep(pause).await;
            }
            // A feed that is busy enough to be paced surely has more commits, and saves the calls.
            let limit = next.latest.saturating_sub(runtime.now());
            if (self.sent == 0 || pause.is_zero()) && !limit.is_zero() {
                self.wait_for_commit(limit).await;
            }
        }
    }

    /// A new timestamp, for which `history_id` holds. If the check passes, it is below the mark of any restore that would
    /// refuse the feed, so the consumer never gets a checkpoint at which it could resume after that restore.
    async fn round_end(&mut self) -> Result<Timestamp, ServerError> {
        let client = self.parts().client.clone();
        if self.check.is_none() {
            let now = client.now().await?;
            if now < self.history_until {
                return Ok(now);
            }
        }
        let check = Request::new(self.check.clone().unwrap_or_default());
        let cursors = self.parts().cursors.clone();
        let checked = cursors.check(check).await?.into_inner();
        let now = match checked.now {
            0 => client.now().await?,
            now => Timestamp(now),
        };
        self.history_id = checked.history_id;
        self.history_until = match checked.history_id {
            0 => Timestamp::new(now.physical_ms() + HISTORY_POLL_MS, 0),
            _ => Timestamp(checked.history_until),
        };
        Ok(now)
    }

    /// Sends the changes of `plan`, or as many as memory and scratch space can sort.
    async fn step(&mut self, plan: Plan, from: Timestamp) -> Result<(), ServerError> {
        let runs_max = bytes_limit(RUNS_MAX * CHANGE_OVERHEAD, 3) / CHANGE_OVERHEAD;
        let window =
            Window::new(self.position.clone(), plan.to, bytes_limit(WINDOW_BYTES, 12), runs_max);
        let mut window = self.take(plan.changes, window).await?;
        let (mut scans, stores) = (Scans::new(&plan.scans), self.rounds.stores.clone());
        loop {
            let (cluster_id, from, to) =
                (self.parts().cluster.get(), from.get(), window.wants_to().get());
            let scan = |span: KeyRange| {
                let request = wire::ScanRequest { cluster_id, span: Some(span.into()), from, to };
                stores.scan(request, ROUND_TIMEOUT)
            };
            let Some(changes) = scans.next(scan).await? else { break };
            window = self.take(changes, window).await?;
        }
        let (runtime, may_block) = (self.parts().runtime.clone(), window.has_spilled());
        let mut sorted = sort(&*runtime, may_block, move || window.finish()).await?;
        loop {
            let bytes = bytes_limit(RESPONSE_BYTES, 3);
            let (batch, rest) = sort(&*runtime, may_block, move || {
                let batch = sorted.next(bytes)?;
                // Freeing the scratch space may block too.
                let rest = (!batch.is_last).then_some(sorted);
                Ok((batch, rest))
            })
            .await?;
            self.send(batch.changes, Some(batch.reached)).await?;
            let Some(rest) = rest else { return Ok(()) };
            sorted = rest;
        }
    }

    async fn take(
        &mut self,
        changes: Vec<wire::Change>,
        mut window: Window,
    ) -> Result<Window, ServerError> {
        if self.unordered {
            return self.send(changes, None).await.map(|()| window);
        }
        let parts = self.rounds.stores.0.parts.clone();
        for change in changes {
            window.add(change);
            if window.is_full() {
                let (multi, spilled) = (parts.multi.clone(), parts.metrics.spilled_bytes.clone());
                let make_room = move || {
                    let may_grow = may_spill(spilled.get().unsigned_abs(), multi.disk_space());
                    window.make_room(may_grow, || Ok(Runs::new(multi.scratch()?, spilled)))?;
                    Ok(window)
                };
                window = sort(&*parts.runtime, true, make_room).await?;
            }
        }
        Ok(window)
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
            if response.checkpoint != 0 {
                response.cluster_id = self.parts().cluster.get();
            }
            self.position = reached;
        }
        match response == wire::FollowResponse::default() {
            true => Ok(()),
            false => self.respond(response).await,
        }
    }

    async fn respond(&mut self, response: wire::FollowResponse) -> Result<(), ServerError> {
        let response = wire::FollowResponse { history_id: self.history_id, ..response };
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

/// True if the node's feeds, which have `spilled` bytes on disk, may add a run.
fn may_spill(spilled: u64, disk: DiskSpace) -> bool {
    let wanted = spilled + WINDOW_BYTES as u64;
    disk.capacity_bytes == 0 || wanted <= (disk.available_bytes + spilled) / SPILL_DIVISOR
}

/// Runs a step of the sort, on the blocking pool if it `may_block`.
async fn sort<T: Send + 'static>(
    runtime: &dyn Runtime,
    may_block: bool,
    step: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ServerError> {
    let done = if may_block { runtime.blocking(step).await } else { step() };
    done.map_err(|error| {
        FeedError::Unavailable(format!("cannot sort changes on disk: {error}")).into()
    })
}
