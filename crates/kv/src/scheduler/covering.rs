//! Serves the raw keys that a covering region has beyond its range (decision 0066).
//!
//! The store either redirects the client to the true ranges, or relays the request: it sends each range its part, as a
//! client would. A relay serves the whole span that the client believes in, so it needs no leadership of its own.
//!
//! Invariant: a relay returns a region error only if no part of a write was or may be applied.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_auth::Work;
use cribwork_proto::bounds::{BoundsView, covered_beyond};
use cribwork_proto::errorpb;
use cribwork_proto::kvrpcpb::Context;
use cribwork_router::{ClientCache, Route};
use cribwork_rpc::dialect::Dialect;
use cribwork_types::limits::REFUSED;
use cribwork_types::{BoxFuture, KeyRange, RangeDescriptor, ReplicaDescriptor, RuntimeExt, mutant};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Request;

use crate::request::call::{Call, Relay as SendPart};
use crate::request::context::may_be_covering;
use crate::request::failure::{self, Failure, UNDETERMINED};
use crate::request::kind::Kind;
use crate::request::origin::Origin;
use crate::request::response::{ErrorField, KvResponse};
use crate::scheduler::Scheduler;
use crate::scheduler::authorization::requests;
use crate::scheduler::budget::{Allowance, HEADROOM_BYTES};
use crate::trace::Stage;

/// A client that may be able to route by raw bounds is redirected on one in this many requests. The others are relayed,
/// so that a client which meets the covering region again still makes progress.
const REDIRECT_ONE_IN: u64 = 8;
/// Routes that a store keeps for relays.
const ROUTES_MAX: usize = 32 << 10;
/// Relayed reads of many rows in flight. Each holds one response that the budget has not counted yet.
const ROW_READS_MAX: usize = 8;
/// How long one part is retried. TiKV's Rust client gives a request 2 s.
const RETRY_LIMIT: Duration = Duration::from_millis(1500);
/// Backoff between attempts, after the first retry.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long a range's leader may take for one part. A checksum reads the whole range.
const CALL_LIMIT: Duration = Duration::from_secs(20);

type Outcome<C> = BoxFuture<Result<<C as Call>::Response, Failure>>;

/// How a covering region serves one kind of request.
pub(crate) struct Covering<C: Call> {
    pub(super) reaches: fn(&C, &KeyRange) -> bool,
    pub(super) is_reverse: fn(&C) -> bool,
    pub(super) relay: fn(C, Arc<RangeDescriptor>, Arc<Scheduler>, Origin) -> Outcome<C>,
}

/// A raw request that can be divided among ranges.
pub(crate) trait Divisible: Call {
    /// The value of [`Command::COVERING`](crate::scheduler::command::Command::COVERING).
    const DIVIDED: Option<Covering<Self>> = Some(Covering {
        reaches: Self::reaches,
        is_reverse: Self::is_reverse,
        relay: |command, range, scheduler, origin| {
            let relay = Relay::new(scheduler, &range, command.context(), origin);
            Box::pin(async move { Stage::Replication.wait(pin!(command.relay(&relay))).await })
        },
    });

    /// True if the request names a key of `span`.
    fn reaches(&self, span: &KeyRange) -> bool;

    /// True for a reverse scan. It is never redirected, because its client would look up the region's end again.
    fn is_reverse(&self) -> bool {
        false
    }

    /// Sends each range its part, and combines the responses.
    fn relay(self, relay: &Relay) -> impl Future<Output = Result<Self::Response, Failure>> + Send;
}

/// A request that a relay sends to one range.
pub(crate) trait Part: Call + Clone {
    /// Its RPC.
    const SEND: SendPart<Self, Self::Response>;

    /// The context, which the relay fills.
    fn context_slot(&mut self) -> &mut Option<Context>;
}

/// What the relays of one store share.
pub(super) struct RelayState {
    routes: Mutex<ClientCache>,
    /// Counts the requests that could be redirected.
    redirectable: AtomicU64,
    row_reads: Semaphore,
}

impl Default for RelayState {
    fn default() -> Self {
        Self {
            routes: Mutex::new(ClientCache::new(ROUTES_MAX)),
            redirectable: AtomicU64::new(0),
            row_reads: Semaphore::new(ROW_READS_MAX),
        }
    }
}

impl Scheduler {
    /// The addressed range, if the client sees it as a covering region and the command `reaches` beyond it.
    pub(super) fn covering_range<C: Call>(
        &self,
        command: &C,
        reaches: fn(&C, &KeyRange) -> bool,
    ) -> Option<Arc<RangeDescriptor>> {
        if !may_be_covering(command.context()) {
            return None;
        }
        let target = self.target(command.context()).ok()?;
        let range = target.replica.descriptor();
        let beyond = covered_beyond(&range.span)?;
        let is_current = || target.check_version(&self.multi, range.epoch).is_ok();
        (reaches(command, &beyond) && is_current()).then_some(range)
    }

