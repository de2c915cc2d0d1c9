//! The state that all handles of one client share: the route cache, channels, timestamps and background work.

use std::future::Future;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cribwork_proto::keyspace::Scope;
use cribwork_router::{ClientCache, Route};
use cribwork_types::keyspace::{KeyspaceId, Mode};
use cribwork_types::{
    BoxFuture, ClusterId, RangeId, Runtime, RuntimeExt, StoreId, Timestamp, mutant,
};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::channel::keyspace::InKeyspace;
use crate::channel::{
    ChannelError, Connector, FeedChannel, PdChannel, RangeLocation, StoreAddress, StoreChannel,
};
use crate::routing::backoff::Backoff;
use crate::routing::budget::RetryBudget;
use crate::routing::call::{Call, RetryDelay, RetryReason};
use crate::routing::key_queues::KeyQueues;
use crate::routing::locality::Locality;
use crate::routing::preferred::Preferred;
use crate::routing::request::Effect;
use crate::routing::status_cache::StatusCache;
use crate::routing::stores::{Paths, Slot, Stores};
use crate::routing::subscriptions::Subscriptions;
use crate::routing::tso::TsoBatcher;
use crate::{ClientError, ClientOptions};

/// Most background tasks (secondary commits, rollbacks) in flight; concurrent callers may exceed it slightly. At the
/// limit, callers do that work themselves before they return.
pub(crate) const BACKGROUND_MAX: usize = 256;

/// A client's shared state, as one call or transaction sees it.
pub(crate) struct Core {
    pub(super) shared: Arc<Shared>,
    /// The deadline of this call or transaction alone, on the runtime's clock.
    pub(crate) own_deadline: Option<Duration>,
    /// [`Scope::All`] for a backup. In a keyspace, the channels replace it.
    pub(crate) scope: Scope,
    /// True for a long job, which yields to other work.
    pub(super) is_low_priority: bool,
    /// For a transaction that runs again after a conflict, the timestamp of its first run. Otherwise zero.
    pub(crate) first_run_ts: Timestamp,
}

impl Deref for Core {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

/// Shared by every handle of one client.
pub(crate) struct Shared {
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) options: ClientOptions,
    /// The cluster that the endpoints belonged to when the client connected. Every request names it.
    pub(crate) cluster: ClusterId,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) pd: Arc<dyn PdChannel>,
    pub(crate) cache: RwLock<ClientCache>,
    pub(crate) stores: Stores,
    pub(super) paths: Arc<Paths>,
    pub(crate) statuses: StatusCache,
    pub(crate) key_queues: KeyQueues,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) locality: Locality,
    pub(super) retry_budget: Arc<RetryBudget>,
    pub(crate) preferred: Preferred,
    /// The connection of the last check of the history, and its address.
    pub(crate) history_channel: Mutex<Option<(String, Arc<dyn FeedChannel>)>>,
    /// The largest commit timestamp of this client's transactions.
    newest_commit: AtomicU64,
    /// The largest timestamp that the placement driver has given to this client.
    newest_timestamp: AtomicU64,
    /// The deadline of all calls, in microseconds on the runtime's clock.
    deadline_us: Arc<AtomicU64>,
    tso: TsoBatcher,
    /// Every background task holds a receiver.
    pub(crate) background: watch::Sender<()>,
    /// True while a background task probes the placement driver.
    pub(super) is_probing_pd: AtomicBool,
    /// How long cancelled calls have waited for it since they last started a probe.
    pub(super) pd_cancelled_us: AtomicU64,
    /// In a keyspace, the state of the client that is outside it.
    outside: Option<Arc<Shared>>,
    /// In a keyspace, the state of the raw API, whose keys lie in other ranges.
    raw: Option<Arc<Shared>>,
}

impl Shared {
    fn new(
        runtime: Arc<dyn Runtime>,
        options: ClientOptions,
        cluster: ClusterId,
        connector: Arc<dyn Connector>,
        pd: Arc<dyn PdChannel>,
        tso: TsoBatcher,
    ) -> Self {
        Self {
            runtime,
            options,
            cluster,
            connector,
            pd,
            cache: RwLock::default(),
            stores: Stores::default(),
            paths: Arc::default(),
            statuses: StatusCache::default(),
            key_queues: KeyQueues::default(),
            locality: Locality::default(),
            retry_budget: Arc::default(),
            preferred: Preferred::default(),
            history_channel: Mutex::default(),
            newest_commit: AtomicU64::new(0),
            newest_timestamp: AtomicU64::new(0),
            deadline_us: Arc::new(AtomicU64::new(u64::MAX)),
            tso,
            subscriptions: Subscriptions::default(),
            background: watch::Sender::default(),
            is_probing_pd: AtomicBool::new(false),
            pd_cancelled_us: AtomicU64::new(0),
            outside: None,
            raw: None,
        }
    }
}

