//! The handle that everything begins with.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb;
use cribwork_types::limits::SPLIT_KEYS_MAX;
use cribwork_types::{ClusterId, KeyRange, RangeDescriptor, Runtime, RuntimeExt, Timestamp};

use crate::channel::{ChannelError, Connector, Placed, StoreAddress, UnaryAnswer, UnaryRequest};
use crate::core::Core;
use crate::raw::checked_key;
use crate::request::Effect;
use crate::send::{TxnKey, txn_route_key};
use crate::{
    AdminClient, ClientError, ClientOptions, GrpcConnector, KeptVersions, RawClient, Snapshot,
    TracesWalk, Transaction, TransactionOptions,
};

/// A client of one cluster. Cheap to clone; all clones share routes, connections and timestamps.
#[derive(Clone)]
pub struct Client {
    core: Arc<Core>,
}

impl Client {
    /// Connects over gRPC.
    ///
    /// # Errors
    /// [`ClientError::Connect`] if no endpoint answers in time.
    pub async fn connect(
        options: ClientOptions,
        runtime: Arc<dyn Runtime>,
    ) -> Result<Self, ClientError> {
        let connect_timeout = options.connect_timeout.min(options.timeout);
        let connector =
            GrpcConnector::new(runtime.clone(), connect_timeout, options.attempt_timeout);
        Self::connect_with(options, Arc::new(connector), runtime).await
    }

    /// Connects over channels of another kind.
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

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// The raw API.
    pub fn raw(&self) -> RawClient {
        RawClient::new(self.core.clone())
    }

    /// Administration, by the same endpoints.
    pub fn admin(&self) -> AdminClient {
        let core = &self.core;
        AdminClient::with_connector(
            core.options.clone(),
            core.connector.clone(),
            core.runtime.clone(),
        )
        .with_deadline(core.deadline())
    }

    /// Makes every call that this client or a clone begins from now on end by `deadline`, a time on the clock of
    /// [`Runtime::now`]. This bounds a sequence of calls, where [`ClientOptions::timeout`] bounds each. `None` removes
    /// the deadline. A commit gets four fifths of the time left; the rest is for finding out its outcome and removing
    /// its locks.
    pub fn set_deadline(&self, deadline: Option<Duration>) {
        self.core.set_deadline(deadline);
    }

