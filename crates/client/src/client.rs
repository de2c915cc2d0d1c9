//! [`Client`], the connection to a cluster.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb;
use cribwork_types::limits::SPLIT_KEYS_MAX;
use cribwork_types::{ClusterId, KeyRange, RangeDescriptor, Runtime, RuntimeExt, Timestamp, key};

use crate::channel::{
    ChannelError, Connector, RangeLocation, StoreAddress, UnaryRequest, UnaryResponse,
};
use crate::error::denied;
use crate::routing::core::Core;
use crate::routing::request::Effect;
use crate::routing::send::{SplitKey, txn_route_key};
use crate::validate::checked_key;
use crate::{
    AdminClient, Applied, ClientError, ClientOptions, GrpcConnector, OneShot, RawClient, ReadFrom,
    ServiceSafePoint, Snapshot, Transaction, TransactionOptions, TxnRecordScan, Unmet,
};

/// Ranges in one response of the placement driver.
const RANGES_PER_PAGE: usize = 512;

/// A client of one cluster. Cheap to clone; all clones share routes, connections and timestamps.
///
/// Applications read and write through a [`Database`](crate::Database), which wraps a client.
#[derive(Clone)]
pub struct Client {
    core: Arc<Core>,
}

impl Client {
    /// Connects to a cluster with the default options. `endpoints` are the gRPC addresses (`host:port`) of one or more
    /// of its nodes; the client discovers the others. Its background tasks run on the current tokio runtime, which must
    /// have I/O and timers enabled, as `#[tokio::main]` does.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), cribwork_client::ClientError> {
    /// let client = cribwork_client::Client::connect_to(["127.0.0.1:20160"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Self::connect`]; [`ClientError::Invalid`] outside a tokio runtime.
    pub async fn connect_to(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, ClientError> {
        Self::connect_with_options(ClientOptions::new(endpoints)).await
    }

    /// As [`Self::connect_to`], with custom timeouts.
    ///
    /// # Errors
    /// As [`Self::connect_to`].
    pub async fn connect_with_options(options: ClientOptions) -> Result<Self, ClientError> {
        Self::connect(options, crate::runtime::current()?).await
    }

    /// Connects over gRPC, with the clock, randomness and tasks of `runtime`. In a tokio program, [`Self::connect_to`]
    /// is simpler.
    ///
    /// # Errors
    /// [`ClientError::Connect`] if no endpoint responds in time; [`ClientError::Invalid`] if there are no endpoints;
    /// [`ClientError::Refused`] if they belong to different clusters.
    pub async fn connect(
        options: ClientOptions,
        runtime: Arc<dyn Runtime>,
    ) -> Result<Self, ClientError> {
        let connect_timeout = options.connect_timeout.min(options.timeout);
        let connector =
            GrpcConnector::new(runtime.clone(), connect_timeout, options.attempt_timeout);
        Self::connect_with(options, Arc::new(connector), runtime).await
    }

    /// Connects through a custom [`Connector`].
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn connect_with(
        options: ClientOptions,
        connector: Arc<dyn Connector>,
        runtime: Arc<dyn Runtime>,
    ) -> Result<Self, ClientError> {
        let core = Core::connect(options, connector, runtime).await?;
        Ok(Self { core: Arc::new(core) })
    }

    pub(crate) fn of(core: Core) -> Self {
        Self { core: Arc::new(core) }
    }

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// Returns a handle whose calls end within `limit` from now. The other handles are not affected.
    #[doc(hidden)]
    pub fn within(&self, limit: Option<Duration>) -> Self {
        Self { core: self.core.within(limit) }
    }

    /// Returns a handle for a long job, such as a backup or an import. Busy stores serve other requests first.
    #[doc(hidden)]
    pub fn with_low_priority(&self) -> Self {
        Self::of(self.core.with_low_priority())
    }

    /// Returns a handle for the raw API.
    pub fn raw(&self) -> RawClient {
        RawClient::new(self.core.for_raw())
    }

    /// Returns an admin client for the same cluster.
    pub fn admin(&self) -> AdminClient {
        let core = &self.core;
        AdminClient::with_connector(
            core.options.clone(),
            core.connector.clone(),
            core.runtime.clone(),
        )
        .preferring(core.preferred.clone())
        .with_members_of(core.pd.clone())
        .with_deadline(core.deadline())
    }

    /// Returns the time on this client's monotonic clock, for [`Self::set_deadline`].
    pub fn now(&self) -> Duration {
        self.core.runtime.now()
    }

    /// Sets a deadline, on the clock of [`Self::now`], for every call that this client or a clone starts from now on.
    /// This bounds a sequence of calls, whereas [`ClientOptions::timeout`] bounds each call. `None` removes the
    /// deadline. A commit gets four fifths of the time left; the rest is reserved for determining its outcome and
    /// removing its locks.
    ///
    /// To bound one call or transaction, use [`Database::with_timeout`](crate::Database::with_timeout).
    pub fn set_deadline(&self, deadline: Option<Duration>) {
        self.core.set_deadline(deadline);
    }

    /// Returns a timestamp greater than all allocated so far.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn timestamp(&self) -> Result<Timestamp, ClientError> {
        self.core.timestamp(&self.core.call("timestamp", Effect::Read)).await
    }

