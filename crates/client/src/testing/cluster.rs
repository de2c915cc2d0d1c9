//! An in-memory cluster: three stores that validate requests like real ones, a placement driver, and scripted faults.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_proto::cribwork::txn::{ReadSpan, RefreshResponse, TracesResponse};
use cribwork_proto::{errorpb, kvrpcpb as kv};
use cribwork_types::limits::{ANSWER_TOO_LARGE, SPLIT_KEYS_MAX};
use cribwork_types::{
    ClusterId, KeyRange, RangeDescriptor, RangeEpoch, RangeId, ReplicaDescriptor, ReplicaId,
    ReplicaRole, Runtime, RuntimeExt, StoreId, Timestamp, key,
};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::TestRuntime;
use super::data::Data;
use crate::{
    AdminChannel, ChannelError, Client, ClientOptions, Command, CommandResponse, Connector,
    Members, PdChannel, RangeLocation, StoreAddress, StoreChannel, UnaryRequest, UnaryResponse,
};

/// How much simulated time a test waits for something, so that it fails rather than hangs.
const LIMIT: Duration = Duration::from_secs(2 * 3600);

/// What happens to a request.
pub(crate) enum Fault {
    Region(Box<errorpb::Error>),
    Unsent,
    /// The request is lost; the client sees an unknown outcome.
    LostRequest,
    /// The request is executed, but its response is lost.
    LostResponse,
    /// The user lacks the right.
    Denied,
    /// The response exceeds the client's limit.
    TooLarge,
    /// The request hangs forever.
    Hang,
    /// No fault: the next one applies to the following request.
    Skip,
}

