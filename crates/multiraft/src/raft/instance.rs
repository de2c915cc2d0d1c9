//! Builds an openraft instance, and implements [`Instance`] on it.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_transport::Message;
use cribwork_types::mutant;
use cribwork_types::{BoxFuture, ReplicaId, StoreId};
use openraft::errors::{
    ClientWriteError, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError as Openraft,
};
use openraft::impls::OneshotResponder;
use openraft::raft::{AppendEntriesRequest, ClientWriteResult, Precondition, VoteRequest};
use openraft::{
    AsyncRuntime, ChangeMembers, Config, LinearizerOption, Raft, ReadPolicy, SnapshotPolicy,
};
use tokio::sync::Semaphore;

use super::inbound::{self, InboundAppends};
use super::instance_memory::InstanceMemory;
use super::log_store::LogStore;
use super::network::NetworkFactory;
use super::resumption::Resumption;
use super::runtime::Owner;
use super::state_machine::{RaftSnapshot, StateMachine, stored_membership};
use super::types::{Commands, CommittedLeaderId, OnStore, Types};
use super::vote_lease::{self, OPENRAFT_LEASE};
use super::{codec, types};
use crate::context::round_trips::ROUND_TRIP_MAX;
use crate::error::RaftError;
use crate::format::kind;
use crate::format::log_id::{HardState, LogId};
use crate::format::records::{CommandsEntry, Members};
use crate::log::RangeLog;
use crate::options::{APPEND_ENTRIES_MAX, MultiRaftOptions};
use crate::raft::Services;
use crate::replica::Replica;
use crate::replica::instance::{
    ChangeBasis, ChangeError, ConfChange, Instance, InstanceFactory, WriteError,
};
use crate::replica::state::activity::Event;
use crate::snapshot::SnapshotManager;
use crate::snapshot::receive::{Complete, STILL_INSTALLING, Taken};

pub(super) type RaftOf<A> = Raft<Types<A>, StateMachine<A>>;

/// The capacity of openraft's queue of notifications, which takes memory only for those that it holds. The core sends
/// some to itself, and would wait forever for room. Between two reads of the queue it handles up to 5,000 requests, and
/// each adds up to three.
const NOTIFICATIONS_MAX: u64 = 1 << 16;

/// Builds instances over openraft with async runtime `A`.
pub(crate) struct OpenraftFactory<A> {
    services: Services,
    runtime: PhantomData<fn() -> A>,
}

impl<A> OpenraftFactory<A> {
    pub(crate) fn new(services: Services) -> Self {
        Self { services, runtime: PhantomData }
    }
}

fn config(options: &MultiRaftOptions, restore: bool) -> Result<Config, String> {
    // openraft's timeouts are fixed, so they are upper bounds. The network applies those of the measured round trip.
    let longest_ms = |local: Duration| (local + ROUND_TRIP_MAX * 2).as_millis() as u64;
    let notifications_max = if mutant!("notifications-fill-up") { 1024 } else { NOTIFICATIONS_MAX };
    let config = Config {
        cluster_name: "cribwork".into(),
        election_timeout_min: longest_ms(options.vote_timeout()),
        election_timeout_max: OPENRAFT_LEASE.max(options.lease).as_millis() as u64,
        heartbeat_interval: longest_ms(options.heartbeat_timeout()),
        max_payload_entries: APPEND_ENTRIES_MAX as u64,
        // The ticker decides on snapshots and compaction: it counts bytes, while openraft counts only entries.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        api_channel_size: Some(1024),
        notification_channel_size: Some(notifications_max),
        state_machine_channel_size: Some(64),
        // Store liveness replaces the tick of each group.
        enable_tick: false,
        enable_heartbeat: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        // This buffer holds entry timings for openraft's statistics, which are not compiled in. By default it takes 144
        // KiB per instance and is never read.
        log_stage_capacity: Some(1),
        enable_leader_restore: Some(restore),
        ..Config::default()
    };
    config.validate().map_err(|error| error.to_string())
}