    /// Begins an optimistic transaction with snapshot isolation.
    ///
    /// # Errors
    /// [`ClientError`] if no start timestamp could be fetched.
    pub async fn begin(&self) -> Result<Transaction, ClientError> {
        self.begin_with(TransactionOptions::default()).await
    }

    /// Begins a transaction with `options`.
    ///
    /// # Errors
    /// As [`Self::begin`].
    pub async fn begin_with(
        &self,
        options: TransactionOptions,
    ) -> Result<Transaction, ClientError> {
        let call = self.core.call("begin", Effect::Read);
        let start_ts = self.core.start_timestamp(&call).await?;
        let kept = match options.lives_for {
            // A transaction that starts exactly at the GC safe point cannot write, so hold GC just below it.
            Some(limit) => match self.keep_versions(start_ts.prev(), limit).await {
                Err(error) if error.is_denied() => {
                    tracing::warn!(%error, "the transaction is not protected from garbage collection");
                    None
                }
                kept => Some(kept?),
            },
            None => None,
        };
        Ok(Transaction::new(self.core.clone(), start_ts, options, kept))
    }

    /// Applies a one-shot transaction: makes all its changes if all its conditions hold, and otherwise none. It is
    /// strictly serializable, and applied at most once. The client waits for locks and retries until its timeout.
    ///
    /// ```no_run
    /// # async fn example(client: cribwork_client::Client) -> Result<(), cribwork_client::ClientError> {
    /// use cribwork_client::OneShot;
    ///
    /// let transfer = OneShot::new().expect_at_least("alice", 30).add("alice", -30).add("bob", 30);
    /// match client.apply(&transfer).await? {
    ///     Ok(applied) => println!("alice has {:?} left", applied.integer("alice")),
    ///     Err(unmet) => println!("alice has only {:?}", unmet.found.value),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::Unknown`] if it may have been applied; see [`OneShot::receipt`]. After any other error it was not:
    /// [`ClientError::Invalid`] past a limit, and [`ClientError::Refused`] with a `CW-ONESHOT-` code for a value that is
    /// no integer, an overflow, or a cluster with older nodes.
    pub async fn apply(&self, one_shot: &OneShot) -> Result<Result<Applied, Unmet>, ClientError> {
        crate::txn::apply(&self.core, one_shot).await
    }

    /// Waits until this client's finished transactions have released their locks. Commits and rollbacks return before
    /// that.
    ///
    /// Call this before the program exits. Otherwise other clients may have to wait until the locks expire
    /// ([`ClientOptions::lock_ttl`]). It does not wait for open transactions, but does wait for those that finish in
    /// the meantime, so stop starting transactions first.
    pub async fn wait_for_cleanup(&self) {
        self.core.wait_for_cleanup().await;
    }

    /// Returns a read-only snapshot at `ts`. `ts` must not exceed the latest allocated timestamp: the snapshot would
    /// miss transactions that later commit below it.
    pub fn snapshot(&self, ts: Timestamp) -> Snapshot {
        Snapshot::new(self.core.clone(), ts)
    }

    /// Returns a snapshot from about `age` ago, which any replica serves ([`ReadFrom::Settled`]). While calls follow each
    /// other within half of `age`, only the first one waits for the placement driver.
    ///
    /// # Errors
    /// [`ClientError`] if no timestamp could be fetched.
    pub async fn stale_snapshot(&self, age: Duration) -> Result<Snapshot, ClientError> {
        Ok(self.snapshot(self.core.stale_timestamp(age).await?).read_from(ReadFrom::Settled))
    }

    /// Tells this client and its clones where they run, as `REGION/ZONE` or `REGION`. Follower reads then go to a
    /// replica in that zone, or else in that region, or else to the leader.
    ///
    /// # Errors
    /// [`ClientError`]; [`ClientError::Invalid`] if no node is in that region.
    pub async fn set_zone(&self, zone: &str) -> Result<(), ClientError> {
        self.core.set_zone(zone).await
    }