impl Core {
    pub(crate) async fn connect(
        options: ClientOptions,
        connector: Arc<dyn Connector>,
        runtime: Arc<dyn Runtime>,
    ) -> Result<Self, ClientError> {
        if options.endpoints.is_empty() {
            let why = "at least one is required".to_owned();
            return Err(ClientError::Invalid { what: "endpoints", why });
        }
        let (pd, cluster) = connect_pd(&options, &*connector, &*runtime).await?;
        let connector = connector.for_cluster(cluster).unwrap_or(connector);
        let tso = TsoBatcher::start(runtime.clone(), pd.clone(), options.timeout);
        let shared = Arc::new(Shared::new(runtime, options, cluster, connector, pd, tso));
        Ok(Self {
            shared,
            own_deadline: None,
            scope: Scope::V1,
            is_low_priority: false,
            first_run_ts: Timestamp::ZERO,
        })
    }

    /// The state for the keyspace `id`. It has its own routes and store channels, and shares timestamps, the deadline,
    /// the retry budget and background work with this one.
    pub(crate) fn in_keyspace(&self, id: KeyspaceId) -> Self {
        let outside = self.outside.as_ref().unwrap_or(&self.shared);
        let part = |mode, raw| {
            let prefix = id.prefix(mode);
            let connector = Arc::new(InKeyspace { inner: outside.connector.clone(), prefix });
            let pd = Arc::new(InKeyspace { inner: outside.pd.clone(), prefix });
            Arc::new(Shared {
                deadline_us: self.deadline_us.clone(),
                background: self.background.clone(),
                retry_budget: self.retry_budget.clone(),
                paths: self.paths.clone(),
                preferred: self.preferred.clone(),
                outside: Some(outside.clone()),
                raw,
                ..Shared::new(
                    self.runtime.clone(),
                    self.options.clone(),
                    self.cluster,
                    connector,
                    pd,
                    self.tso.clone(),
                )
            })
        };
        Self { shared: part(Mode::Txn, Some(part(Mode::Raw, None))), ..*self }
    }

    pub(crate) fn is_in_keyspace(&self) -> bool {
        self.outside.is_some()
    }

    /// The same state, for requests that see the keys of `scope`.
    pub(crate) fn in_scope(&self, scope: Scope) -> Self {
        Self { shared: self.shared.clone(), scope, ..*self }
    }

    /// The same state, for the requests of a long job.
    pub(crate) fn with_low_priority(&self) -> Self {
        Self { shared: self.shared.clone(), is_low_priority: true, ..*self }
    }

    /// The same state, for a later run of the transaction that first ran at `first_run_ts`.
    pub(crate) fn for_rerun(&self, first_run_ts: Timestamp) -> Self {
        Self { shared: self.shared.clone(), first_run_ts, ..*self }
    }

    /// The state that routes raw keys.
    pub(crate) fn for_raw(self: &Arc<Self>) -> Arc<Self> {
        self.raw.clone().map_or_else(|| self.clone(), |shared| Arc::new(Self { shared, ..**self }))
    }

    /// Starts a call with the client's timeout.
    pub(crate) fn call(&self, what: &'static str, effect: Effect) -> Call {
        Call::new(&*self.runtime, what, effect, self.before_deadline(self.options.timeout))
            .extensible(self.deadline())
    }

