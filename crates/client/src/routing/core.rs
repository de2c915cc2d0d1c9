//! What all parts of one client share: routes, channels, timestamps, background work.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_router::{ClientCache, Route};
use cribwork_types::{BoxFuture, Runtime, RuntimeExt, StoreId, Timestamp};
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::backoff::Backoff;
use crate::call::{Call, Pause, Setback};
use crate::channel::{ChannelError, Command, Connector, PdChannel, Placed, StoreChannel};
use crate::request::Effect;
use crate::silence::PATIENCE;
use crate::stores::{Slot, Stores};
use crate::tso::TsoBatcher;
use crate::txn::StatusCache;
use crate::{ClientError, ClientOptions};

/// Most finished transactions whose rest (commits of secondaries, rollbacks) is under way in the
/// background, give or take a few that come at once; over it callers do that work themselves before they get their
/// answer.
const BACKGROUND_MAX: usize = 256;

/// Shared by every handle of one client.
pub(crate) struct Core {
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) options: ClientOptions,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) pd: Arc<dyn PdChannel>,
    pub(crate) cache: RwLock<ClientCache>,
    pub(crate) stores: Stores,
    pub(crate) statuses: StatusCache,
    /// The largest commit timestamp of this client's transactions.
    newest_commit: AtomicU64,
    /// No call outlasts this time: microseconds on the clock of the runtime.
    deadline_us: AtomicU64,
    tso: TsoBatcher,
    /// Whatever is under way in the background holds a receiver.
    background: watch::Sender<()>,
}

impl Core {
    pub(crate) async fn connect(
        options: ClientOptions,
        connector: Arc<dyn Connector>,
        runtime: Arc<dyn Runtime>,
    ) -> Result<Self, ClientError> {
        if options.endpoints.is_empty() {
            let why = "there must be at least one".to_owned();
            return Err(ClientError::Invalid { what: "endpoints", why });
        }
        let pd = connect_pd(&options, &*connector, &*runtime).await?;
        let tso = TsoBatcher::start(runtime.clone(), pd.clone(), options.timeout);
        Ok(Self {
            runtime,
            options,
            connector,
            pd,
            cache: RwLock::default(),
            stores: Stores::default(),
            statuses: StatusCache::default(),
            newest_commit: AtomicU64::new(0),
            deadline_us: AtomicU64::new(u64::MAX),
            tso,
            background: watch::Sender::default(),
        })
    }

    /// Begins a call with the client's time limit.
    pub(crate) fn call(&self, what: &'static str, effect: Effect) -> Call {
        Call::new(&*self.runtime, what, effect, self.before_deadline(self.options.timeout))
    }

    pub(crate) fn set_deadline(&self, deadline: Option<Duration>) {
        let micros = deadline.and_then(|deadline| u64::try_from(deadline.as_micros()).ok());
        self.deadline_us.store(micros.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn deadline(&self) -> Option<Duration> {
        let micros = self.deadline_us.load(Ordering::Relaxed);
        (micros != u64::MAX).then(|| Duration::from_micros(micros))
    }

    /// `limit`, or the time until the client's deadline if that is less.
    pub(crate) fn before_deadline(&self, limit: Duration) -> Duration {
        self.deadline().map_or(limit, |at| limit.min(at.saturating_sub(self.runtime.now())))
    }

    /// Asks the placement service until it answers or the call's time is up.
    pub(crate) async fn ask_pd<T, F>(
        &self,
        call: &mut Call,
        ask: impl Fn(Arc<dyn PdChannel>) -> F + Send + Sync,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ChannelError>> + Send,
        T: Send,
    {
        loop {
            let left = call.remaining(&*self.runtime);
            let setback = match self.runtime.timeout(left, ask(self.pd.clone())).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error @ ChannelError::Refused { retryable: false, .. })) => {
                    return Err(ClientError::from_channel(call.what, error));
                }
                Ok(Err(error)) => Setback::new(Pause::Grow, error.to_string()),
                Err(_) => {
                    let why = "the placement service does not answer".to_owned();
                    return Err(call.out_of_time(why));
                }
            };
            call.pause(&*self.runtime, vec![setback]).await?;
        }
    }

    /// A timestamp above every one handed out so far.
    pub(crate) async fn timestamp(&self, call: &Call) -> Result<Timestamp, ClientError> {
        let left = call.remaining(&*self.runtime);
        match self.runtime.timeout(left, self.tso.timestamp()).await {
            Ok(Ok(ts)) => Ok(ts),
            Ok(Err(error @ ChannelError::Refused { retryable: false, .. })) => {
                Err(ClientError::from_channel(call.what, error))
            }
            Ok(Err(error)) => Err(call.out_of_time(format!("no timestamp: {error}"))),
            Err(timed_out) => Err(call.out_of_time(format!("no timestamp: {timed_out}"))),
        }
    }