async fn open<A: AsyncRuntime>(
    services: &Services,
    replica: &Arc<Replica>,
    log: &Arc<RangeLog>,
    restore: bool,
    resumption: Option<Resumption>,
) -> Result<RaftOf<A>, RaftError> {
    let fatal = |why: String| RaftError::Fatal { range: replica.range_id(), why };
    let config = config(&replica.context().options, restore).map_err(fatal)?;
    let applied = replica.applied_record().position;
    log.catch_up_with(applied).await.map_err(|error| fatal(error.to_string()))?;
    let hidden = resumption.map_or(Ok(None), |it| it.hidden_prefix(log));
    let hidden = hidden.map_err(|error| fatal(error.to_string()))?;
    RaftOf::<A>::new(
        replica.replica_id().get(),
        Arc::new(config),
        NetworkFactory::<A>::new(services.snapshots.clone(), replica.clone()).resuming(resumption),
        LogStore::<A>::new(replica.clone(), log.clone()).hiding(hidden),
        StateMachine::<A>::new(services.applier.clone(), replica.clone(), log.clone()),
    )
    .await
    .map_err(|error| fatal(error.to_string()))
}

impl<A> InstanceFactory for OpenraftFactory<A>
where
    A: AsyncRuntime,
    RaftOf<A>: Send + Sync,
{
    fn build(
        &self,
        replica: Arc<Replica>,
        log: Arc<RangeLog>,
        restore: bool,
    ) -> BoxFuture<Result<Arc<dyn Instance>, RaftError>> {
        let services = self.services.clone();
        Box::pin(async move {
            let resumption = Resumption::of(&replica, &log);
            let opening = Box::pin(open::<A>(&services, &replica, &log, restore, resumption));
            let owner = Owner::new(replica.context().runtime.clone());
            let raft = owner.scope(opening).await?;
            if let Some(resumption) = resumption {
                resumption.finish(&replica, &raft).await;
            }
            let instance = Arc::new(OpenraftInstance {
                snapshots: services.snapshots,
                memory: InstanceMemory::new(&replica.context().instances),
                raft,
                replica,
                log,
                appends: InboundAppends::new(owner),
                installing: Arc::new(Semaphore::new(1)),
                resumption,
            });
            instance.watch_votes(restore);
            Ok(instance as Arc<dyn Instance>)
        })
    }
}

struct OpenraftInstance<A: AsyncRuntime> {
    snapshots: Arc<SnapshotManager>,
    memory: InstanceMemory,
    raft: RaftOf<A>,
    replica: Arc<Replica>,
    log: Arc<RangeLog>,
    appends: InboundAppends,
    /// Held while openraft has a snapshot. A second one would purge entries that it has queued for apply behind the
    /// first, and its core would panic. Two may arrive together, from a deposed leader and from its successor.
    installing: Arc<Semaphore>,
    resumption: Option<Resumption>,
}

