//! [`Client`]: a namespace as one caller on this node uses it.
//!
//! * `admit`: taking permits.
//! * `observe`: measuring requests.
//! * `rights`: what a request needs.
//! * `accounts`, `permissions`: the namespace's own users, and what a request needs of them.
//! * `save`: snapshot files.
//! * `outage`: what the node answers without a leader. `maintenance`: alarms, hashes and defragmentation.
//! * `tail`: following the leader's changes while the node has watchers.

mod accounts;
mod admit;
mod maintenance;
mod observe;
mod outage;
mod permissions;
mod rights;
mod save;
mod tail;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cribwork_auth::{Access, Caller, Work};
use cribwork_kv::trace::{Stage, TraceParent};
use cribwork_namespace::{
    Answer, Failure, FailureKind, Reply, Request, State, fill, is_serializable, writes,
};
use cribwork_proto::etcd::cribwork::relay::HeadStatus;
use cribwork_proto::etcd::etcdserverpb::ResponseHeader;
use cribwork_rpc::admission::{Permit, Requester};
use cribwork_types::namespace::Name;
use cribwork_types::{KeyRange, mutant};

pub use self::accounts::{Freshness, Users};
pub(crate) use self::maintenance::alarms;
pub(crate) use self::outage::Source;
pub use self::permissions::{Credentials, NamespaceUser};
pub(crate) use self::save::SNAPSHOT;
use crate::admission::Allowance;
use crate::errors::{invalid, undetermined, unexpected};
use crate::head::{Context, Heads};
use crate::hub::{Hub, Subscription, WatcherSlot};
use crate::log::Log;
use crate::parts::EtcdParts;
use crate::reply_memory::{ReplyMemory, is_no_room};
use crate::route::Operation;

/// How often a read is repeated if a purge removes its values before they are fetched.
const READ_ATTEMPTS: usize = 3;
/// Maximum number of watchers that a restricted user has on one node.
const USER_WATCHERS_MAX: usize = 64 * 1024;

/// An answer with all its values, and their memory.
pub(crate) type Counted = (Answer, Arc<ReplyMemory>);

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Client {
    heads: Arc<Heads>,
    pub(crate) name: Name,
    pub(crate) hub: Arc<Hub>,
    /// The caller's span, if traces are exported.
    parent: Option<Arc<TraceParent>>,
    /// `None` if nothing is checked.
    pub(crate) caller: Option<Caller>,
    /// `None` if the namespace's own users do not apply, as on the gRPC port.
    pub(crate) credentials: Option<Credentials>,
    /// The caller wants an error rather than a wait if there is no leader.
    pub(crate) requires_leader: bool,
    source: Source,
    /// `None` for the node itself.
    requester: Option<Requester>,
    /// See [`Client::ending`].
    is_ending: bool,
}

impl Client {
    /// A client of the namespace's port, with all of the cluster's rights and no credentials.
    pub(crate) fn new(heads: &Arc<Heads>, name: &Name) -> Self {
        let hub = heads.context.hubs.of(name);
        Self {
            heads: heads.clone(),
            name: name.clone(),
            hub,
            parent: None,
            caller: None,
            credentials: Some(Credentials::default()),
            requires_leader: false,
            source: Source::Leader,
            requester: None,
            is_ending: false,
        }
    }

    /// A client that opens no watch. It has a hub of its own, so the node keeps nothing about the namespace.
    pub(crate) fn detached(heads: &Arc<Heads>, name: &Name) -> Self {
        Self {
            heads: heads.clone(),
            name: name.clone(),
            hub: Arc::default(),
            parent: None,
            caller: None,
            credentials: None,
            requires_leader: false,
            source: Source::Leader,
            requester: None,
            is_ending: false,
        }
    }

    /// The same namespace, for the caller of a gRPC request.
    pub(crate) fn on_behalf<T>(&self, request: &tonic::Request<T>) -> Self {
        let parent = self.heads.tracer.get().and_then(|it| it.parent_of(request.metadata()));
        Self { requires_leader: outage::requires_leader(request), parent, ..self.clone() }
            .with_sender(request.extensions())
    }

    pub(crate) fn with_sender(self, extensions: &tonic::Extensions) -> Self {
        let given = |_| extensions.get::<Credentials>().cloned().unwrap_or_default();
        let (caller, requester) =
            (extensions.get().cloned(), Some(self.admission().requester(extensions)));
        Self { caller, requester, credentials: self.credentials.map(given), ..self }
    }

    pub(crate) fn parts(&self) -> &Arc<EtcdParts> {
        &self.heads.context.parts
    }