    /// A timestamp to begin a transaction at, above all commits of this client.
    ///
    /// A store that decides about a commit itself may put it at the very timestamp that is handed out next. Whoever
    /// begins there sees it, but could not write the same keys.
    pub(crate) async fn start_timestamp(&self, call: &Call) -> Result<Timestamp, ClientError> {
        let start_ts = self.timestamp(call).await?;
        match start_ts.get() > self.newest_commit.load(Ordering::Relaxed) {
            true => Ok(start_ts),
            false => self.timestamp(call).await,
        }
    }

    /// A transaction of this client was committed.
    pub(crate) fn note_commit(&self, commit_ts: Timestamp) {
        self.newest_commit.fetch_max(commit_ts.get(), Ordering::Relaxed);
    }

    /// Takes in what the placement service says about a range. It may lag behind what stores have
    /// said: the newer route counts.
    pub(crate) fn learn(&self, placed: Placed) -> Route {
        let descriptor = Arc::new(placed.range);
        let mut cache = self.cache.write();
        cache.insert(descriptor.clone(), placed.leader);
        let known = cache.route_by_id(descriptor.id);
        known.unwrap_or(Route { descriptor, leader: placed.leader })
    }

    /// The channel to a store, opened if there is none.
    pub(crate) async fn open<'s>(
        &self,
        store: StoreId,
        slot: &'s Slot,
    ) -> Result<&'s Arc<dyn StoreChannel>, ChannelError> {
        let open = async {
            let address = self.pd.get_store(store).await?.address;
            let channel = self.connector.connect_store(&address).await?;
            // A machine that is paused accepts connections, too, and a write that is sent there has an unknown
            // outcome.
            let probe = channel.call(Command::Empty(Default::default()));
            match self.runtime.timeout(2 * PATIENCE, probe).await {
                Ok(Ok(_) | Err(ChannelError::Refused { .. })) => Ok(channel),
                Ok(Err(error)) => Err(error),
                Err(_) => Err(ChannelError::Unsent(format!("store {store} accepts and is silent"))),
            }
        };
        // Twice: one part for the address, one for the connection.
        let limit = self.options.connect_timeout.saturating_mul(2);
        match self.runtime.timeout(limit, slot.channel.get_or_init(|| open)).await {
            Ok(outcome) => outcome.as_ref().map_err(Clone::clone),
            Err(timed_out) => Err(ChannelError::Unsent(format!("store {store}: {timed_out}"))),
        }
    }

    /// Forgets a channel that failed, and that its store leads anything.
    pub(crate) fn store_failed(&self, store: StoreId, slot: &Arc<Slot>) {
        if self.stores.fail(store, slot, self.runtime.now()) {
            tracing::debug!(%store, "store failed");
            self.cache.write().on_store_failed(store);
        }
    }

    /// Runs what nobody waits for, beside its caller if there is room and before it goes on if not.
    pub(crate) async fn background(&self, work: BoxFuture<()>) {
        match self.background.receiver_count() < BACKGROUND_MAX {
            true => self.leave(work),
            false => work.await,
        }
    }

    /// Runs what nobody waits for, whether or not there is room: for who cannot wait.
    pub(crate) fn leave(&self, work: impl Future<Output = ()> + Send + 'static) {
        let noted = self.background.subscribe();
        self.runtime.spawn(Box::pin(async move {
            work.await;
            drop(noted);
        }));
    }

    /// Waits until nothing is under way in the background. What is there may leave more to it, as a commit does that
    /// nobody waits for, so there is no telling what was left before.
    pub(crate) async fn settled(&self) {
        self.background.closed().await;
    }

    /// How long one attempt of `call` may take.
    pub(crate) fn attempt_limit(&self, call: &Call) -> Duration {
        self.options.attempt_timeout.min(call.remaining(&*self.runtime))
    }
}

/// Tries until some node answers for a cluster: it may be starting, or without a leader.
async fn connect_pd(
    options: &ClientOptions,
    connector: &dyn Connector,
    runtime: &dyn Runtime,
) -> Result<Arc<dyn PdChannel>, ClientError> {
    let deadline = runtime.now().saturating_add(options.timeout);
    let mut backoff = Backoff::default();
    loop {
        let left = deadline.saturating_sub(runtime.now());
        let opening = connector.connect_pd(&options.endpoints);
        let why = match runtime.timeout(left, opening).await {
            Ok(Ok(pd)) => return Ok(pd),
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