impl<A> OpenraftInstance<A>
where
    A: AsyncRuntime,
    RaftOf<A>: Send + Sync,
{
    /// Reports every saved vote to the replica until the instance stops. The vote found on disk is reported only for a
    /// resuming leader. For other replicas it describes an earlier incarnation.
    fn watch_votes(&self, restore: bool) {
        let mut votes = self.raft.watch_vote_progress();
        let replica = Arc::downgrade(&self.replica);
        let log = self.log.clone();
        let found = if restore { None } else { log.vote() };
        self.replica.context().runtime.spawn(Box::pin(async move {
            loop {
                if let Some(replica) = replica.upgrade()
                    && let Some(vote) = log.vote()
                    && Some(vote) != found
                {
                    replica.vote_changed(vote);
                }
                if votes.changed().await.is_err() {
                    return;
                }
            }
        }));
    }

    /// Runs a request against openraft and responds with the result of `run`. A fatal error or a damaged request gets
    /// no response, so the caller times out and retries.
    fn respond<R, F>(&self, from: StoreId, message: Message, run: R)
    where
        R: FnOnce(RaftOf<A>, Bytes) -> F,
        F: Future<Output = Option<Bytes>> + Send + 'static,
    {
        let (raft, replica) = (self.raft.clone(), self.replica.clone());
        let payload = message.payload.clone();
        let work = run(raft, payload);
        replica.context().runtime.clone().spawn(Box::pin(async move {
            let Some(payload) = work.await else { return };
            replica.context().answer(from, &message, payload);
        }));
    }

    fn deliver_append(&self, from: StoreId, message: Message) {
        let context = self.replica.context();
        let Some(request) = inbound::decode::<A>(&message) else {
            context.metrics.malformed_messages.inc();
            return context.refuse(from, &message);
        };
        self.memory.count_request();
        self.appends.push(&self.replica, &self.raft, (from, message), request);
    }

    fn deliver_vote(&self, from: StoreId, message: Message, pre_vote: bool) {
        let Ok(mut request) = codec::decode_vote_request::<A>(message.payload.clone()) else {
            self.replica.context().metrics.malformed_messages.inc();
            return;
        };
        request.leadership_transfer |= mutant!("promise-broken");
        let may_grant = self.replica.may_grant(from, message.from, request.leadership_transfer);
        if !may_grant {
            let response = self.vote_refusal();
            self.replica.context().answer(
                from,
                &message,
                codec::encode_vote_response::<A>(&response),
            );
            return;
        }
        let behind = request.last_log_id < self.log.bounds().1.map(types::log_id);
        if pre_vote && behind {
            // A candidate with a shorter log needs a leader. This replica cannot vote for it but may win itself, so its
            // own campaign becomes urgent.
            self.replica.note(Event::LeaderWait);
        }
        let (replica, log) = (self.replica.clone(), self.log.clone());
        self.respond(from, message, move |raft, _| async move {
            vote_lease::release(&log, &raft).await;
            match pre_vote {
                true => raft
                    .pre_vote(request)
                    .await
                    .ok()
                    .map(|it| codec::encode_vote_response::<A>(&it)),
                false => give_vote(&replica, raft, from, request).await,
            }
        });
    }

    /// Receives a chunk, and installs the snapshot after the last one. Any failure gets an empty response, so that the
    /// sender starts over at once.
    fn deliver_snapshot(&self, from: StoreId, message: Message) {
        let replica = self.replica.clone();
        let complete = match self.snapshots.take(from, &message, &replica) {
            Ok(Taken::Part) => return,
            Ok(Taken::Accepted) => {
                let yes = Bytes::from_static(&[1]);
                return replica.context().answer(from, &message, yes);
            }
            Ok(Taken::Whole(complete)) => *complete,
            Ok(Taken::Asked(written)) => {
                let work = async move {
                    let is_kept = match written {
                        Some(written) => written.await.is_ok(),
                        None => true,
                    };
                    // Without a response, the sender would wait for its timeout.
                    Some(Bytes::from_static(if is_kept { &[1] } else { &[] }))
                };
                return self.respond(from, message, move |_, _| work);
            }
            Err(why) => return self.refuse_snapshot(from, &message, why),
        };
        let only_one = self.installing.clone().try_acquire_owned();
        if only_one.is_err() && !mutant!("installations-overlap") {
            return self.refuse_snapshot(from, &message, STILL_INSTALLING);
        }
        // Hold the instance: no message arrives before the response, and the replica must not quiesce meanwhile.
        let (held, log) = (replica.active(), self.log.clone());
        self.respond(from, message, move |raft, _| async move {
            let installed = install(&log, raft, complete).await;
            drop((held, only_one));
            Some(installed.unwrap_or_default())
        });
    }

    fn refuse_snapshot(&self, from: StoreId, message: &Message, why: &str) {
        let (range, context) = (message.range, self.replica.context());
        tracing::warn!(%range, store = %from, why, "snapshot refused");
        context.metrics.snapshots_refused.inc();
        context.refuse(from, message);
    }

    fn vote_refusal(&self) -> openraft::raft::VoteResponse<Types<A>> {
        let vote = types::vote(self.vote());
        let last = self.log.bounds().1.map(types::log_id);
        openraft::raft::VoteResponse::new(vote, last, false)
    }
}

