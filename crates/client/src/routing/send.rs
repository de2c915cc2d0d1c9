//! Sending a request to its range: look up the route, send, update the route cache from the region error, and retry.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::bounds::BoundsView;
use cribwork_proto::keyspace::set_scope;
use cribwork_proto::{errorpb, kvrpcpb, metapb};
use cribwork_router::Route;
use cribwork_types::limits::REFUSED;
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, hold_up};
use cribwork_types::{RangeDescriptor, RangeId, ReplicaDescriptor, RuntimeExt, StoreId};
use futures_util::StreamExt;

use crate::ClientError;
use crate::channel::DENIED;
use crate::channel::health_probe::ResponseWait;
use crate::channel::{ChannelError, StoreChannel, region};
use crate::routing::call::{Call, RetryDelay, RetryReason};
use crate::routing::core::Core;
use crate::routing::overload::{feedback_of, load_of, store_limit};
use crate::routing::request::{Effect, RangeRequest, WireResponse};
use crate::routing::stores::Slot;

/// Most concurrent requests of one call.
pub(crate) const PARALLEL_MAX: usize = 32;
/// Most bytes of keys and values in one request to one range. It keeps a command far below the size limit of a log
/// entry, and spreads a large batch over several proposals.
pub(crate) const REQUEST_BYTES_MAX: usize = 512 * 1024;
/// Most keys in one request to one range.
pub(crate) const REQUEST_KEYS_MAX: usize = 4096;

/// One part of a request that may span ranges.
pub(crate) trait Item: Clone + Send + 'static {
    /// Returns the key that is compared with range bounds.
    fn route_key(&self) -> Bytes;
    /// Returns the size of the key and value in bytes.
    fn size_bytes(&self) -> usize;
    /// Splits off and returns the part at or above `bound`, the end of the range that contains the route key. Single
    /// keys are never split.
    fn cut(&mut self, _bound: &Bytes) -> Option<Self> {
        None
    }
}

/// The result of one attempt: a response, or a reason to retry.
pub(crate) type Attempt<T> = Result<T, RetryReason>;

impl Core {
    /// Returns the range that contains `key`, from the cache or the placement driver.
    pub(crate) async fn route(&self, call: &mut Call, key: &Bytes) -> Result<Route, ClientError> {
        let cached = self.cache.read().route(key);
        match cached {
            Some(route) => Ok(route),
            // A future is as large as the largest future that it awaits, and is copied as a whole. So rare paths are
            // boxed, here and elsewhere on the request path.
            None => Box::pin(self.look_up(call, key)).await,
        }
    }

    async fn look_up(&self, call: &mut Call, key: &Bytes) -> Result<Route, ClientError> {
        loop {
            if let Some(route) = self.cache.read().route(key) {
                return Ok(route);
            }
            let asked = key.clone();
            let location = self
                .call_pd(call, move |pd| {
                    let key = asked.clone();
                    async move { pd.get_region(key).await }
                })
                .await?;
            if let Some(location) = location.filter(|location| location.range.span.contains(key)) {
                let route = self.cache_route(location);
                if route.descriptor.span.contains(key) {
                    return Ok(route);
                }
            }
            let reason = RetryReason::new(RetryDelay::Grow, "no known range contains the key");
            call.pause(&*self.runtime, vec![reason]).await?;
        }
    }

    /// Returns the range that contains the keys just below `bound`.
    pub(crate) async fn route_below(
        &self,
        call: &mut Call,
        bound: &Bytes,
    ) -> Result<Route, ClientError> {
        loop {
            let route = self.route(call, bound).await?;
            if route.descriptor.span.start != *bound {
                return Ok(route);
            }
            let asked = bound.clone();
            let location = self
                .call_pd(call, move |pd| {
                    let key = asked.clone();
                    async move { pd.get_prev_region(key).await }
                })
                .await?;
            if let Some(location) = location.filter(|location| location.range.span.end == *bound) {
                let route = self.cache_route(location);
                if route.descriptor.span.end == *bound {
                    return Ok(route);
                }
            }
            // A split or merge happened between the two lookups.
            self.cache.write().on_gone(route.descriptor.id);
            let reason =
                RetryReason::new(RetryDelay::Grow, "the ranges around the bound are changing");
            call.pause(&*self.runtime, vec![reason]).await?;
        }
    }