    pub(crate) fn set_deadline(&self, deadline: Option<Duration>) {
        let micros = deadline.and_then(|deadline| u64::try_from(deadline.as_micros()).ok());
        self.deadline_us.store(micros.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The earlier of the client's deadline and the own one.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let micros = self.deadline_us.load(Ordering::Relaxed);
        let of_client = (micros != u64::MAX).then(|| Duration::from_micros(micros));
        of_client.into_iter().chain(self.own_deadline).min()
    }

    /// Returns `limit`, or the time until the client's deadline if that is less.
    pub(crate) fn before_deadline(&self, limit: Duration) -> Duration {
        self.deadline().map_or(limit, |at| limit.min(at.saturating_sub(self.runtime.now())))
    }

    /// Sends a request that changes nothing to the placement driver, retrying until it succeeds or the call times out.
    pub(crate) async fn call_pd<T: Send, F: Future<Output = Result<T, ChannelError>> + Send>(
        &self,
        call: &mut Call,
        ask: impl Fn(Arc<dyn PdChannel>) -> F + Send + Sync,
    ) -> Result<T, ClientError> {
        self.send_to_pd(call, false, ask).await
    }

    /// As [`Self::call_pd`], for an idempotent change. If it fails after a lost request, its outcome is unknown.
    pub(crate) async fn change_pd<T: Send, F: Future<Output = Result<T, ChannelError>> + Send>(
        &self,
        call: &mut Call,
        ask: impl Fn(Arc<dyn PdChannel>) -> F + Send + Sync,
    ) -> Result<T, ClientError> {
        self.send_to_pd(call, true, ask).await
    }

    async fn send_to_pd<T: Send, F: Future<Output = Result<T, ChannelError>> + Send>(
        &self,
        call: &mut Call,
        writes: bool,
        ask: impl Fn(Arc<dyn PdChannel>) -> F + Send + Sync,
    ) -> Result<T, ClientError> {
        loop {
            let left = call.remaining(&*self.runtime);
            let waiting = self.wait_for_pd();
            let outcome = self.runtime.timeout(left, ask(self.pd.clone())).await;
            waiting.finish();
            let reason = match outcome {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error @ ChannelError::Refused { retryable: false, .. })) => {
                    return Err(match writes {
                        true => call.refusal_error(error),
                        false => ClientError::from_channel(call.what, error),
                    });
                }
                Ok(Err(error)) => {
                    call.lost |= writes && matches!(error, ChannelError::Unknown(_));
                    RetryReason::new(RetryDelay::Grow, error.to_string())
                }
                Err(_) => {
                    call.lost |= writes;
                    self.probe_pd();
                    let why = "the placement driver did not respond".to_owned();
                    return Err(call.timeout_error(why));
                }
            };
            call.pause(&*self.runtime, vec![reason]).await?;
        }
    }

    /// Returns a timestamp greater than all allocated so far.
    pub(crate) async fn timestamp(&self, call: &Call) -> Result<Timestamp, ClientError> {
        let left = call.remaining(&*self.runtime);
        let outcome = self.runtime.timeout(left, self.tso.timestamp()).await;
        if outcome.is_err() {
            self.probe_pd();
        }
        match outcome {
            Ok(Ok(ts)) => {
                self.newest_timestamp.fetch_max(ts.get(), Ordering::Relaxed);
                Ok(ts)
            }
            Ok(Err(error @ ChannelError::Refused { retryable: false, .. })) => {
                Err(ClientError::from_channel(call.what, error))
            }
            Ok(Err(error)) => Err(call.timeout_error(format!("no timestamp: {error}"))),
            Err(timed_out) => Err(call.timeout_error(format!("no timestamp: {timed_out}"))),
        }
    }

    /// Returns an allocated timestamp that is not below `commit_ts`, the timestamp of a finished commit. Fetches one only
    /// if this client has seen none.
    pub(crate) async fn timestamp_from(
        &self,
        call: &Call,
        commit_ts: Timestamp,
    ) -> Result<Timestamp, ClientError> {
        match Timestamp(self.newest_timestamp.load(Ordering::Relaxed)) {
            _ if mutant!("commit-ahead-of-oracle") => Ok(commit_ts),
            known if known >= commit_ts => Ok(known),
            _ => self.timestamp(call).await,
        }
    }

    /// Returns a start timestamp greater than every commit timestamp of this client.
    ///
    /// With 1PC or async commit, a store may choose the very timestamp that is allocated next. A transaction that
    /// starts there sees that commit, but gets a conflict if it writes the same keys.
    pub(crate) async fn start_timestamp(&self, call: &Call) -> Result<Timestamp, ClientError> {
        let start_ts = self.timestamp(call).await?;
        match start_ts.get() > self.newest_commit.load(Ordering::Relaxed) {
            true => Ok(start_ts),
            false => self.timestamp(call).await,
        }
    }

    /// Records the commit timestamp of one of this client's transactions.
    pub(crate) fn note_commit(&self, commit_ts: Timestamp) {
        self.newest_commit.fetch_max(commit_ts.get(), Ordering::Relaxed);
    }

    /// Caches a range from the placement driver and returns its route. The placement driver may lag behind the stores,
    /// so the newer route wins.
    pub(crate) fn cache_route(&self, location: RangeLocation) -> Route {
        let descriptor = Arc::new(location.range);
        let mut cache = self.cache.write();
        // A covering region has the epoch of its first range, and other bounds.
        let is_other_view = |known: Route| {
            known.descriptor.epoch == descriptor.epoch && known.descriptor.span != descriptor.span
        };
        if cache.route_by_id(descriptor.id).is_some_and(is_other_view) {
            cache.on_gone(descriptor.id);
        }
        cache.insert(descriptor.clone(), location.leader);
        let known = cache.route_by_id(descriptor.id);
        known.unwrap_or(Route { descriptor, leader: location.leader })
    }

    /// Returns the channel to a store, opening it if necessary.
    pub(crate) async fn open<'s>(
        &self,
        store: StoreId,
        slot: &'s Slot,
    ) -> Result<&'s Arc<dyn StoreChannel>, ChannelError> {
        let open = async {
            let address = self.pd.get_store(store).await?.address;
            let (channel, round_trip) = self.reach(&StoreAddress { id: store, address }).await?;
            slot.round_trip.get_or_init(|| round_trip);
            Ok(channel)
        };
        // The address lookup may need a connection too. It must be able to time out by itself, or its channel would
        // never leave a stuck node.
        let connections = self.options.connect_timeout.saturating_mul(2);
        let limit = connections.saturating_add(self.options.attempt_timeout);
        match self.runtime.timeout(limit, slot.channel.get_or_init(|| open)).await {
            Ok(outcome) => outcome.as_ref().map_err(Clone::clone),
            Err(timed_out) => Err(ChannelError::Unsent(format!("store {store}: {timed_out}"))),
        }
    }

    /// Drops a failed channel and the cached leaders on its store. Also drops the route of `range` once all its voters
    /// have failed: the range may have moved, and none of them is left to say so.
    pub(crate) fn store_failed(&self, store: StoreId, slot: &Arc<Slot>, range: RangeId) {
        if self.stores.fail(store, slot, self.runtime.now()) {
            tracing::debug!(%store, "store failed");
            self.cache.write().on_store_failed(store);
        }
        let route = self.cache.read().route_by_id(range);
        let is_lost =
            |route: Route| route.descriptor.voters().all(|it| self.stores.is_unreached(it.store));
        if route.is_some_and(is_lost) && !mutant!("route-outlives-its-stores") {
            self.cache.write().on_gone(range);
        }
    }

    /// Runs cleanup work in the background. If too many background tasks are in flight, the caller runs it until its
    /// deadline.
    pub(crate) async fn background(&self, mut work: BoxFuture<()>) {
        if self.background.receiver_count() >= BACKGROUND_MAX {
            let limit = self.before_deadline(self.options.timeout);
            if self.runtime.timeout(limit, &mut work).await.is_ok() {
                return;
            }
        }
        self.spawn_background(work);
    }

    /// Runs work in the background regardless of the limit. For callers that cannot wait, such as `Drop`.
    pub(crate) fn spawn_background(&self, work: impl Future<Output = ()> + Send + 'static) {
        let noted = self.background.subscribe();
        self.runtime.spawn_request(Box::pin(async move {
            work.await;
            drop(noted);
        }));
    }

    /// Waits until no background task is left. A task may start further tasks, as a detached commit does, so this
    /// cannot wait only for those that were started earlier.
    pub(crate) async fn wait_for_cleanup(&self) {
        self.background.closed().await;
    }

    /// Returns the timeout for one attempt of `call`.
    pub(crate) fn attempt_limit(&self, call: &Call) -> Duration {
        call.attempt_limit(&*self.runtime, self.options.attempt_timeout)
    }
}

/// Connects to the placement driver, retrying until the timeout: the cluster may be starting or have no leader.
async fn connect_pd(
    options: &ClientOptions,
    connector: &dyn Connector,
    runtime: &dyn Runtime,
) -> Result<(Arc<dyn PdChannel>, ClusterId), ClientError> {
    let deadline = runtime.now().saturating_add(options.timeout);
    let mut backoff = Backoff::default();
    loop {
        let left = deadline.saturating_sub(runtime.now());
        let opening = async {
            let pd = connector.connect_pd(&options.endpoints).await?;
            let cluster = match pd.cluster() {
                Some(cluster) => cluster,
                None => pd.members().await?.cluster,
            };
            Ok((pd, cluster))
        };
        let why = match runtime.timeout(left, opening).await {
            Ok(Ok(connected)) => return Ok(connected),
            Ok(Err(error @ ChannelError::Refused { retryable: false, .. })) => {
                return Err(ClientError::from_channel("connect", error));
            }
            Ok(Err(error)) => error.to_string(),
            Err(timed_out) => timed_out.to_string(),
        };
        let pause = backoff.next(runtime);
        if runtime.now() + pause >= deadline {
            return Err(ClientError::Connect { why });
        }
        runtime.sleep(pause).await;
    }
}