pub(crate) struct Cluster {
    pub(crate) runtime: Arc<TestRuntime>,
    pub(crate) ranges: Mutex<Vec<RangeLocation>>,
    pub(crate) data: Mutex<Data>,
    /// Each is consumed by the next request with its name.
    faults: Mutex<VecDeque<(&'static str, Fault)>>,
    /// Store and name of every request that was sent.
    pub(crate) log: Mutex<Vec<(u64, &'static str)>>,
    /// The context of the last request of each name.
    pub(crate) contexts: Mutex<BTreeMap<&'static str, kv::Context>>,
    /// Notified when the log grows or a service safe point changes.
    changed: Notify,
    pub(crate) dead: Mutex<Vec<u64>>,
    /// Stores whose certificates the client does not trust.
    pub(crate) untrusted: Mutex<Vec<u64>>,
    /// Connections that dead stores have refused.
    pub(crate) refusals: AtomicU64,
    /// Stores that are paused or partitioned: requests to them hang.
    pub(crate) silent: Mutex<Vec<u64>>,
    /// Stores that answer only probes.
    pub(crate) stuck: Mutex<Vec<u64>>,
    /// How long a store takes for each row that a raw scan asks for, in milliseconds.
    pub(crate) row_delay_ms: AtomicU64,
    /// True while the stores refuse every request as busy.
    pub(crate) is_busy: AtomicBool,
    /// How long a raw put takes, in milliseconds. Puts run one at a time, even if their callers have left.
    pub(crate) put_ms: AtomicU64,
    /// When the puts that have arrived so far are done.
    puts_done_at: Mutex<Duration>,
    pub(crate) tso: AtomicU64,
    pub(crate) tso_requests: AtomicU64,
    /// The round trip of a timestamp request, in milliseconds.
    pub(crate) tso_delay_ms: AtomicU64,
    pub(crate) lookups: AtomicU64,
    pub(crate) safe_point: AtomicU64,
    /// Most splits that a store performs for one request.
    pub(crate) splits_max: AtomicUsize,
    /// The commands that had an unknown outcome, with their stores.
    unanswered: Mutex<Vec<(u64, Command)>>,
    /// Service safe points and their expiry times.
    kept: Mutex<BTreeMap<Bytes, (Timestamp, Duration)>>,
}

fn range(id: u64, start: Bytes, end: Bytes) -> RangeLocation {
    let replicas: Vec<_> = (1..=3)
        .map(|store| ReplicaDescriptor {
            id: ReplicaId(id * 10 + store),
            store: StoreId(store),
            role: ReplicaRole::Voter,
        })
        .collect();
    let leader = Some(replicas[(id - 1) as usize % 3]);
    let range = RangeDescriptor {
        id: RangeId(id),
        span: KeyRange { start, end },
        epoch: RangeEpoch::INITIAL,
        replicas,
    };
    RangeLocation { range, leader }
}

impl Cluster {
    /// Creates ranges split at `bounds` (user keys). Leaders are assigned round-robin.
    pub(crate) fn new(bounds: &[&str]) -> Arc<Self> {
        let mut bounds: Vec<Bytes> =
            bounds.iter().map(|bound| key::encode(bound.as_bytes()).into()).collect();
        bounds.push(Bytes::new());
        let starts = std::iter::once(Bytes::new()).chain(bounds.clone());
        let ranges =
            starts.zip(&bounds).zip(1..).map(|((start, end), id)| range(id, start, end.clone()));
        Arc::new(Self {
            runtime: TestRuntime::new(),
            ranges: Mutex::new(ranges.collect()),
            data: Mutex::default(),
            faults: Mutex::default(),
            log: Mutex::default(),
            contexts: Mutex::default(),
            changed: Notify::new(),
            dead: Mutex::default(),
            untrusted: Mutex::default(),
            refusals: AtomicU64::new(0),
            silent: Mutex::default(),
            stuck: Mutex::default(),
            row_delay_ms: AtomicU64::new(0),
            is_busy: AtomicBool::new(false),
            put_ms: AtomicU64::new(0),
            puts_done_at: Mutex::default(),
            tso: AtomicU64::new(Timestamp::new(1_700_000_000_000, 0).get()),
            tso_requests: AtomicU64::new(0),
            tso_delay_ms: AtomicU64::new(0),
            lookups: AtomicU64::new(0),
            safe_point: AtomicU64::new(0),
            splits_max: AtomicUsize::new(usize::MAX),
            unanswered: Mutex::default(),
            kept: Mutex::default(),
        })
    }

    pub(crate) async fn client(self: &Arc<Self>) -> Client {
        self.client_with(ClientOptions::new(["fake"])).await
    }

    pub(crate) async fn client_with(self: &Arc<Self>, options: ClientOptions) -> Client {
        let connector = Arc::new(Link { cluster: self.clone(), store: 0 });
        Client::connect_with(options, connector, self.runtime.clone()).await.unwrap()
    }

    pub(crate) fn fail_next(&self, name: &'static str, fault: Fault) {
        self.faults.lock().push_back((name, fault));
    }

    /// Lets the lost requests arrive after all.
    pub(crate) async fn deliver_late(self: &Arc<Self>) {
        let late = std::mem::take(&mut *self.unanswered.lock());
        assert!(!late.is_empty(), "no request was lost");
        for (store, command) in late {
            Link { cluster: self.clone(), store }.call(command).await.unwrap();
        }
    }

    /// Clears all scripted faults.
    pub(crate) fn heal(&self) {
        self.faults.lock().clear();
    }

    pub(crate) fn refuse_next(&self, name: &'static str, error: errorpb::Error) {
        self.fail_next(name, Fault::Region(Box::new(error)));
    }

    /// How many requests of this name were sent.
    pub(crate) fn sent(&self, name: &str) -> usize {
        self.log.lock().iter().filter(|(_, sent)| *sent == name).count()
    }

    /// Waits in simulated time until `holds`, which only requests may change. Returns false on a timeout.
    pub(crate) async fn until(&self, holds: impl Fn() -> bool + Sync) -> bool {
        let held = async {
            // A paused clock implies one thread, so no request is sent between the check and the wait.
            while !holds() {
                self.changed.notified().await;
            }
        };
        self.runtime.timeout(LIMIT, held).await.is_ok()
    }

    /// Waits until a request with this name is logged. By then the store has handled it, and the client is still in any
    /// backoff that follows.
    pub(crate) async fn until_sent(&self, name: &str) {
        assert!(self.until(|| self.sent(name) > 0).await, "{name} was never sent");
    }

    /// Returns the service safe points that have not expired.
    pub(crate) fn kept(&self) -> Vec<Timestamp> {
        let now = self.runtime.now();
        let kept = self.kept.lock();
        kept.values().filter(|(_, expires)| *expires > now).map(|(ts, _)| *ts).collect()
    }

    /// Moves the leadership of a range.
    pub(crate) fn lead(&self, id: u64, store: u64) {
        let mut ranges = self.ranges.lock();
        let range = ranges.iter_mut().find(|location| location.range.id.get() == id).unwrap();
        range.leader = range.range.replica_on(StoreId(store));
    }

    /// Splits the range that holds `bound` there; the right part gets `id`.
    pub(crate) fn split(&self, bound: &str, id: u64) {
        self.split_at_bound(key::encode(bound.as_bytes()).into(), id);
    }

    fn split_at_bound(&self, bound: Bytes, id: u64) {
        let mut ranges = self.ranges.lock();
        let at = ranges.iter().position(|location| location.range.span.contains(&bound)).unwrap();
        let mut right = range(id, bound.clone(), ranges[at].range.span.end.clone());
        ranges[at].range.span.end = bound;
        ranges[at].range.epoch.version += 1;
        right.range.epoch = ranges[at].range.epoch;
        right.leader = ranges[at].leader.and_then(|leader| right.range.replica_on(leader.store));
        ranges.insert(at + 1, right);
    }

    fn take_fault(&self, name: &str) -> Option<Fault> {
        let mut faults = self.faults.lock();
        let at = faults.iter().position(|(wanted, _)| *wanted == name)?;
        faults.remove(at).map(|(_, fault)| fault)
    }

    /// What a store checks before it serves.
    fn check(&self, store: u64, context: &kv::Context) -> Result<(), Box<errorpb::Error>> {
        let mut error = errorpb::Error::default();
        let peer = context.peer.unwrap();
        assert_eq!(peer.store_id, store, "sent to the wrong store");
        let ranges = self.ranges.lock();
        let id = RangeId(context.region_id);
        let Some(location) = ranges.iter().find(|location| location.range.id == id) else {
            error.region_not_found = Some(errorpb::RegionNotFound { region_id: id.get() });
            return Err(Box::new(error));
        };
        let anywhere = context.replica_read || context.stale_read;
        if !anywhere && location.leader.is_none_or(|leader| leader.store.get() != store) {
            let leader = location.leader.map(Into::into);
            error.not_leader = Some(errorpb::NotLeader { region_id: id.get(), leader });
            return Err(Box::new(error));
        }
        if context.region_epoch.unwrap().version != location.range.epoch.version {
            let current_regions = ranges.iter().map(|location| (&location.range).into()).collect();
            error.epoch_not_match = Some(errorpb::EpochNotMatch { current_regions });
            return Err(Box::new(error));
        }
        Ok(())
    }

    /// The bounds of the range that a request is for.
    fn span(&self, context: &kv::Context) -> KeyRange {
        let ranges = self.ranges.lock();
        let id = RangeId(context.region_id);
        ranges.iter().find(|location| location.range.id == id).unwrap().range.span.clone()
    }

    /// Splits at the last of the keys first, as stores do.
    fn split_at(&self, request: &kv::SplitRegionRequest) -> kv::SplitRegionResponse {
        let span = self.span(request.context.as_ref().unwrap());
        assert!(request.split_keys.len() <= SPLIT_KEYS_MAX, "a store refuses so many");
        let mut keys = request.split_keys.clone();
        keys.sort_unstable();
        for key in keys.iter().rev().take(self.splits_max.load(Ordering::Relaxed)) {
            let id = self.ranges.lock().len() as u64 + 1;
            match request.is_raw_kv {
                true => self.split_at_bound(key::raw_split_bound(key), id),
                false => self.split_at_bound(key::encode(key).into(), id),
            }
        }
        let ranges = self.ranges.lock();
        let made = ranges.iter().filter(|location| span.covers(&location.range.span));
        let regions = made.map(|location| (&location.range).into()).collect();
        kv::SplitRegionResponse { regions, ..Default::default() }
    }

    /// Asserts that `spans` lie inside the request's range: a real store would not check other ranges.
    fn assert_inside(&self, context: &kv::Context, spans: &[ReadSpan]) {
        let range = self.span(context);
        for span in spans {
            let start = key::encode(&span.start);
            let end = if span.end.is_empty() { Vec::new() } else { key::encode(&span.end) };
            assert!(range.covers(&KeyRange::new(start, end)), "{span:?} is not in {range}");
        }
    }

    async fn serve<T>(
        &self,
        store: u64,
        name: &'static str,
        context: &kv::Context,
        refuse: impl FnOnce(errorpb::Error) -> T,
        execute: impl FnOnce(&mut Data) -> T,
    ) -> Result<T, ChannelError> {
        let unknown = || ChannelError::Unknown("scripted".into());
        if self.dead.lock().contains(&store) {
            return Err(ChannelError::Unsent("dead".into()));
        }
        let fault = match self.stuck.lock().contains(&store) {
            true => Some(Fault::Hang),
            false => self.take_fault(name).filter(|fault| !matches!(fault, Fault::Skip)),
        };
        if !matches!(fault, Some(Fault::Unsent)) {
            self.log.lock().push((store, name));
            self.contexts.lock().insert(name, context.clone());
            self.changed.notify_waiters();
        }
        if self.is_busy.load(Ordering::Relaxed) {
            let busy = errorpb::ServerIsBusy { backoff_ms: 100, ..Default::default() };
            return Ok(refuse(errorpb::Error { server_is_busy: Some(busy), ..Default::default() }));
        }
        if name == "RawPut"
            && let put_ms @ 1.. = self.put_ms.load(Ordering::Relaxed)
        {
            let now = self.runtime.now();
            let done_at = now.max(*self.puts_done_at.lock()) + Duration::from_millis(put_ms);
            *self.puts_done_at.lock() = done_at;
            self.runtime.sleep(done_at - now).await;
        }
        match fault {
            Some(Fault::Region(error)) => return Ok(refuse(*error)),
            Some(Fault::Unsent) => return Err(ChannelError::Unsent("scripted".into())),
            Some(Fault::LostRequest) => return Err(unknown()),
            Some(Fault::Denied) => return Err(denial()),
            Some(Fault::TooLarge) => return Err(ChannelError::refused(ANSWER_TOO_LARGE)),
            Some(Fault::Hang) => std::future::pending().await,
            Some(Fault::LostResponse | Fault::Skip) | None => {}
        }
        if let Err(error) = self.check(store, context) {
            return Ok(refuse(*error));
        }
        let response = execute(&mut self.data.lock());
        match fault {
            Some(_) => Err(unknown()),
            None => Ok(response),
        }
    }

    fn find(&self, holds: impl Fn(&RangeDescriptor) -> bool) -> Option<RangeLocation> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        self.ranges.lock().iter().find(|location| holds(&location.range)).cloned()
    }
}

const DENIAL: &str = "CW-AUTH-DENIED: user \"alice\" lacks the right";

/// A denial in the form of a gRPC status.
fn denial() -> ChannelError {
    let (code, message) = ("CW-AUTH-DENIED".to_owned(), DENIAL.to_owned());
    ChannelError::Refused { code, message, hint: String::new(), retryable: false }
}

/// A denial in the error field of the response to `command`; `None` for commands that no test denies.
fn denial_in_response(command: &Command) -> Option<CommandResponse> {
    let key_error = || kv::KeyError { abort: format!("refused: {DENIAL}"), ..Default::default() };
    let error = || Some(Box::new(key_error()));
    macro_rules! responses {
        ($($name:ident($response:ident) $field:ident: $value:expr;)*) => {
            match command {
                $(Command::$name(_) => {
                    Some(CommandResponse::$name(kv::$response { $field: $value, ..Default::default() }))
                })*
                _ => None,
            }
        };
    }
    responses! {
        RawPut(RawPutResponse) error: DENIAL.to_owned();
        RawScan(RawScanResponse) kvs: vec![kv::KvPair { error: error(), ..Default::default() }];
        Get(GetResponse) error: error();
        Prewrite(PrewriteResponse) errors: vec![key_error()];
        Commit(CommitResponse) error: error();
        CheckTxnStatus(CheckTxnStatusResponse) error: error();
        CheckSecondaryLocks(CheckSecondaryLocksResponse) error: error();
    }
}

/// A channel to one store or to the placement driver.
struct Link {
    cluster: Arc<Cluster>,
    store: u64,
}

macro_rules! serve {
    ($link:ident, $message:ident, $requests:ident => $responses:ident:
     $($name:ident($response:ident) $execute:ident;)*) => {
        match &$message {
            $($requests::$name(request) => $link
                .cluster
                .serve(
                    $link.store,
                    stringify!($name),
                    request.context.as_ref().unwrap(),
                    |error| $responses::$name(kv::$response {
                        region_error: Some(Box::new(error)),
                        ..Default::default()
                    }),
                    |data| $responses::$name(data.$execute(request)),
                )
                .await,)*
            other => Err(ChannelError::refused(format!("{other:?}"))),
        }
    };
}

#[async_trait]
impl StoreChannel for Link {
    async fn call(&self, command: Command) -> Result<CommandResponse, ChannelError> {
        if self.cluster.silent.lock().contains(&self.store) {
            std::future::pending::<()>().await;
        }
        if let Command::RawScan(scan) = &command
            && let row_ms @ 1.. = self.cluster.row_delay_ms.load(Ordering::Relaxed)
        {
            self.cluster.runtime.sleep(Duration::from_millis(row_ms) * scan.limit).await;
        }
        let response = serve! { self, command, Command => CommandResponse:
            RawGet(RawGetResponse) raw_get;
            RawPut(RawPutResponse) raw_put;
            RawDelete(RawDeleteResponse) raw_delete;
            RawBatchGet(RawBatchGetResponse) raw_batch_get;
            RawBatchPut(RawBatchPutResponse) raw_batch_put;
            RawBatchDelete(RawBatchDeleteResponse) raw_batch_delete;
            RawDeleteRange(RawDeleteRangeResponse) raw_delete_range;
            RawScan(RawScanResponse) raw_scan;
            Get(GetResponse) get;
            BatchGet(BatchGetResponse) batch_get;
            Scan(ScanResponse) scan;
            Prewrite(PrewriteResponse) prewrite;
            PessimisticLock(PessimisticLockResponse) pessimistic_lock;
            PessimisticRollback(PessimisticRollbackResponse) pessimistic_rollback;
            Commit(CommitResponse) commit;
            BatchRollback(BatchRollbackResponse) batch_rollback;
            CheckTxnStatus(CheckTxnStatusResponse) check_status;
            CheckSecondaryLocks(CheckSecondaryLocksResponse) check_secondaries;
            ResolveLock(ResolveLockResponse) resolve;
            TxnHeartBeat(TxnHeartBeatResponse) heartbeat;
        };
        match response {
            Err(error @ ChannelError::Unknown(_)) => {
                self.cluster.unanswered.lock().push((self.store, command));
                Err(error)
            }
            Err(error) if error.is_denied() => denial_in_response(&command).ok_or(error),
            response => response,
        }
    }