    pub(crate) fn log(&self) -> &Log {
        &self.heads.context.log
    }

    pub(crate) fn context(&self) -> &Context {
        &self.heads.context
    }

    pub(crate) fn header(&self, revision: i64) -> Option<ResponseHeader> {
        let (cluster_id, member_id) = (self.parts().cluster.get(), self.parts().store.get());
        Some(ResponseHeader { cluster_id, member_id, revision, raft_term: self.hub.term() })
    }

    /// Checks and runs a request. The reply has all its values.
    async fn run(&self, request: Request) -> Result<Counted, Failure> {
        self.context().limits.validate(&request)?;
        if self.requires_leader && self.is_cut_off() && Box::pin(self.stays_without_leader()).await
        {
            return Err(FailureKind::NoLeader.into());
        }
        let mut operation = Operation::new(&self.name, request);
        let mut own = None;
        if self.needs_namesake(|it| rights::needs(it, &self.name, &operation.request)) {
            own = Box::pin(self.namesake()).await;
        }
        let result = own.as_ref().unwrap_or(self).run_operation(&mut operation).await;
        // Only the head knows whether the cluster's grants cover the keys of a lease.
        if result.as_ref().is_err_and(|it| it.kind == FailureKind::PermissionDenied)
            && own.is_none()
            && let Some(own) = self.known_namesake()
        {
            let mut again = Operation::new(&self.name, operation.request);
            return Box::pin(own.run_operation(&mut again)).await;
        }
        result
    }

    async fn run_operation(&self, operation: &mut Operation) -> Result<Counted, Failure> {
        let tenant = self.caller.as_ref().and_then(Caller::tenant);
        if let Some(tenant) = &tenant {
            rights::admit(tenant, operation, self.parts().runtime.now())?;
        }
        let metrics = &self.parts().metrics;
        let is_write = writes(&operation.request);
        if is_write { &metrics.writes } else { &metrics.reads }.inc();
        let requester = self.requester_of(&operation.request);
        let mut permit = self.admit(&requester, &operation.request).await?;
        let memory = ReplyMemory::new(self.admission());
        operation.allowance =
            Allowance { deadline: requester.deadline, memory: Some(memory.clone()) };
        for _ in 0..READ_ATTEMPTS {
            let mut answer = loop {
                let asked = self.ask_as_user(operation, &mut permit).await;
                match asked.and_then(|answer| memory.fit(&answer, is_write).map(|()| answer)) {
                    Err(failure) if is_no_room(&failure) && !memory.is_reserved() => {}
                    result => break result?,
                }
                permit.leave_window();
                let reserved = Box::pin(self.reserve(&memory, requester.clone(), usize::MAX));
                Stage::Admission.wait(reserved).await?;
            };
            if !answer.missing.is_empty() {
                match Box::pin(self.fetch_values(&mut answer, &operation.allowance)).await {
                    Ok(true) => {}
                    Ok(false) | Err(_) if is_write => {
                        return Err(undetermined("the request ran, but its values cannot be read"));
                    }
                    Ok(false) => continue,
                    Err(failure) => return Err(failure),
                }
            }
            if let Some(tenant) = &tenant {
                rights::charge_answer(tenant, &answer, self.parts().runtime.now());
            }
            match is_write {
                // A client that reads slowly must not shrink the window of writes.
                true => permit.finish(),
                false => memory.finish(permit),
            }
            return Ok((answer, memory));
        }
        if self.hub.has_lost_leader.load(Ordering::Relaxed) {
            return Err(Failure::new(
                FailureKind::NoLeader,
                "this node's versions of the keys are purged",
            ));
        }
        Err(Failure::new(FailureKind::Storage, "a value is missing from the log"))
    }

    /// The only way to the head, so that no call starts without a permit.
    async fn dispatch(
        &self,
        source: Source,
        operation: &Operation,
        permit: &mut Permit,
    ) -> Result<Answer, Failure> {
        if source == Source::Replica {
            return Box::pin(self.heads.serve_locally(operation)).await;
        }
        if source == Source::LeaderOrReplica
            || is_serializable(&operation.request)
            || (mutant!("etcd-any-read-is-local") && !writes(&operation.request))
        {
            return Box::pin(self.ask_leader_or_replica(operation, permit)).await;
        }
        self.ask_leader(operation, permit).await
    }