    /// Sends one request to the range that contains `key`, with retries.
    pub(crate) async fn send_key<R: RangeRequest>(
        &self,
        call: &mut Call,
        key: &Bytes,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        loop {
            let route = self.route(call, key).await?;
            match self.attempt(call, &route, request.clone()).await? {
                Ok(response) => return Ok(response),
                Err(reason) => call.pause(&*self.runtime, vec![reason]).await?,
            }
        }
    }

    /// Like [`Core::send_grouped`], for requests that lock each key. Each lock stores the primary key, which counts
    /// towards the request size. `on_response` is called for each response as it arrives.
    pub(crate) async fn send_locking<R: RangeRequest>(
        &self,
        call: &mut Call,
        mutations: Vec<kvrpcpb::Mutation>,
        primary: &Bytes,
        build: impl Fn(&[kvrpcpb::Mutation]) -> R + Send + Sync,
        on_response: impl Fn(&[kvrpcpb::Mutation], &R::Response) + Send + Sync,
    ) -> Result<Vec<(Vec<kvrpcpb::Mutation>, R::Response)>, ClientError> {
        self.send_in_parts(call, mutations, primary.len(), build, on_response).await
    }

    /// Groups `items` by range, sends one request per group concurrently, and regroups and resends those that need a
    /// retry. Every item is in exactly one returned group. A span is split at range bounds, and each part is in one
    /// group.
    pub(crate) async fn send_grouped<I: Item, R: RangeRequest>(
        &self,
        call: &mut Call,
        items: Vec<I>,
        build: impl Fn(&[I]) -> R + Send + Sync,
    ) -> Result<Vec<(Vec<I>, R::Response)>, ClientError> {
        self.send_in_parts(call, items, 0, build, |_, _| {}).await
    }

    /// `extra` is the number of bytes that each item adds to a command on top of its own size.
    async fn send_in_parts<I: Item, R: RangeRequest>(
        &self,
        call: &mut Call,
        mut items: Vec<I>,
        extra: usize,
        build: impl Fn(&[I]) -> R + Send + Sync,
        on_response: impl Fn(&[I], &R::Response) + Send + Sync,
    ) -> Result<Vec<(Vec<I>, R::Response)>, ClientError> {
        let mut completed = Vec::new();
        while !items.is_empty() {
            let groups = self.group(call, std::mem::take(&mut items), extra).await?;
            let mut attempts = Vec::with_capacity(groups.len());
            for (route, group) in groups {
                let (shared, build) = (&*call, &build);
                // Build each request just before it is sent: there may be hundreds, and fields such as the lock TTL
                // must be current.
                attempts.push(
                    async move { (self.attempt(shared, &route, build(&group)).await, group) },
                );
            }
            let (mut reasons, mut failure) = (Vec::new(), None);
            let mut outcomes = futures_util::stream::iter(attempts).buffer_unordered(PARALLEL_MAX);
            while let Some((outcome, group)) = outcomes.next().await {
                match outcome {
                    Ok(Ok(response)) => {
                        on_response(&group, &response);
                        completed.push((group, response));
                    }
                    Ok(Err(reason)) => {
                        reasons.push(reason);
                        items.extend(group);
                    }
                    Err(error) => failure = worse(failure, error),
                }
            }
            drop(outcomes);
            if let Some(error) = failure {
                call.lost |= reasons.iter().any(|reason| reason.lost);
                return Err(error);
            }
            if !reasons.is_empty() {
                call.pause(&*self.runtime, reasons).await?;
            }
        }
        Ok(completed)
    }

    pub(crate) async fn group<I: Item>(
        &self,
        call: &mut Call,
        items: Vec<I>,
        extra: usize,
    ) -> Result<Vec<(Route, Vec<I>)>, ClientError> {
        let mut full = Vec::new();
        let mut open: BTreeMap<RangeId, (Route, Vec<I>, usize)> = BTreeMap::new();
        let mut items = items.into_iter();
        let mut rest = None;
        while let Some(mut item) = rest.take().or_else(|| items.next()) {
            let route = self.route(call, &item.route_key()).await?;
            rest = item.cut(&route.descriptor.span.end);
            let size = item.size_bytes() + extra;
            let id = route.descriptor.id;
            let (_, group, bytes) = open.entry(id).or_insert_with(|| (route, Vec::new(), 0));
            group.push(item);
            *bytes += size;
            if (*bytes >= REQUEST_BYTES_MAX || group.len() >= REQUEST_KEYS_MAX)
                && let Some((route, group, _)) = open.remove(&id)
            {
                full.push((route, group));
            }
        }
        full.extend(open.into_values().map(|(route, group, _)| (route, group)));
        Ok(full)
    }