    async fn unary(&self, request: UnaryRequest) -> Result<UnaryResponse, ChannelError> {
        if let UnaryRequest::Refresh(request) = &request {
            let context = request.context.as_ref().unwrap();
            let refuse = |error| RefreshResponse {
                region_error: Some(Box::new(error)),
                ..Default::default()
            };
            let refresh = |data: &mut Data| {
                self.cluster.assert_inside(context, &request.spans);
                data.refresh(request)
            };
            let response =
                self.cluster.serve(self.store, "Refresh", context, refuse, refresh).await;
            return response.map(UnaryResponse::Refresh);
        }
        if let UnaryRequest::Traces(request) = &request {
            let context = request.context.as_ref().unwrap();
            let refuse = |error| TracesResponse {
                region_error: Some(Box::new(error)),
                ..Default::default()
            };
            let scan = |data: &mut Data| {
                let range = self.cluster.span(context);
                assert!(range.contains(&request.start), "{request:?} is not for {range}");
                data.traces(request, &range)
            };
            let response = self.cluster.serve(self.store, "Traces", context, refuse, scan).await;
            return response.map(UnaryResponse::Traces);
        }
        if let UnaryRequest::SplitRegion(request) = &request {
            let context = request.context.as_ref().unwrap();
            let refuse = |error| kv::SplitRegionResponse {
                region_error: Some(Box::new(error)),
                ..Default::default()
            };
            let split = |_: &mut Data| self.cluster.split_at(request);
            let response =
                self.cluster.serve(self.store, "SplitRegion", context, refuse, split).await;
            return response.map(UnaryResponse::SplitRegion);
        }
        serve! { self, request, UnaryRequest => UnaryResponse:
            RawCompareAndSwap(RawCasResponse) compare_and_swap;
            RawChecksum(RawChecksumResponse) checksum;
            RawGetKeyTtl(RawGetKeyTtlResponse) raw_ttl;
        }
    }
}

#[async_trait]
impl PdChannel for Link {
    async fn tso(&self, count: u32) -> Result<Timestamp, ChannelError> {
        self.cluster.tso_requests.fetch_add(1, Ordering::Relaxed);
        // Yield like a real round trip, so that callers arriving meanwhile join the next batch.
        tokio::task::yield_now().await;
        if let delay_ms @ 1.. = self.cluster.tso_delay_ms.load(Ordering::Relaxed) {
            self.cluster.runtime.sleep(Duration::from_millis(delay_ms)).await;
        }
        match self.cluster.take_fault("Tso") {
            Some(Fault::Unsent) => return Err(ChannelError::Unsent("scripted".into())),
            Some(Fault::Denied) => return Err(denial()),
            _ => {}
        }
        let wall =
            Timestamp::new(1_700_000_000_000 + self.cluster.runtime.now().as_millis() as u64, 0);
        let last = self.cluster.tso.load(Ordering::Relaxed).max(wall.get()) + u64::from(count);
        self.cluster.tso.store(last, Ordering::Relaxed);
        Ok(Timestamp(last))
    }