    async fn ask_leader(
        &self,
        operation: &Operation,
        permit: &mut Permit,
    ) -> Result<Answer, Failure> {
        let (router, local) = (&self.log().router, || self.heads.serve(operation));
        // A head without a leader must not fill the window, which all ranges of the node share.
        let answer = router.call(operation, self.name.start(), local, || permit.leave_window());
        let answer = self.unless_cut_off(operation, pin!(answer)).await;
        match &answer {
            Ok(answer) => self.hub.observe(answer.revision, answer.term),
            Err(failure) if failure.kind == FailureKind::NoLeader => {}
            Err(_) => return answer,
        }
        self.hub.has_lost_leader.store(answer.is_err(), Ordering::Relaxed);
        answer
    }

    /// Returns false if some have been purged.
    async fn fetch_values(
        &self,
        answer: &mut Answer,
        allowance: &Allowance,
    ) -> Result<bool, Failure> {
        let positions = answer.missing.iter().filter_map(|it| it.position).collect();
        let values = self.log().values(&self.name, positions, allowance).await?;
        fill(answer, |wanted| values.get(&wanted.position?.sequence).cloned());
        Ok(answer.missing.is_empty())
    }

    /// A linearizable read of the head's state. It needs no right.
    pub(crate) async fn status(&self) -> Result<(State, HeadStatus), Failure> {
        split_status(self.ask(&Operation::new(&self.name, Request::Status(true))).await?)
    }

    /// As [`Client::status`], but fails while the namespace serves no clients.
    pub(crate) async fn open_status(&self) -> Result<(State, HeadStatus), Failure> {
        let status = self.status().await?;
        let why = || format!("namespace {} is being restored or imported", self.name);
        match status.0.importing.is_empty() {
            true => Ok(status),
            false => Err(Failure::new(FailureKind::Unavailable, why())),
        }
    }

    pub(crate) async fn state(&self) -> Result<State, Failure> {
        Ok(self.open_status().await?.0)
    }

    /// The first revision whose events a watcher may get. A closed namespace has none so far.
    pub(crate) async fn watchable(&self) -> Result<i64, Failure> {
        let (state, _) = self.status().await?;
        Ok(if state.importing.is_empty() { state.compacted } else { state.revision + 1 })
    }

    /// Checks that the caller has a right on `keys`. `call` names the request in the audit log.
    pub(crate) fn check(&self, call: &str, access: Access, keys: &KeyRange) -> Result<(), Failure> {
        let Some(caller) = &self.caller else { return Ok(()) };
        let checked = caller.check(call, |it| rights::on_keys(it, &self.name, access, keys));
        checked.map_err(rights::denied)
    }

    /// Counts one request against the caller's rate. Returns false if the rate allows none now.
    pub(crate) fn try_charge(&self) -> bool {
        let Some(tenant) = self.caller.as_ref().and_then(Caller::tenant) else { return true };
        let now = self.parts().runtime.now();
        let is_within_rate = tenant.check_rate(Work::Ordinary, now).is_ok();
        if is_within_rate {
            tenant.charge(Work::Ordinary, now, 1.0);
        }
        is_within_rate
    }

    /// Counts a watcher against the caller's share of the node. An unrestricted caller needs no slot.
    pub(crate) fn take_slot(&self) -> Result<Option<WatcherSlot>, Failure> {
        let tenant = self.caller.as_ref().and_then(Caller::tenant);
        let restricted =
            self.caller.as_ref().filter(|_| tenant.is_some_and(|it| it.restriction().is_some()));
        let Some(caller) = restricted.or_else(|| self.outsider()) else { return Ok(None) };
        let (user, max) = (&caller.identity().user, USER_WATCHERS_MAX);
        let over = || invalid(format!("too many watchers: a user has at most {max} on a node"));
        self.heads.context.hubs.take_slot(user, max).map(Some).ok_or_else(over)
    }

    /// Subscribes to the hub, which then follows the leader.
    pub(crate) fn subscribe(&self) -> Subscription {
        let (subscription, must_follow) = self.hub.subscribe();
        if must_follow {
            self.parts().spawn(tail::follow(
                self.heads.clone(),
                self.name.clone(),
                self.hub.clone(),
            ));
        }
        subscription
    }
}

pub(crate) fn split_status(answer: Answer) -> Result<(State, HeadStatus), Failure> {
    match answer.reply {
        Some(Reply::Status(mut status)) => {
            Ok((status.state.take().ok_or_else(unexpected)?, status))
        }
        _ => Err(unexpected()),
    }
}

/// The `range_end` that makes a request name all keys that start with `prefix`, which ends with `/`.
pub(crate) fn end_of_folder(prefix: &[u8]) -> Bytes {
    [&prefix[..prefix.len() - 1], &[b'/' + 1]].concat().into()
}