    /// The error that makes a client leave the covering region of `range`, unless its request is to be relayed.
    ///
    /// client-go replaces the region with the one in the error. The other clients only drop it, and get it again if
    /// their next lookup is for an encoding.
    pub(super) fn redirect(&self, range: &RangeDescriptor, origin: &Origin) -> Option<Failure> {
        let is_due = || {
            let count = self.relays.redirectable.fetch_add(1, Ordering::Relaxed);
            (count + 1).is_multiple_of(REDIRECT_ONE_IN)
        };
        let instead = match origin.dialect {
            Dialect::Go => BoundsView::Raw.show(range.into()),
            _ if origin.accepts_raw_bounds && is_due() => None,
            _ => return None,
        };
        let message = format!("the raw keys after range {} have ranges of their own", range.id);
        Some(failure::look_up_again(message, instead))
    }
}

/// Where a part goes.
#[derive(Clone, Copy)]
pub(crate) enum Place<'k> {
    /// To the range that contains the key.
    At(&'k Bytes),
    /// To the range that contains the keys just below the key.
    Below(&'k Bytes),
}

/// The relay of one request.
pub(crate) struct Relay {
    scheduler: Arc<Scheduler>,
    /// The covering region.
    pub(crate) shown: RangeDescriptor,
    context: Context,
    origin: Origin,
}

/// The response to a part, or the reason to send it again.
type Attempt<A> = Result<A, String>;

impl Relay {
    fn new(
        scheduler: Arc<Scheduler>,
        range: &RangeDescriptor,
        context: Option<&Context>,
        origin: Origin,
    ) -> Self {
        scheduler.metrics.covering_relays.inc();
        let mut shown = range.clone();
        shown.span.end = cribwork_types::key::ceiling(&range.span.end);
        let context = context.cloned().unwrap_or_default();
        let mut context = Context { term: 0, replica_read: false, stale_read: false, ..context };
        BoundsView::Exact.mark(&mut context);
        Self { scheduler, shown, context, origin }
    }

    /// Waits for a turn to read many rows. Returns it, with the allowance for the whole response.
    pub(crate) async fn begin_rows(&self) -> (Option<SemaphorePermit<'_>>, Allowance<'_>) {
        let turn = self.scheduler.relays.row_reads.acquire().await.ok();
        (turn, Allowance::new(&self.scheduler, &self.origin))
    }

    /// Charges the user for `bytes` that ranges have read and the response does not hold.
    pub(crate) fn charge(&self, bytes: usize) {
        if let Some(tenant) = &self.origin.tenant {
            tenant.charge(Work::Ordinary, self.scheduler.runtime.now(), requests(bytes));
        }
    }

    /// The end of the range that contains `key`, as far as it is known now.
    pub(crate) async fn end_of(&self, key: &Bytes) -> Option<Bytes> {
        Some(self.route(Place::At(key)).await.ok()?.descriptor.span.end.clone())
    }

    /// Sends the range at `place` the part that `build` makes for its span, with retries. Returns that span and the
    /// response. The caller has been authorized, so the part is sent as the node's own request.
    pub(crate) async fn send<P: Part>(
        &self,
        place: Place<'_>,
        build: impl Fn(&KeyRange) -> P + Send,
    ) -> Result<(KeyRange, P::Response), Failure> {
        let runtime = &self.scheduler.runtime;
        let (deadline, mut pause) = (runtime.now() + RETRY_LIMIT, Duration::ZERO);
        loop {
            let why = match self.route(place).await {
                Ok(route) => {
                    let part = build(&route.descriptor.span);
                    match self.attempt(&route, part).await? {
                        Ok(response) => return Ok((route.descriptor.span.clone(), response)),
                        Err(why) => why,
                    }
                }
                Err(why) => why,
            };
            if runtime.now() >= deadline {
                return Err(failure::back_off(self.shown.id, format!("cannot relay: {why}")));
            }
            runtime.sleep(std::mem::replace(&mut pause, RETRY_PAUSE)).await;
        }
    }

    async fn route(&self, place: Place<'_>) -> Attempt<Route> {
        let (Place::At(key) | Place::Below(key)) = place;
        let cached = self.scheduler.relays.routes.lock().route(key);
        let route = match cached {
            Some(route) => route,
            None => self.look_up(key, false).await?,
        };
        if matches!(place, Place::At(_)) || route.descriptor.span.start != *key {
            return Ok(route);
        }
        let previous = self.look_up(key, true).await?;
        if previous.descriptor.span.end == *key {
            return Ok(previous);
        }
        self.scheduler.relays.routes.lock().on_gone(route.descriptor.id);
        Err("the ranges around a bound are changing".to_owned())
    }

    async fn look_up(&self, key: &Bytes, previous: bool) -> Attempt<Route> {
        let found = self.scheduler.ranges.find_range(key.clone(), previous).await;
        let route = found.map_err(|error| error.to_string())?;
        self.scheduler.relays.routes.lock().insert(route.descriptor.clone(), route.leader);
        Ok(route)
    }

    /// Sends a part once.
    async fn attempt<P: Part>(
        &self,
        route: &Route,
        mut part: P,
    ) -> Result<Attempt<P::Response>, Failure> {
        let (scheduler, range) = (&self.scheduler, &route.descriptor);
        let forget = |why: String| {
            scheduler.relays.routes.lock().on_gone(range.id);
            why
        };
        let is_live = |it: &ReplicaDescriptor| {
            it.store == scheduler.store || scheduler.multi.store_is_live(it.store)
        };
        let Some(leader) = route.leader.filter(is_live) else {
            return Ok(Err(forget(format!("range {} has no live leader", range.id))));
        };
        #[expect(clippy::disallowed_methods, reason = "`checked` reads every error field")]
        let client = match scheduler.ranges.store_client(leader.store).await {
            Ok(client) => client,
            Err(error) => return Ok(Err(forget(error.to_string()))),
        };
        let source = part.context_slot().take().map(|it| it.request_source);
        *part.context_slot() = Some(Context {
            region_id: range.id.get(),
            region_epoch: Some(range.epoch.into()),
            peer: Some(leader.into()),
            cluster_id: scheduler.cluster.get(),
            request_source: source.unwrap_or_else(|| self.context.request_source.clone()),
            ..self.context.clone()
        });
        let bytes_max =
            scheduler.admission.responses().response_bytes_max().saturating_add(HEADROOM_BYTES);
        let call = (P::SEND)(client.max_decoding_message_size(bytes_max), Request::new(part));
        let why = match scheduler.runtime.timeout(CALL_LIMIT, call).await {
            Ok(Ok(response)) => return self.checked(range, response.into_inner()),
            Ok(Err(status)) => status.message().to_owned(),
            Err(timed_out) => timed_out.to_string(),
        };
        lost::<P>(forget(format!("relayed to store {}: {why}", leader.store))).map(Err)
    }

    /// Turns the error fields of a response into a failure, or into a reason to retry.
    fn checked<A: KvResponse>(
        &self,
        range: &RangeDescriptor,
        mut response: A,
    ) -> Result<Attempt<A>, Failure> {
        if let Some(error) = response.region_error().take() {
            return self.on_region_error(range, error).map(Err);
        }
        let key_error = match response.error_field() {
            ErrorField::Text(text) if text.is_empty() => None,
            ErrorField::Text(text) => {
                return Err(match text.strip_prefix(UNDETERMINED) {
                    Some(why) => Failure::Undetermined(why.to_owned()),
                    None => Failure::Refused(text.clone()),
                });
            }
            ErrorField::Key(error) => error.take(),
            ErrorField::Keys(errors) => errors.pop().map(Box::new),
            ErrorField::Pairs(pairs) => pairs.iter_mut().find_map(|pair| pair.error.take()),
        };
        key_error.map_or(Ok(Ok(response)), |error| Err(Failure::Key(error)))
    }

    /// Corrects the route and returns the reason to retry. Errors that say nothing about routes go to the client.
    fn on_region_error(
        &self,
        range: &RangeDescriptor,
        error: Box<errorpb::Error>,
    ) -> Result<String, Failure> {
        if let Some(refusal) = error.message.strip_prefix(REFUSED) {
            return Err(Failure::Refused(refusal.to_owned()));
        }
        if error.server_is_busy.is_some()
            || error.disk_full.is_some()
            || error.raft_entry_too_large.is_some()
        {
            return Err(Failure::Region(error));
        }
        let hint = error.not_leader.as_ref().and_then(|it| it.leader?.try_into().ok());
        let mut routes = self.scheduler.relays.routes.lock();
        match hint {
            Some(leader) => routes.on_not_leader(range.id, range.epoch, Some(leader)),
            None => routes.on_gone(range.id),
        }
        Ok(error.message)
    }
}

/// What follows from a part without a response: a read is retried, and a write has an unknown outcome.
fn lost<P: Call>(why: String) -> Result<String, Failure> {
    match P::KIND {
        // Clients repeat a failed RPC, and a repeated compare-and-swap would fail against its own write.
        Kind::RawCompareAndSwap => Err(Failure::Undetermined(why)),
        _ if P::RELAY.is_some() && !mutant!("relay-repeats-write") => {
            Err(Failure::RelayFailed(why))
        }
        _ => Ok(why),
    }
}

#[cfg(test)]
mod tests {
    use cribwork_proto::kvrpcpb::{RawCasRequest, RawPutRequest, RawScanRequest};

    use super::*;

    #[test]
    fn only_a_read_is_sent_again_after_a_lost_response() {
        assert!(lost::<RawScanRequest>(String::new()).is_ok());
        let put = lost::<RawPutRequest>(String::new());
        assert!(matches!(put, Err(Failure::RelayFailed(_))), "a write may be applied twice");
        assert!(matches!(lost::<RawCasRequest>(String::new()), Err(Failure::Undetermined(_))));
    }
}