/// Asks openraft for its vote. A granted vote is sent only if the replica has still not fortified a leader, which it
/// may have done while openraft was busy.
async fn give_vote<A: AsyncRuntime>(
    replica: &Replica,
    raft: RaftOf<A>,
    candidate: StoreId,
    request: VoteRequest<Types<A>>,
) -> Option<Bytes> {
    let (term, asked) = (request.vote.leader_id.term, request.leadership_transfer);
    let response = raft.vote(request).await.ok()?;
    let support = &replica.context().support;
    let may_leave = !response.vote_granted
        || replica.leadership().fortification().grant_vote(support, term, candidate, asked);
    may_leave.then(|| codec::encode_vote_response::<A>(&response))
}

/// Brings the replica up to the end of a snapshot, and returns the response for the sender.
///
/// A replica that has the snapshot's last entry only needs to learn that it is committed (Ongaro's thesis, figure 5.3),
/// and openraft then drops the snapshot. If openraft installed it, it would treat the following entries as not yet
/// written.
async fn install<A: AsyncRuntime>(
    log: &RangeLog,
    raft: RaftOf<A>,
    complete: Complete,
) -> Option<Bytes> {
    let vote = codec::decode_vote(complete.header).ok()?;
    let meta = openraft::SnapshotMeta {
        last_log_id: complete.applied.position.map(types::log_id),
        last_membership: stored_membership(&complete.applied),
    };
    // Wait here, not in the state machine, whose work may outlive the instance.
    complete.data.kept().await.ok()?;
    let news =
        |at| AppendEntriesRequest { vote, prev_log_id: at, entries: vec![], leader_commit: at };
    // This flushes the appends in openraft's queue into the log. A snapshot would overtake them.
    raft.append_entries(news(None)).await.ok()?;
    if complete.applied.position.is_some_and(|last| log.holds(last)) {
        raft.append_entries(news(meta.last_log_id)).await.ok()?;
    }
    let snapshot = RaftSnapshot { meta, snapshot: Box::new(complete.data) };
    let response = raft.install_full_snapshot(vote, snapshot).await.ok()?;
    Some(codec::encode_vote(&response.vote))
}

/// Builds a snapshot at `applied`, and purges the log up to `upto`.
async fn purge<A: AsyncRuntime>(raft: RaftOf<A>, applied: u64, upto: Option<u64>) {
    let _ = raft.trigger().snapshot().await;
    let Some(upto) = upto else { return };
    let mut done = raft.watch_snapshot_progress();
    if done.wait_until(|at| at.is_some_and(|at| at.index >= applied)).await.is_ok() {
        let _ = raft.trigger().purge_log(upto).await;
    }
}

fn ids(replicas: BTreeSet<ReplicaId>) -> BTreeSet<u64> {
    replicas.into_iter().map(ReplicaId::get).collect()
}

fn changes(change: ConfChange) -> ChangeMembers<u64, OnStore> {
    match change {
        ConfChange::AddLearner(id, store) => {
            ChangeMembers::AddNodes([(id.get(), OnStore(store))].into())
        }
        ConfChange::Voters { incoming, outgoing, learners } => ChangeMembers::Batch(vec![
            ChangeMembers::AddVoterIds(ids(incoming)),
            ChangeMembers::RemoveVoters(ids(outgoing)),
            ChangeMembers::RemoveNodes(ids(learners)),
        ]),
        // An empty change makes openraft leave the joint membership.
        ConfChange::LeaveJoint => ChangeMembers::AddVoterIds(BTreeSet::new()),
    }
}

fn change_refused<A: AsyncRuntime>(error: &ClientWriteError<Types<A>>) -> ChangeError {
    use openraft::errors::{ChangeMembershipError as Change, PreconditionFailed as Unmet};
    match error {
        ClientWriteError::ForwardToLeader(forward) => ChangeError::Write(refused(forward)),
        ClientWriteError::ChangeMembershipError(Change::InProgress(_))
        | ClientWriteError::PreconditionFailed(Unmet::LastMembershipLogIdMismatch { .. }) => {
            ChangeError::Refused("an earlier change has not finished yet")
        }
        ClientWriteError::ChangeMembershipError(Change::EmptyMembership(_)) => {
            ChangeError::Refused("the last voter cannot be removed")
        }
        ClientWriteError::ChangeMembershipError(_) => {
            ChangeError::Refused("the change is invalid for the current members")
        }
        // What was appended may still be committed, by another leader.
        _ => ChangeError::Write(WriteError::Discarded),
    }
}