    /// Sends one request once. The outer error is not retryable and ends the call.
    pub(crate) async fn attempt<R: RangeRequest>(
        &self,
        call: &Call,
        route: &Route,
        mut request: R,
    ) -> Result<Attempt<R::Response>, ClientError> {
        hold_up(Quirk::HeldRequest, &*self.runtime).await;
        let retry = |why: String| Ok(Err(RetryReason::new(RetryDelay::Grow, why)));
        let (range, class, load) = (&route.descriptor, request.class(), load_of(&request));
        let context = request.context().get_or_insert_default();
        let anywhere = context.replica_read || context.stale_read;
        let Some(replica) = self.pick(call, route, anywhere) else {
            self.cache.write().on_gone(range.id);
            return retry(format!("range {} has no voters", range.id));
        };
        set_target(context, call, range, replica);
        context.cluster_id = self.cluster.get();
        set_scope(context, self.scope);
        let (store, slot) = (replica.store, self.stores.slot(replica.store));
        let channel: &dyn StoreChannel = match slot.channel.get() {
            Some(Ok(channel)) => &**channel,
            _ => match Box::pin(self.open_for(call, store, &slot, range.id)).await {
                Some(Ok(channel)) => &**channel,
                Some(Err(error)) => return self.on_open_error(call, range, store, &slot, error),
                None => return retry(format!("connecting to store {store} timed out")),
            },
        };
        // The permit outlasts the handling of an error, so that no waiting request is sent to a store that has failed.
        let mut permit = load.and_then(|load| slot.window.try_enter(&*self.runtime, load));
        if let Some(load) = load.filter(|_| permit.is_none()) {
            match Box::pin(self.wait_for_room(call, channel, &slot, store, class, load)).await {
                Ok(entered) => permit = Some(entered),
                Err(reason) => return Ok(Err(self.throttle(class, reason))),
            }
        }
        let limit = self.attempt_limit(call);
        // With no time left to wait for the response, a write would have an unknown outcome.
        if limit.is_zero() {
            return retry(format!("no time was left to send to store {store}"));
        }
        let granted = store_limit(R::EFFECT, limit);
        self.set_urgency(context, class, granted);
        let sent = request.into_wire().send(channel);
        let waiting = self.wait_for_store(store, &slot, range.id);
        let (outcome, wait) =
            self.await_response(call, channel, &slot, store, R::EFFECT, limit, sent).await;
        waiting.finish();
        let (is_answered, is_overdue) = (outcome.is_ok(), outcome.is_err() && wait.is_overdue());
        let attempt = match outcome {
            Ok(response) => self.on_response::<R>(call, route, replica, response),
            Err(error) => {
                self.on_channel_error(call, R::EFFECT, range, store, &slot, error, is_overdue)
            }
        };
        if let Some(permit) = &mut permit {
            (permit.is_answered, permit.feedback) =
                (is_answered, feedback_of(&attempt, is_overdue));
        }
        let attempt = attempt?;
        if attempt.is_ok() {
            self.on_served(call, route, replica, anywhere);
        }
        Ok(attempt.map_err(|reason| {
            // A refusal at the deadline takes the place of a timeout: the request may need more time, or fewer rows.
            let is_late = matches!(reason.pause, RetryDelay::AtLeast(_)) && wait.lasted(granted);
            self.throttle(class, RetryReason { is_overdue: is_overdue || is_late, ..reason })
        }))
    }

    /// Records that `replica` has served a request, as the leader unless the request could go `anywhere`.
    fn on_served(&self, call: &Call, route: &Route, replica: ReplicaDescriptor, anywhere: bool) {
        self.retry_budget.on_served(call.is_throttled);
        if !anywhere && route.leader != Some(replica) {
            // Cache the guessed leader. Otherwise the next guess might be the failed store.
            let range = &route.descriptor;
            self.cache.write().on_not_leader(range.id, range.epoch, Some(replica));
        }
    }

