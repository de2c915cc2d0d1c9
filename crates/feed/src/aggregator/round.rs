//! A round: asks the stores until their responses cover a feed's spans.

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_mvcc::KeySpan;
use cribwork_proto::cribwork::feed as wire;
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::FeedError;
use cribwork_types::{RuntimeExt, SpanSet, StoreId, Timestamp, mutant};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::scope::FeedScope;
use super::stores::{Stores, is_final};
use crate::store::{span_set, wire_spans};

/// A round that takes longer ends the feed. The consumer then tries another node, which may reach more stores.
pub(super) const ROUND_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a status request waits for ranges without a leader.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a slow store keeps the others from being asked for its keys.
const ATTEMPT: Duration = Duration::from_millis(250);
/// The pause before the third and later attempts of a round.
const RETRY: Duration = Duration::from_millis(25);
/// How often the stores that lead nothing are asked too. That keeps their journals running for a failover.
const ASK_ALL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of unavailable ranges that a status names.
const UNAVAILABLE_MAX: usize = 8;

/// The responses of one round.
pub(super) struct Round {
    pub(super) responses: Vec<wire::ResolveResponse>,
    /// The keys that no response covers.
    missing: SpanSet,
    last_error: Option<ServerError>,
}

impl Round {
    /// Fails if some keys have no response.
    pub(super) fn complete(self) -> Result<Self, ServerError> {
        if self.missing.is_empty() {
            return Ok(self);
        }
        let cause = self.last_error.map(|error| format!(": {error}")).unwrap_or_default();
        Err(FeedError::Unavailable(format!("some ranges have no leader that responds{cause}"))
            .into())
    }
}

/// Runs the rounds over one set of keys.
pub(crate) struct Rounds {
    pub(super) stores: Stores,
    /// Encoded.
    pub(super) spans: SpanSet,
    /// The stores that led some of the keys in the last round.
    pub(super) leaders: BTreeSet<StoreId>,
    ask_all_at: Duration,
    scope: FeedScope,
    /// The hash of the ranges for which the keyspaces were last looked up.
    fences: u64,
}

impl Rounds {
    /// Prepares for the user keys in `spans`.
    pub(crate) fn new(stores: Stores, spans: &SpanSet) -> Self {
        let spans = spans.spans().iter().map(|span| KeySpan::of(span).encoded().clone()).collect();
        let (leaders, ask_all_at) = (BTreeSet::new(), Duration::ZERO);
        Self { stores, spans, leaders, ask_all_at, scope: FeedScope::V1, fences: 0 }
    }

    /// Follows the keys of `scope`, instead of those outside keyspaces.
    pub(crate) fn in_scope(self, scope: FeedScope) -> Self {
        Self { scope, ..self }
    }

    /// Asks for the changes above `from`, up to `to`, for at most `limit`. Without `from`, it asks only for locks.
    pub(super) async fn run(
        &mut self,
        from: Option<Timestamp>,
        to: Timestamp,
        limit: Duration,
    ) -> Result<Round, ServerError> {
        loop {
            let round = self.ask(from, to, limit).await;
            let sum =
                |it: &Round| it.responses.iter().map(|it| it.fences).fold(0, u64::wrapping_add);
            let fences = round.as_ref().map_or(0, sum);
            // A keyspace has commits only after its ranges were fenced. A failure may be due to its deletion.
            if (round.is_ok() && fences == self.fences) || mutant!("feed-shows-keyspace") {
                return round;
            }
            let spans = match self.scope.narrow(self.stores.parts(), &self.spans).await {
                Ok(spans) => spans,
                Err(error) => return round.and(Err(error)),
            };
            self.fences = fences;
            if std::mem::replace(&mut self.spans, spans) == self.spans {
                return round;
            }
        }
    }

    async fn ask(
        &mut self,
        from: Option<Timestamp>,
        to: Timestamp,
        limit: Duration,
    ) -> Result<Round, ServerError> {
        let parts = self.stores.parts();
        let (runtime, begun) = (&parts.runtime, parts.runtime.now());
        parts.metrics.rounds.inc();
        let mut targets: Vec<StoreId> = std::mem::take(&mut self.leaders).into_iter().collect();
        if begun >= self.ask_all_at {
            (targets, self.ask_all_at) = (self.stores.all(), begun + ASK_ALL_INTERVAL);
        }
        let mut round =
            Round { responses: Vec::new(), missing: self.spans.clone(), last_error: None };
        let (mut asked, mut calls) = (BTreeSet::new(), FuturesUnordered::new());
        for attempt in 0.. {
            let request = wire::ResolveRequest {
                cluster_id: parts.cluster.get(),
                spans: wire_spans(&round.missing),
                from: from.unwrap_or_default().get(),
                to: to.get(),
                confirm: attempt > 0,
                status_only: from.is_none(),
            };
            let idle = targets.iter().filter(|store| asked.insert(**store));
            calls.extend(idle.map(|store| self.stores.resolve(*store, request.clone())));
            let until = runtime.now() + parts.multi.timeout_for(ATTEMPT, 1);
            while !round.missing.is_empty()
                && let Ok(Some((store, result))) =
                    runtime.timeout(until.saturating_sub(runtime.now()), calls.next()).await
            {
                asked.remove(&store);
                match result {
                    Ok(response) if response.covered.is_empty() => {}
                    Ok(mut response) => {
                        round.missing =
                            round.missing.without(&span_set(std::mem::take(&mut response.covered)));
                        round.responses.push(response);
                        self.leaders.insert(store);
                    }
                    Err(error) if is_final(&error) => return Err(error),
                    Err(error) => round.last_error = Some(error),
                }
            }
            if mutant!("feed-untiled") && attempt > 0 {
                round.missing = SpanSet::default();
            }
            if round.missing.is_empty() || runtime.now() >= begun + limit {
                break;
            }
            if attempt > 0 {
                runtime.sleep(RETRY).await;
            }
            targets = self.stores.all();
        }
        Ok(round)
    }

    /// Reports what would hold back a feed over these keys.
    pub(crate) async fn status(mut self) -> Result<wire::StatusResponse, ServerError> {
        let client = self.stores.parts().client.clone();
        let now = client.now().await?;
        let Round { responses, mut missing, .. } = self.run(None, now, STATUS_TIMEOUT).await?;
        let earliest = responses.iter().min_by_key(|response| response.resolved);
        let mut status = wire::StatusResponse {
            now: now.get(),
            resolved: earliest.map_or(now.get(), |response| response.resolved),
            blocker: earliest.and_then(|response| response.blocker.clone()),
            unavailable: !missing.is_empty(),
            unavailable_ranges: Vec::new(),
            destroyed_at: responses.iter().map(|it| it.destroyed_at).max().unwrap_or_default(),
        };
        while status.unavailable_ranges.len() < UNAVAILABLE_MAX
            && let Some(first) = missing.spans().first()
            && let Ok(found) = client.locate(&first.start).await
        {
            status.unavailable_ranges.push(found.range.get());
            missing = missing.without(&SpanSet::from_iter([found.span]));
        }
        Ok(status)
    }
}
