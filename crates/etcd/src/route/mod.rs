//! Sends a call to the leader of a range, until it is answered.
//!
//! A write is repeated only if it has certainly had no effect.
//!
//! * `leaders`: which store leads a range.
//! * `link`: the stream of calls to one store.

mod leaders;
mod link;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_namespace::{Answer, Failure, FailureKind, Request, writes};
use cribwork_proto::etcd::cribwork::relay::Call;
use cribwork_proto::etcd::cribwork::relay::relay_client::RelayClient;
use cribwork_rpc::admission::Admission;
use cribwork_types::namespace::Name;
use cribwork_types::{KeyRange, RuntimeExt, StoreId, mutant};
use parking_lot::Mutex;
use tonic::transport::Channel;

use self::leaders::Leaders;
use self::link::Link;
use crate::admission::{Allowance, ReadPool};
use crate::errors::{no_leader, undetermined};
use crate::parts::EtcdParts;

/// How long a call may take, with all attempts: etcd's default.
const CALL_TIMEOUT: Duration = Duration::from_secs(7);
/// The pause after the first failed attempt. It doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(1);
const BACKOFF_MAX: Duration = Duration::from_millis(32);
/// Interval at which a waiting call checks whether a silent leader has been replaced.
const RECHECK_PERIOD: Duration = Duration::from_millis(100);

/// A request for a namespace.
pub(crate) struct Operation {
    pub(crate) name: Name,
    pub(crate) request: Request,
    /// As in [`cribwork_namespace::Inputs`].
    pub(crate) lease_keys: Option<Vec<KeyRange>>,
    /// The version of the namespace's accounts that has allowed it; `None` if it needs none of their users.
    pub(crate) accounts: Option<u64>,
    pub(crate) allowance: Allowance,
}

impl Operation {
    pub(crate) fn new(name: &Name, request: Request) -> Self {
        let (name, allowance) = (name.clone(), Allowance::default());
        Self { name, request, lease_keys: None, accounts: None, allowance }
    }

    /// True if it does no harm to run it twice.
    fn is_repeatable(&self) -> bool {
        matches!(
            self.request,
            Request::KeepAlive(_) | Request::Hold(_) | Request::Import(_) | Request::Defragment(_)
        ) || !writes(&self.request)
            || mutant!("etcd-repeats-write")
    }

    /// True if it or its answer is usually large, and would delay the calls on the shared stream.
    fn is_bulky(&self) -> bool {
        match &self.request {
            Request::Range(range) => !range.range_end.is_empty() && range.limit != 1,
            Request::ReadAccounts(_) => true,
            Request::Export(_) | Request::Import(_) | Request::Leases(_) => true,
            request => {
                matches!(request, Request::Fetch(_) | Request::Erase(_) | Request::ReadLog(_))
            }
        }
    }
}

pub(crate) struct Router {
    pub(crate) parts: Arc<EtcdParts>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) pool: ReadPool,
    pub(crate) leaders: Leaders,
    links: Mutex<BTreeMap<StoreId, Link>>,
}

impl Router {
    pub(crate) fn new(parts: Arc<EtcdParts>, admission: Arc<Admission>) -> Self {
        let (pool, leaders) = (ReadPool::new(parts.runtime.clone()), Leaders::new(parts.clone()));
        Self { parts, admission, pool, leaders, links: Mutex::default() }
    }