    /// Decodes the response of `replica`, and decides whether to retry.
    fn on_response<R: RangeRequest>(
        &self,
        call: &Call,
        route: &Route,
        replica: ReplicaDescriptor,
        response: WireResponse,
    ) -> Result<Attempt<R::Response>, ClientError> {
        let mut response = R::from_wire(response).ok_or_else(|| ClientError::Protocol {
            what: call.what,
            why: "it belongs to a different request type".to_owned(),
        })?;
        match (R::take_region_error(&mut response), R::undetermined_reason(&response)) {
            (Some(error), _) => self.on_region_error(call, R::EFFECT, route, replica, *error),
            (None, Some(why)) => lost(call, R::EFFECT, why),
            (None, None) => Ok(Ok(response)),
        }
    }

    /// Opens the channel to a store; `None` if `call` times out first.
    async fn open_for<'s>(
        &self,
        call: &Call,
        store: StoreId,
        slot: &'s Arc<Slot>,
        range: RangeId,
    ) -> Option<Result<&'s Arc<dyn StoreChannel>, ChannelError>> {
        let left = call.remaining(&*self.runtime);
        let waiting = self.wait_for_store(store, slot, range);
        let opened = self.runtime.timeout(left, self.open(store, slot)).await.ok();
        waiting.finish();
        if opened.is_none() && self.is_cut_short(call) {
            self.probe_store(store, slot, range);
        }
        opened
    }

    /// Handles a failure to open a channel, after which the request has not been sent.
    fn on_open_error<T>(
        &self,
        call: &Call,
        range: &RangeDescriptor,
        store: StoreId,
        slot: &Arc<Slot>,
        error: ChannelError,
    ) -> Result<Attempt<T>, ClientError> {
        let error = match error {
            ChannelError::Unsent(why) | ChannelError::Unknown(why) => ChannelError::Unsent(why),
            error if error.is_of_connection() => error,
            pd_error => {
                self.stores.forget(store, slot);
                pd_error
            }
        };
        self.on_channel_error(call, Effect::Read, range, store, slot, error, false)
    }

    /// Handles a channel error and decides whether to retry.
    fn on_channel_error<T>(
        &self,
        call: &Call,
        effect: Effect,
        range: &RangeDescriptor,
        store: StoreId,
        slot: &Arc<Slot>,
        error: ChannelError,
        is_overdue: bool,
    ) -> Result<Attempt<T>, ClientError> {
        if error.is_of_connection() {
            return self.on_refused_connection(call, range, store, slot, error);
        }
        match error {
            ChannelError::Full(_) => Ok(Err(RetryReason::new(RetryDelay::Grow, error.to_string()))),
            ChannelError::Refused { message, retryable: true, .. } => {
                Ok(Err(RetryReason::new(RetryDelay::Grow, message)))
            }
            ChannelError::Refused { .. } => Err(ClientError::from_channel(call.what, error)),
            ChannelError::Unsent(why) => {
                self.store_failed(store, slot, range.id);
                Ok(Err(RetryReason::new(RetryDelay::Grow, why)))
            }
            ChannelError::Unknown(why) => {
                // Dropping the channel and routes of a store that is only busy would add to its load.
                let is_busy = is_overdue && slot.window.is_busy(self.runtime.now());
                match is_busy || self.is_cut_short(call) {
                    true => self.probe_store(store, slot, range.id),
                    false => self.store_failed(store, slot, range.id),
                }
                lost(call, effect, why)
            }
        }
    }

    /// Waits for a store's response, and also returns the state of the wait. A request that is safe to retry fails
    /// as soon as a health probe fails. Any other request waits for the full `limit`, because giving up makes its
    /// outcome unknown.
    async fn await_response(
        &self,
        call: &Call,
        channel: &dyn StoreChannel,
        slot: &Slot,
        store: StoreId,
        effect: Effect,
        limit: Duration,
        sent: impl Future<Output = Result<WireResponse, ChannelError>> + Send,
    ) -> (Result<WireResponse, ChannelError>, ResponseWait<'_>) {
        let probe = move || self.probe(channel, slot);
        let round_trip = slot.round_trip.get().copied().unwrap_or_default();
        let mut wait = ResponseWait::new(&*self.runtime, limit, round_trip)
            .ending_by(call.latest())
            .failing_fast(effect != Effect::Once);
        let (server, before) = (|| format!("store {store}"), call.transfer());
        let outcome = wait.run(server, sent, probe, || channel.received_bytes()).await;
        call.raise_transfer(before + wait.transfer());
        (outcome, wait)
    }

    /// Picks the leader, or the voters in turn if the leader is unknown or has just failed. The first attempt of a
    /// follower read (`anywhere`) goes to a random voter. If the client has a zone, it goes to a nearest replica in that
    /// region, or else to the leader.
    fn pick(&self, call: &Call, route: &Route, anywhere: bool) -> Option<ReplicaDescriptor> {
        let mut spread = anywhere && call.turn == 0;
        let now = self.runtime.now();
        let healthy = |replica: &ReplicaDescriptor| !self.stores.is_suspect(replica.store, now);
        if spread && let Some(near) = self.locality.nearest(&route.descriptor, healthy) {
            match (self.runtime.random_u64() as usize).checked_rem(near.len()) {
                Some(at) => return Some(near[at]),
                None => spread = false,
            }
        }
        if let Some(leader) = route.leader.filter(healthy).filter(|_| !spread) {
            return Some(leader);
        }
        let voters: Vec<_> = route.descriptor.voters().collect();
        let candidates: Vec<_> = voters.iter().copied().filter(healthy).collect();
        let candidates = if candidates.is_empty() { voters } else { candidates };
        let turn = if spread { self.runtime.random_u64() as usize } else { call.turn };
        candidates.get(turn.checked_rem(candidates.len())?).copied()
    }

    /// Updates the route cache from a region error and decides whether to retry.
    fn on_region_error<T>(
        &self,
        call: &Call,
        effect: Effect,
        route: &Route,
        replica: ReplicaDescriptor,
        error: errorpb::Error,
    ) -> Result<Attempt<T>, ClientError> {
        let id = route.descriptor.id;
        let why = format!("range {id} at store {}: {}", replica.store, describe(&error));
        let grow = |why| Ok(Err(RetryReason::new(RetryDelay::Grow, why)));
        if let Some(not_leader) = error.not_leader {
            let leader = not_leader.leader.and_then(|peer| ReplicaDescriptor::try_from(peer).ok());
            let epoch = route.descriptor.epoch;
            self.cache.write().on_not_leader(id, epoch, leader);
            let now = self.runtime.now();
            let alive = leader.is_some_and(|leader| self.stores.on_leader_hint(leader.store, now));
            let pause = if alive { RetryDelay::None } else { RetryDelay::Grow };
            return Ok(Err(RetryReason::new(pause, why)));
        }
        if let Some(changed) = error.epoch_not_match {
            let pause = self.epoch_changed(route, changed.current_regions);
            return Ok(Err(RetryReason::new(pause, why)));
        }
        if let Some(busy) = error.server_is_busy {
            let least = Duration::from_millis(busy.backoff_ms);
            return Ok(Err(RetryReason::new(RetryDelay::AtLeast(least), why)));
        }
        if error.undetermined_result.is_some() {
            return lost(call, effect, why);
        }
        if let Some(large) = error.raft_entry_too_large {
            return Err(too_large(call, large.entry_size, &error.message));
        }
        if error.disk_full.is_some() {
            return Err(ClientError::DiskFull { why });
        }
        if error.store_not_match.is_some() {
            // The address belongs to another store now.
            let slot = self.stores.slot(replica.store);
            self.store_failed(replica.store, &slot, route.descriptor.id);
            self.cache.write().on_gone(id);
            return grow(why);
        }
        if error.data_is_not_ready.is_some() {
            // Retry at the leader.
            return Ok(Err(RetryReason::new(RetryDelay::None, why)));
        }
        let is_transient = error.max_timestamp_not_synced.is_some()
            || error.read_index_not_ready.is_some()
            || error.proposal_in_merging_mode.is_some()
            || error.region_not_initialized.is_some();
        if !is_transient {
            // region_not_found, key_not_in_region, stale_command, mismatch_peer_id, and errors from newer servers: look
            // the range up again.
            self.cache.write().on_gone(id);
        }
        grow(why)
    }

    /// Caches the ranges from an `EpochNotMatch` error. Retries immediately unless the replica's epoch is older than
    /// the one sent.
    fn epoch_changed(&self, route: &Route, current: Vec<metapb::Region>) -> RetryDelay {
        let known: Result<Vec<_>, _> = current.into_iter().map(region::descriptor).collect();
        let id = route.descriptor.id;
        let mut cache = self.cache.write();
        match known {
            Ok(known) if !known.is_empty() => {
                let sent = route.descriptor.epoch;
                let behind =
                    known.iter().any(|range| range.id == id && range.epoch.is_behind(&sent));
                cache.on_epoch_changed(id, known);
                if behind { RetryDelay::Grow } else { RetryDelay::None }
            }
            _ => {
                cache.on_gone(id);
                RetryDelay::None
            }
        }
    }
}