    async fn get_region(&self, key: Bytes) -> Result<Option<RangeLocation>, ChannelError> {
        Ok(self.cluster.find(|range| range.span.contains(&key)))
    }

    async fn get_prev_region(&self, key: Bytes) -> Result<Option<RangeLocation>, ChannelError> {
        let Some(found) = self.cluster.find(|range| range.span.contains(&key)) else {
            return Ok(None);
        };
        Ok(self
            .cluster
            .find(|range| !range.span.end.is_empty() && range.span.end == found.range.span.start))
    }

    async fn get_region_by_id(&self, id: RangeId) -> Result<Option<RangeLocation>, ChannelError> {
        Ok(self.cluster.find(|range| range.id == id))
    }

    async fn scan_regions(
        &self,
        span: KeyRange,
        limit: u32,
    ) -> Result<Vec<RangeLocation>, ChannelError> {
        let limit = if limit == 0 { usize::MAX } else { limit as usize };
        let ranges = self.cluster.ranges.lock();
        let inside = ranges.iter().filter(|location| location.range.span.overlaps(&span));
        Ok(inside.take(limit).cloned().collect())
    }

    async fn get_store(&self, id: StoreId) -> Result<StoreAddress, ChannelError> {
        Ok(StoreAddress { id, address: id.to_string() })
    }