    /// Has the leader of the range with the stored key `key` answer `operation`. If that is this store, `local` does.
    /// `before_retry` runs when the call begins to wait for another leader.
    pub(crate) async fn call<F>(
        &self,
        operation: &Operation,
        key: &Bytes,
        local: impl Fn() -> F + Send + Sync,
        mut before_retry: impl FnMut() + Send,
    ) -> Result<Answer, Failure>
    where
        F: Future<Output = Result<Answer, Failure>> + Send,
    {
        let runtime = &self.parts.runtime;
        let (deadline, mut backoff) = (runtime.now() + CALL_TIMEOUT, BACKOFF_MIN);
        let mut may_have_written = false;
        for attempt in 0_u32.. {
            let result = match self.leaders.find(key, attempt).await {
                Ok(store) => {
                    let left = deadline.saturating_sub(runtime.now());
                    let answered = match store == self.parts.store {
                        true => runtime.timeout(left, local()).await,
                        false => {
                            runtime.timeout(left, Box::pin(self.ask(store, operation, key))).await
                        }
                    };
                    answered.unwrap_or_else(|_| Err(self.timed_out(store, left)))
                }
                Err(failure) => Err(failure),
            };
            let failure = match result {
                Err(it) if matches!(it.kind, FailureKind::NoLeader | FailureKind::Undetermined) => {
                    it
                }
                // A refusal would say that the earlier attempt has had no effect either.
                Err(it) if it.kind == FailureKind::TooManyRequests && may_have_written => {
                    return Err(undetermined(it.detail));
                }
                result => return result,
            };
            may_have_written |=
                failure.kind == FailureKind::Undetermined && writes(&operation.request);
            self.leaders.forget(key);
            let is_final = failure.kind == FailureKind::Undetermined && !operation.is_repeatable();
            if is_final || runtime.now() + backoff >= deadline {
                self.parts.metrics.unavailable.inc();
                return Err(failure);
            }
            before_retry();
            runtime.sleep(backoff).await;
            backoff = BACKOFF_MAX.min(2 * backoff);
        }
        Err(FailureKind::NoLeader.into())
    }

    fn timed_out(&self, store: StoreId, waited: Duration) -> Failure {
        if waited > CALL_TIMEOUT / 2 && store != self.parts.store {
            self.disconnect(store);
        }
        undetermined(format!("store {store} has not answered"))
    }

    /// Makes the next call to `store` open a new connection.
    pub(crate) fn disconnect(&self, store: StoreId) {
        self.links.lock().remove(&store);
        self.forget_connection(store);
    }

    fn forget_connection(&self, store: StoreId) {
        self.parts.addresses.get(store).iter().for_each(|it| self.parts.peers.forget(&it.address));
    }

    pub(crate) async fn client(&self, store: StoreId) -> Result<RelayClient<Channel>, Failure> {
        link::connect(&self.parts, store).await
    }

    /// Completes when `store` seems dead, and another store leads the range of `key`.
    pub(crate) async fn replaced(&self, store: StoreId, key: &Bytes) {
        for attempt in 0_u32.. {
            self.parts.runtime.sleep(RECHECK_PERIOD).await;
            if !self.parts.multi.store_is_live(store)
                && self.leaders.look_up(key, attempt).await.is_ok_and(|leader| leader != store)
            {
                return;
            }
        }
    }

    async fn ask(
        &self,
        store: StoreId,
        operation: &Operation,
        key: &Bytes,
    ) -> Result<Answer, Failure> {
        let call = link::encode(&self.parts, operation);
        tokio::select! {
            biased;
            answer = self.send(store, call, operation.is_bulky()) => answer,
            () = self.replaced(store, key) => Err(undetermined("the leader has failed")),
        }
    }

    async fn send(&self, store: StoreId, call: Call, is_bulky: bool) -> Result<Answer, Failure> {
        if is_bulky {
            let answered = Box::pin(async { Ok(self.client(store).await?.ask(call).await) }).await;
            let answered: Result<_, Failure> = answered;
            return link::decode(answered?.map_err(undetermined)?.into_inner());
        }
        let answer = {
            let mut links = self.links.lock();
            let now = self.parts.runtime.now();
            let limit = |near| self.parts.multi.timeout_for(near, 2);
            let is_silent = links.get(&store).is_some_and(|link| link.is_silent(now, limit));
            if is_silent {
                self.forget_connection(store);
            }
            if links.get(&store).is_some_and(|link| is_silent || link.is_stale(&self.parts))
                && let Some(stale) = links.remove(&store)
            {
                stale.drain(&self.parts);
            }
            if !links.contains_key(&store) {
                links.retain(|other, _| !self.parts.addresses.is_removed(*other));
            }
            let link = links.entry(store).or_insert_with(|| Link::open(&self.parts, store));
            link.send(call, now).ok_or_else(|| no_leader("too many calls wait for the leader"))?
        };
        answer.await.unwrap_or_else(|_| Err(undetermined("the connection to the leader broke")))
    }
}