/// Addresses a request to one replica.
fn set_target(
    context: &mut kvrpcpb::Context,
    call: &Call,
    range: &RangeDescriptor,
    replica: ReplicaDescriptor,
) {
    context.region_id = range.id.get();
    context.region_epoch = Some(range.epoch.into());
    context.peer = Some(replica.into());
    context.is_retry_request = call.turn > 0;
    BoundsView::of_own_client().mark(context);
}

/// Converts `raft_entry_too_large`. Nodes also use it for refusals, because no client retries it.
fn too_large(call: &Call, bytes: u64, message: &str) -> ClientError {
    if message.contains(DENIED) {
        return ClientError::server(message.trim_start_matches(REFUSED).to_owned());
    }
    let why = format!("a command of {bytes} bytes is too large");
    ClientError::Invalid { what: call.what, why }
}

fn lost<T>(call: &Call, effect: Effect, why: String) -> Result<Attempt<T>, ClientError> {
    if effect == Effect::Once && !mutant!("repeat-unknown") {
        return Err(ClientError::Unknown { what: call.what, why });
    }
    Ok(Err(RetryReason { lost: true, ..RetryReason::new(RetryDelay::Grow, why) }))
}

/// Merges the errors of two groups. An unknown outcome of one group makes the outcome of the whole call unknown.
fn worse(known: Option<ClientError>, error: ClientError) -> Option<ClientError> {
    match known {
        Some(known @ ClientError::Unknown { .. }) => Some(known),
        Some(known) if !matches!(error, ClientError::Unknown { .. }) => Some(known),
        _ => Some(error),
    }
}