    async fn get_all_stores(&self) -> Result<Vec<StoreAddress>, ChannelError> {
        let store = |id: u64| StoreAddress { id: StoreId(id), address: id.to_string() };
        Ok((1..=3).map(store).collect())
    }

    async fn store_zones(&self) -> Result<Vec<(StoreId, String)>, ChannelError> {
        Ok((1..).map(StoreId).zip(["eu/a", "us/a", "us/b", "ap/a"].map(str::to_owned)).collect())
    }

    async fn members(&self) -> Result<Members, ChannelError> {
        Ok(Members { cluster: ClusterId(7), addresses: Vec::new(), leader: None })
    }

    async fn gc_safe_point(&self) -> Result<Timestamp, ChannelError> {
        Ok(Timestamp(self.cluster.safe_point.load(Ordering::Relaxed)))
    }

    async fn update_gc_safe_point(&self, ts: Timestamp) -> Result<Timestamp, ChannelError> {
        Ok(ts)
    }

    async fn hold_gc_safe_point(
        &self,
        service: Bytes,
        ttl: Duration,
        ts: Timestamp,
    ) -> Result<Timestamp, ChannelError> {
        if let Some(Fault::Denied) = self.cluster.take_fault("Hold") {
            return Err(denial());
        }
        let safe_point = self.gc_safe_point().await?;
        if ttl.is_zero() {
            self.cluster.kept.lock().remove(&service);
        } else if ts >= safe_point {
            let expires = self.cluster.runtime.now() + ttl;
            self.cluster.kept.lock().insert(service, (ts, expires));
        }
        self.cluster.changed.notify_waiters();
        Ok(self.cluster.kept().into_iter().min().unwrap_or(safe_point).max(safe_point))
    }
}

#[async_trait]
impl Connector for Link {
    async fn connect_store(&self, address: &str) -> Result<Arc<dyn StoreChannel>, ChannelError> {
        let store = address.parse().unwrap();
        if self.cluster.untrusted.lock().contains(&store) {
            let (code, message) = ("CW-TLS-UNTRUSTED".to_owned(), "untrusted".to_owned());
            return Err(ChannelError::Refused {
                code,
                message,
                hint: String::new(),
                retryable: false,
            });
        }
        if self.cluster.dead.lock().contains(&store) {
            self.cluster.refusals.fetch_add(1, Ordering::Relaxed);
            // Yield so that other callers can arrive.
            tokio::task::yield_now().await;
            return Err(ChannelError::Unsent("connection refused".into()));
        }
        Ok(Arc::new(Link { cluster: self.cluster.clone(), store }))
    }

    async fn connect_pd(&self, _: &[String]) -> Result<Arc<dyn PdChannel>, ChannelError> {
        Ok(Arc::new(Link { cluster: self.cluster.clone(), store: 0 }))
    }

    async fn connect_admin(&self, _: &str) -> Result<Arc<dyn AdminChannel>, ChannelError> {
        Err(ChannelError::Unsent("no administration here".into()))
    }
}