    /// Protects the snapshot at `ts` from garbage collection until the handle is dropped, for up to `at_most`. Use it
    /// for snapshots that are read for longer than the cluster's `gc_life_time`. If this client dies, the protection
    /// expires after a minute. For transactions, see [`TransactionOptions::lives_for`].
    ///
    /// # Errors
    /// [`ClientError::Invalid`] if the GC safe point has passed `ts`; [`ClientError::Refused`] if the cluster has too
    /// many service safe points, or if the user lacks the right `hold`.
    pub async fn keep_versions(
        &self,
        ts: Timestamp,
        at_most: Duration,
    ) -> Result<ServiceSafePoint, ClientError> {
        ServiceSafePoint::new(&self.core, ts, at_most).await
    }

    /// Scans the user keys in `keys` for the locks and the commit and rollback records of the transaction that started
    /// at `start_ts`. This reads the whole span, part of a range at a time. The servers must support
    /// `cribwork.txn.Txn/Traces`.
    pub fn txn_records(&self, start_ts: Timestamp, keys: &KeyRange) -> TxnRecordScan {
        TxnRecordScan::new(self.core.clone(), start_ts, keys)
    }

    /// Returns the cluster id.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn cluster_id(&self) -> Result<ClusterId, ClientError> {
        let mut call = self.core.call("cluster id", Effect::Read);
        let ask = self.core.call_pd(&mut call, |pd| async move { pd.members().await });
        Ok(ask.await?.cluster)
    }

    /// Returns the first `limit` ranges (0: all) that overlap `span` (encoded bounds), in key order. The client
    /// caches their routes, so later requests to them need no lookup. They are fetched in pages, so concurrent splits
    /// may or may not appear.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn ranges(
        &self,
        span: KeyRange,
        limit: u32,
    ) -> Result<Vec<RangeLocation>, ClientError> {
        let limit = if limit == 0 { usize::MAX } else { limit as usize };
        let (mut ranges, mut rest) = (Vec::<RangeLocation>::new(), span);
        loop {
            let (span, wanted) = (rest.clone(), RANGES_PER_PAGE.min(limit - ranges.len()));
            let mut call = self.core.call("ranges", Effect::Read);
            let scan = self.core.call_pd(&mut call, move |pd| {
                let span = span.clone();
                async move { pd.scan_regions(span, wanted as u32).await }
            });
            let page = scan.await?;
            page.iter().for_each(|range| drop(self.core.cache_route(range.clone())));
            let end =
                page.last().filter(|_| page.len() >= wanted).map(|it| it.range.span.end.clone());
            // A merge since the last page may have absorbed its last ranges.
            let first = page.first().map(|it| &it.range.span.start);
            while ranges
                .pop_if(|it| first.is_some_and(|first| it.range.span.end > *first))
                .is_some()
            {}
            ranges.extend(page);
            match end.filter(|end| *end > rest.start && rest.contains(end)) {
                Some(end) if ranges.len() < limit => rest.start = end,
                _ => return Ok(ranges),
            }
        }
    }

    /// Returns the number of stores.
    #[doc(hidden)]
    pub async fn store_count(&self) -> Result<usize, ClientError> {
        let mut call = self.core.call("stores", Effect::Read);
        let stores = self.core.call_pd(&mut call, |pd| async move { pd.get_all_stores().await });
        Ok(stores.await?.len())
    }

    /// Returns the version of TiKV that each store reports.
    #[doc(hidden)]
    pub async fn store_versions(&self) -> Result<Vec<String>, ClientError> {
        let mut call = self.core.call("stores", Effect::Read);
        self.core.call_pd(&mut call, |pd| async move { pd.store_versions().await }).await
    }

    /// Splits ranges at the given user keys; keys that already are range bounds are skipped. Returns the ranges that
    /// the splits created or shrank.
    ///
    /// # Errors
    /// [`ClientError`]; any of the splits may have happened.
    pub async fn split(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<Vec<RangeDescriptor>, ClientError> {
        self.split_at(keys, false).await
    }

    /// As [`Self::split`], for keys of the raw API. Raw keys that share their first eight bytes can be parted only by
    /// this call, once every node runs a release that has it.
    ///
    /// # Errors
    /// [`ClientError`]; any of the splits may have happened.
    pub async fn split_raw(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<Vec<RangeDescriptor>, ClientError> {
        Self { core: self.core.for_raw() }.split_at(keys, true).await
    }

    async fn split_at(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
        is_raw_kv: bool,
    ) -> Result<Vec<RangeDescriptor>, ClientError> {
        let bound_of: fn(&[u8]) -> Bytes = match is_raw_kv {
            true if self.core.is_in_keyspace() => Bytes::copy_from_slice,
            true => key::raw_split_bound,
            false => txn_route_key,
        };
        let split_key = |key: Bytes| SplitKey { bound: bound_of(&key), key };
        let keys: Result<Vec<_>, _> =
            keys.into_iter().map(|key| checked_key(key).map(split_key)).collect();
        let wrong = |why: String| ClientError::Protocol { what: "split", why };
        let mut call = self.core.call("split", Effect::Idempotent);
        let (mut keys, mut ranges) = (keys?, HashMap::new());
        while !keys.is_empty() {
            // The remaining keys may fall into ranges that these splits create, so they are sent afterwards.
            let next = keys[..keys.len().min(SPLIT_KEYS_MAX)].to_vec();
            let responses = self
                .core
                .send_grouped(&mut call, next, |group| kvrpcpb::SplitRegionRequest {
                    split_keys: group.iter().map(|it| it.key.clone()).collect(),
                    is_raw_kv,
                    ..Default::default()
                })
                .await?;
            for (_, response) in responses {
                if let Some(error) = response.errors.first() {
                    let other = || ClientError::server(format!("{error:?}"));
                    return Err(denied(&error.abort).unwrap_or_else(other));
                }
                for region in response.regions {
                    let range = crate::channel::region::descriptor(region)
                        .map_err(|error| wrong(error.to_string()))?;
                    self.core.cache_route(RangeLocation { range: range.clone(), leader: None });
                    ranges.insert(range.id, range);
                }
            }
            // A store that could not finish returns the ranges that it did create. Retry the remaining keys.
            let starts: HashSet<Bytes> =
                ranges.values().map(|range| range.span.start.clone()).collect();
            let asked = keys.len();
            keys.retain(|key| !starts.contains(&key.bound));
            if keys.len() == asked {
                return Err(wrong("no range was split at any of the keys".to_owned()));
            }
        }
        let mut ranges: Vec<_> = ranges.into_values().collect();
        ranges.sort_unstable_by(|a, b| a.span.start.cmp(&b.span.start));
        Ok(ranges)
    }

    /// Deletes every version and lock of every user key in `span` on all stores, bypassing transactions. Use it only
    /// for data that is no longer accessed.
    ///
    /// # Errors
    /// [`ClientError`]; any part of the span may have been deleted.
    pub async fn unsafe_destroy_range(&self, span: KeyRange) -> Result<(), ClientError> {
        let mut call = self.core.call("destroy range", Effect::Idempotent);
        let stores =
            self.core.call_pd(&mut call, |pd| async move { pd.get_all_stores().await }).await?;
        let outcomes = stores.into_iter().map(|store| self.destroy_at(store, &span));
        futures_util::future::try_join_all(outcomes).await.map(|_| ())
    }

    async fn destroy_at(&self, store: StoreAddress, span: &KeyRange) -> Result<(), ClientError> {
        let what = "destroy range";
        let core = &self.core;
        let work = async {
            let (channel, _) = core.reach(&store).await?;
            let request = kvrpcpb::UnsafeDestroyRangeRequest {
                context: Some(kvrpcpb::Context {
                    cluster_id: core.cluster.get(),
                    ..Default::default()
                }),
                start_key: span.start.clone(),
                end_key: span.end.clone(),
            };
            channel.unary(UnaryRequest::UnsafeDestroyRange(request)).await
        };
        let response = core.runtime.timeout(core.before_deadline(core.options.timeout), work).await;
        let response = response.unwrap_or_else(|timed_out| {
            Err(ChannelError::Unknown(format!("store {}: {timed_out}", store.id)))
        });
        match response.map_err(|error| ClientError::from_channel(what, error))? {
            UnaryResponse::UnsafeDestroyRange(response) if response.error.is_empty() => Ok(()),
            UnaryResponse::UnsafeDestroyRange(response) => Err(ClientError::server(response.error)),
            _ => Err(ClientError::Protocol { what, why: "wrong response type".to_owned() }),
        }
    }

    /// Returns the GC safe point. Versions below it may have been deleted.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn gc_safe_point(&self) -> Result<Timestamp, ClientError> {
        let mut call = self.core.call("gc safe point", Effect::Read);
        self.core.call_pd(&mut call, |pd| async move { pd.gc_safe_point().await }).await
    }

    /// Raises the GC safe point to `ts`. Returns the current safe point, which may be higher.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn update_gc_safe_point(&self, ts: Timestamp) -> Result<Timestamp, ClientError> {
        let mut call = self.core.call("update gc safe point", Effect::Idempotent);
        self.core
            .change_pd(&mut call, move |pd| async move { pd.update_gc_safe_point(ts).await })
            .await
    }
}