/// Formats the kind and message of a region error.
fn describe(error: &errorpb::Error) -> String {
    let kinds = [
        (error.not_leader.is_some(), "not the leader"),
        (error.region_not_found.is_some(), "range not found"),
        (error.key_not_in_region.is_some(), "key outside the range"),
        (error.epoch_not_match.is_some(), "epoch changed"),
        (error.server_is_busy.is_some(), "busy"),
        (error.stale_command.is_some(), "stale command"),
        (error.store_not_match.is_some(), "store id mismatch"),
        (error.mismatch_peer_id.is_some(), "replica id mismatch"),
        (error.max_timestamp_not_synced.is_some(), "timestamps not synchronised"),
        (error.undetermined_result.is_some(), "result undetermined"),
        (error.disk_full.is_some(), "disk full"),
    ];
    let kind = kinds.iter().find(|(is, _)| *is).map_or("not served", |(_, name)| name);
    format!("{kind}: {}", error.message)
}

/// A raw key. It is compared with range bounds as it is.
#[derive(Clone, Debug)]
pub(crate) struct RawKey(pub(crate) Bytes);

impl Item for RawKey {
    fn route_key(&self) -> Bytes {
        self.0.clone()
    }

    fn size_bytes(&self) -> usize {
        self.0.len()
    }
}

/// A key at which to split. It goes to the range that contains its bound.
#[derive(Clone, Debug)]
pub(crate) struct SplitKey {
    pub(crate) key: Bytes,
    pub(crate) bound: Bytes,
}

impl Item for SplitKey {
    fn route_key(&self) -> Bytes {
        self.bound.clone()
    }

    fn size_bytes(&self) -> usize {
        self.key.len()
    }
}

/// A transactional user key. Its memcomparable encoding is compared with range bounds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TxnKey(pub(crate) Bytes);

/// Encodes a transactional key for comparison with range bounds.
pub(crate) fn txn_route_key(key: &[u8]) -> Bytes {
    cribwork_types::key::encode(key).into()
}

impl Item for TxnKey {
    fn route_key(&self) -> Bytes {
        txn_route_key(&self.0)
    }

    fn size_bytes(&self) -> usize {
        self.0.len()
    }
}

impl Item for kvrpcpb::Mutation {
    fn route_key(&self) -> Bytes {
        txn_route_key(&self.key)
    }

    fn size_bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }
}