    /// A timestamp above every one handed out so far.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn timestamp(&self) -> Result<Timestamp, ClientError> {
        self.core.timestamp(&self.core.call("timestamp", Effect::Read)).await
    }

    /// Begins an optimistic transaction with snapshot isolation.
    ///
    /// # Errors
    /// [`ClientError`] if there is no timestamp to be had.
    pub async fn begin(&self) -> Result<Transaction, ClientError> {
        self.begin_with(TransactionOptions::default()).await
    }

    /// Begins a transaction.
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
            // Whoever began at the safe point itself could not write any more.
            Some(limit) => Some(self.keep_versions(start_ts.prev(), limit).await?),
            None => None,
        };
        Ok(Transaction::new(self.core.clone(), start_ts, options, kept))
    }

    /// Waits until the locks are gone that this client's transactions have left: commits and rollbacks are answered
    /// before. A program that ends right after one should wait for this, or others wait for the same keys until the
    /// locks expire ([`ClientOptions::lock_ttl`]). Transactions that are still open do not count, but those that end
    /// meanwhile do: it is for when no new ones begin.
    pub async fn settled(&self) {
        self.core.settled().await;
    }

    /// Reads at `ts`, which must not be above the timestamps handed out so far: what commits later
    /// below it would be missed.
    pub fn snapshot(&self, ts: Timestamp) -> Snapshot {
        Snapshot::new(self.core.clone(), ts)
    }

    /// Keeps what can be read at `ts` from garbage collection until the handle is dropped, `at_most` so long: for
    /// snapshots that are read for longer than the cluster's `gc_life_time`. If this client dies, that ends after a
    /// minute. Transactions have [`TransactionOptions::lives_for`].
    ///
    /// # Errors
    /// [`ClientError::Invalid`] if versions of then may be gone already; [`ClientError::Refused`] if too many others
    /// hold garbage collection back.
    pub async fn keep_versions(
        &self,
        ts: Timestamp,
        at_most: Duration,
    ) -> Result<KeptVersions, ClientError> {
        KeptVersions::new(&self.core, ts, at_most).await
    }

    /// Looks for what the transaction that began at `start_ts` has left on plain `keys`: its locks, and the records
    /// of its end. Reads everything there, a part of a range at a time. It takes servers that know the call
    /// `cribwork.txn.Txn/Traces`.
    pub fn traces(&self, start_ts: Timestamp, keys: &KeyRange) -> TracesWalk {
        TracesWalk::new(self.core.clone(), start_ts, keys)
    }

    /// The cluster's id.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn cluster_id(&self) -> Result<ClusterId, ClientError> {
        let mut call = self.core.call("cluster id", Effect::Read);
        let ask = self.core.ask_pd(&mut call, |pd| async move { pd.members().await });
        Ok(ask.await?.cluster)
    }

    /// The first `limit` ranges (0: all) that overlap `span` (encoded bounds), in order.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn ranges(&self, span: KeyRange, limit: u32) -> Result<Vec<Placed>, ClientError> {
        let mut call = self.core.call("ranges", Effect::Read);
        self.core
            .ask_pd(&mut call, move |pd| {
                let span = span.clone();
                async move { pd.scan_regions(span, limit).await }
            })
            .await
    }

    /// Makes plain user keys bounds; those that are bounds already stay as they are. The ranges
    /// that the splits made or shrank.
    ///
    /// # Errors
    /// [`ClientError`]; any of the splits may have happened.
    pub async fn split(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<Vec<RangeDescriptor>, ClientError> {
        let keys: Result<Vec<_>, _> =
            keys.into_iter().map(|key| checked_key(key).map(TxnKey)).collect();
        let wrong = |why: String| ClientError::Protocol { what: "split", why };
        let mut call = self.core.call("split", Effect::Idempotent);
        let (mut keys, mut ranges) = (keys?, HashMap::new());
        while !keys.is_empty() {
            // The rest may belong to ranges that these make, so it is not sent beside them.
            let next = keys[..keys.len().min(SPLIT_KEYS_MAX)].to_vec();
            let answers = self
                .core
                .send_grouped(&mut call, next, |group| kvrpcpb::SplitRegionRequest {
                    split_keys: group.iter().map(|key| key.0.clone()).collect(),
                    ..Default::default()
                })
                .await?;
            for (_, answer) in answers {
                if let Some(error) = answer.errors.first() {
                    return Err(ClientError::server(format!("{error:?}")));
                }
                for region in answer.regions {
                    let range = RangeDescriptor::try_from(region)
                        .map_err(|error| wrong(error.to_string()))?;
                    self.core.learn(Placed { range: range.clone(), leader: None });
                    ranges.insert(range.id, range);
                }
            }
            // A store that got stuck on the way names what it has made, and is asked for the rest.
            let starts: HashSet<Bytes> =
                ranges.values().map(|range| range.span.start.clone()).collect();
            let asked = keys.len();
            keys.retain(|key| !starts.contains(&txn_route_key(&key.0)));
            if keys.len() == asked {
                return Err(wrong("none of the keys is a bound now".to_owned()));
            }
        }
        let mut ranges: Vec<_> = ranges.into_values().collect();
        ranges.sort_unstable_by(|a, b| a.span.start.cmp(&b.span.start));
        Ok(ranges)
    }

    /// Drops every version and lock of every plain key in `span` on all stores at once, without
    /// regard to transactions. For data that nobody uses any more.
    ///
    /// # Errors
    /// [`ClientError`]; any part may have happened.
    pub async fn unsafe_destroy_range(&self, span: KeyRange) -> Result<(), ClientError> {
        let mut call = self.core.call("destroy range", Effect::Idempotent);
        let stores =
            self.core.ask_pd(&mut call, |pd| async move { pd.get_all_stores().await }).await?;
        let outcomes = stores.into_iter().map(|store| self.destroy_at(store, &span));
        futures::future::try_join_all(outcomes).await.map(|_| ())
    }

    async fn destroy_at(&self, store: StoreAddress, span: &KeyRange) -> Result<(), ClientError> {
        let what = "destroy range";
        let core = &self.core;
        let work = async {
            let channel = core.connector.connect_store(&store.address).await?;
            let request = kvrpcpb::UnsafeDestroyRangeRequest {
                context: None,
                start_key: span.start.clone(),
                end_key: span.end.clone(),
            };
            channel.unary(UnaryRequest::UnsafeDestroyRange(request)).await
        };
        let answer = core.runtime.timeout(core.before_deadline(core.options.timeout), work).await;
        let answer = answer.unwrap_or_else(|timed_out| {
            Err(ChannelError::Unknown(format!("store {}: {timed_out}", store.id)))
        });
        match answer.map_err(|error| ClientError::from_channel(what, error))? {
            UnaryAnswer::UnsafeDestroyRange(answer) if answer.error.is_empty() => Ok(()),
            UnaryAnswer::UnsafeDestroyRange(answer) => Err(ClientError::server(answer.error)),
            _ => Err(ClientError::Protocol { what, why: "another answer".to_owned() }),
        }
    }

    /// Versions below this timestamp may be gone.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn gc_safe_point(&self) -> Result<Timestamp, ClientError> {
        let mut call = self.core.call("gc safe point", Effect::Read);
        self.core.ask_pd(&mut call, |pd| async move { pd.gc_safe_point().await }).await
    }

    /// Raises the safe point; what holds now.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn update_gc_safe_point(&self, ts: Timestamp) -> Result<Timestamp, ClientError> {
        let mut call = self.core.call("update gc safe point", Effect::Idempotent);
        self.core
            .ask_pd(&mut call, move |pd| async move { pd.update_gc_safe_point(ts).await })
            .await
    }
}