fn refused<A: AsyncRuntime>(forward: &ForwardToLeader<Types<A>>) -> WriteError {
    match forward.reason {
        ForwardReason::LeaseExpired => WriteError::LeaseExpired,
        _ => WriteError::NotLeader,
    }
}

impl<A> Instance for OpenraftInstance<A>
where
    A: AsyncRuntime,
    RaftOf<A>: Send + Sync,
{
    fn vote(&self) -> HardState {
        let unvoted = HardState { term: 0, candidate: self.replica.replica_id(), committed: false };
        self.log.vote().unwrap_or(unvoted)
    }

    fn write(&self, term: u64, entry: CommandsEntry) -> BoxFuture<Result<(), WriteError>> {
        if self.replica.has_lost_quorum(term) {
            return Box::pin(async { Err(WriteError::LeaseExpired) });
        }
        self.memory.count_request();
        let raft = self.raft.clone();
        Box::pin(async move {
            let (responder, answer) =
                OneshotResponder::<Types<A>, ClientWriteResult<Types<A>>>::new_pair();
            let mut write = raft.write(Commands(entry));
            if !mutant!("stale-evaluation") {
                write = write.with_leader(CommittedLeaderId::new(term));
            }
            // This fails only if openraft has stopped and never received the request.
            write.responder(responder).await.map_err(|_| WriteError::NotLeader)?;
            match answer.await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(ClientWriteError::ForwardToLeader(forward))) => Err(refused(&forward)),
                Ok(Err(_)) => Err(WriteError::Discarded),
                Err(_) => Err(WriteError::Fatal("the instance stopped".into())),
            }
        })
    }

    fn read_index(&self, limit: Duration) -> BoxFuture<Result<u64, WriteError>> {
        self.memory.count_request();
        let raft = self.raft.clone();
        Box::pin(async move {
            let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(limit);
            match raft.ensure_linearizable(option).await {
                Ok(read) => Ok(read.committed_leader_id().term),
                Err(Openraft::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                    Err(refused(&forward))
                }
                Err(Openraft::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                    Err(WriteError::LeaseExpired)
                }
                Err(Openraft::Fatal(fatal)) => Err(WriteError::Fatal(fatal.to_string())),
            }
        })
    }

    fn deliver(&self, from: StoreId, message: Message) {
        match message.kind {
            kind::APPEND | kind::HEARTBEAT => self.deliver_append(from, message),
            kind::VOTE => self.deliver_vote(from, message, false),
            kind::PRE_VOTE => self.deliver_vote(from, message, true),
            kind::TRANSFER => {
                self.respond(from, message, |raft, payload| async move {
                    let request = codec::decode_transfer::<A>(payload).ok()?;
                    let accepted = raft.handle_transfer_leader(request).await.ok()?.is_ok();
                    Some(codec::encode_flag(accepted))
                });
            }
            kind::SNAPSHOT => self.deliver_snapshot(from, message),
            _ => {
                self.replica.context().metrics.malformed_messages.inc();
            }
        }
    }

    fn campaign(&self) -> BoxFuture<()> {
        let (raft, log) = (self.raft.clone(), self.log.clone());
        Box::pin(async move {
            vote_lease::release(&log, &raft).await;
            let _ = raft.trigger().elect(!mutant!("no-pre-vote")).await;
        })
    }

    fn heartbeat(&self) -> BoxFuture<()> {
        self.memory.count_request();
        let raft = self.raft.clone();
        Box::pin(async move {
            let _ = raft.trigger().heartbeat().await;
        })
    }

    fn transfer(&self, to: ReplicaId) -> BoxFuture<()> {
        let raft = self.raft.clone();
        Box::pin(async move {
            let _ = raft.trigger().transfer_leader(to.get()).await;
        })
    }

    fn change_members(
        &self,
        basis: ChangeBasis,
        change: ConfChange,
    ) -> BoxFuture<Result<(), ChangeError>> {
        let ChangeBasis { term, members_at } = basis;
        self.replica.flush_followers();
        if self.replica.has_lost_quorum(term) {
            return Box::pin(async { Err(ChangeError::Write(WriteError::LeaseExpired)) });
        }
        let raft = self.raft.clone();
        Box::pin(async move {
            let committed_leader_id = CommittedLeaderId::new(term);
            let mut only_if = vec![Precondition::CommittedLeaderId { committed_leader_id }];
            if !mutant!("stale-conf-change") {
                let last_membership_log_id = members_at.map(types::log_id);
                only_if.push(Precondition::LastMembershipLogId { last_membership_log_id });
            }
            match raft.change_membership_if(changes(change), false, only_if).await {
                Ok(_) => Ok(()),
                Err(Openraft::APIError(error)) => Err(change_refused(&error)),
                Err(Openraft::Fatal(fatal)) => {
                    Err(ChangeError::Write(WriteError::Fatal(fatal.to_string())))
                }
            }
        })
    }

    fn members(&self) -> Members {
        use openraft::async_runtime::watch::WatchReceiver;
        types::members(self.raft.metrics().borrow_watched().membership_config.membership())
    }

    fn votes(&self) -> bool {
        use openraft::async_runtime::watch::WatchReceiver;
        let metrics = self.raft.metrics();
        let state = metrics.borrow_watched();
        let me = self.replica.replica_id().get();
        state.membership_config.voter_ids().any(|voter| voter == me)
    }

    fn matched(&self, member: ReplicaId) -> Option<u64> {
        use openraft::async_runtime::watch::WatchReceiver;
        let metrics = self.raft.metrics();
        let data = metrics.borrow_watched();
        let members = data.replication.as_ref()?;
        let (_, matched) = members.iter().find(|(id, _)| **id == member.get())?;
        matched.as_ref().map(|at| at.index)
    }

    fn committed(&self) -> Option<LogId> {
        use openraft::async_runtime::watch::WatchReceiver;
        let metrics = self.raft.metrics();
        let data = metrics.borrow_watched();
        data.local_committed.as_ref().map(types::position)
    }

    fn caught_up(&self, target: ReplicaId) -> bool {
        use openraft::async_runtime::watch::WatchReceiver;
        let metrics = self.raft.metrics();
        let data = metrics.borrow_watched();
        let matched = data.replication.as_ref().and_then(|members| {
            members.iter().find(|(id, _)| **id == target.get()).and_then(|(_, matched)| *matched)
        });
        matched >= data.local_committed && matched.is_some()
    }

    fn compact_log(&self, upto: u64) -> BoxFuture<()> {
        // openraft would ignore an index in the prefix that it does not see. All members have that prefix.
        let upto = upto.max(self.resumption.map_or(0, Resumption::last_index));
        let applied = self.replica.applied_index();
        Box::pin(purge(self.raft.clone(), applied, Some(upto)))
    }

    fn compact_first_entry(&self) -> BoxFuture<()> {
        let nothing_purged = self.log.bounds().0.is_none();
        Box::pin(purge(
            self.raft.clone(),
            self.replica.applied_index(),
            nothing_purged.then_some(0),
        ))
    }

    fn reset_backoff(&self, member: ReplicaId) -> BoxFuture<()> {
        let raft = self.raft.clone();
        Box::pin(async move {
            let _ = raft.trigger().reset_backoff([member.get()]).await;
        })
    }

    fn is_answering(&self) -> bool {
        !self.appends.is_empty() || self.installing.available_permits() == 0
    }

    fn memory_bytes(&self) -> usize {
        self.memory.bytes()
    }

    fn fatal(&self) -> Option<String> {
        use openraft::async_runtime::watch::WatchReceiver;
        let metrics = self.raft.metrics();
        let state = metrics.borrow_watched();
        state.running_state.as_ref().err().map(ToString::to_string)
    }

    fn shutdown(&self) -> BoxFuture<()> {
        let raft = self.raft.clone();
        Box::pin(async move {
            let _ = raft.shutdown().await;
        })
    }
}

#[cfg(test)]
mod tests;
