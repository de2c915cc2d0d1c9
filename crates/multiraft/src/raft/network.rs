//! The transport as openraft's network. Every request has a number, by which its response finds the caller.

#[cfg(test)]
mod tests;

use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use cribwork_transport::{Class, Message};
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::{ReplicaId, StoreId};
use futures::Stream;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, VoteRequest, VoteResponse,
};
use openraft::{AsyncRuntime, OptionalSend};
use parking_lot::Mutex;

use super::catch_up::CatchUp;
use super::codec::Appended;
use super::match_probe::MatchProbe;
use super::resumption::Resumption;
use super::state_machine::{RaftSnapshot, applied_record};
use super::types::{OnStore, Types, Vote};
use super::{codec, outbound};
use crate::format::kind;
use crate::lease::quorum::Asked;
use crate::replica::Replica;
use crate::snapshot::{RangeSnapshot, SnapshotManager, send};

/// The longest delay of [`Quirk::HoldTransfer`], in milliseconds: the duration of a few transfers.
const LATE_MAX_MS: u64 = 4000;

pub(super) fn unreachable<A: AsyncRuntime>(why: &str) -> RPCError<Types<A>> {
    RPCError::Unreachable(Unreachable::from_string(why))
}

pub(super) struct NetworkFactory<A> {
    snapshots: Arc<SnapshotManager>,
    replica: Arc<Replica>,
    resumption: Option<Resumption>,
    runtime: PhantomData<fn() -> A>,
}

impl<A> NetworkFactory<A> {
    pub(super) fn new(snapshots: Arc<SnapshotManager>, replica: Arc<Replica>) -> Self {
        Self { snapshots, replica, resumption: None, runtime: PhantomData }
    }

    pub(super) fn resuming(self, resumption: Option<Resumption>) -> Self {
        Self { resumption, ..self }
    }

    fn client(&self, target: u64, node: &OnStore, heartbeat: bool) -> Network<A> {
        Network {
            snapshots: self.snapshots.clone(),
            replica: self.replica.clone(),
            target: ReplicaId(target),
            store: node.0,
            match_probe: Mutex::new(MatchProbe::Untried),
            has_failed: AtomicBool::new(false),
            catch_up: CatchUp::default(),
            resumption: self
                .resumption
                .and_then(|it| it.for_member(&self.replica, ReplicaId(target))),
            heartbeat,
            runtime: PhantomData,
        }
    }
}

impl<A: AsyncRuntime> RaftNetworkFactory<Types<A>> for NetworkFactory<A> {
    type Network = Network<A>;

    async fn new_client(&mut self, target: u64, node: &OnStore) -> Network<A> {
        self.client(target, node, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &OnStore) -> Network<A> {
        self.client(target, node, true)
    }
}

/// A client of one member.
pub(super) struct Network<A> {
    snapshots: Arc<SnapshotManager>,
    pub(super) replica: Arc<Replica>,
    pub(super) target: ReplicaId,
    pub(super) store: StoreId,
    pub(super) match_probe: Mutex<MatchProbe>,
    /// True if the last append got no response.
    pub(super) has_failed: AtomicBool,
    pub(super) catch_up: CatchUp,
    /// What the member had acknowledged when this leader quiesced.
    pub(super) resumption: Option<Resumption>,
    /// Serves openraft's heartbeat worker: single appends that must not wait behind data.
    heartbeat: bool,
    runtime: PhantomData<fn() -> A>,
}

impl<A: AsyncRuntime> Network<A> {
    pub(super) fn message(&self, kind: u8, call: u64, payload: Bytes) -> Message {
        let (range, from) = (self.replica.range_id(), self.replica.replica_id());
        Message { range, from, to: self.target, kind, call, payload }
    }

    async fn call(
        &self,
        class: Class,
        kind: u8,
        payload: Bytes,
        limit: Duration,
    ) -> Result<Bytes, RPCError<Types<A>>> {
        let request = self.message(kind, 0, payload);
        self.replica.context().call(self.store, class, request, limit).await.map_err(unreachable)
    }

    /// Sends a message after a random delay, without waiting for a response.
    fn send_late(&self, message: Message) {
        let (context, store) = (self.replica.context().clone(), self.store);
        let late = Duration::from_millis(context.runtime.random_u64() % LATE_MAX_MS);
        context.runtime.clone().spawn(Box::pin(async move {
            context.runtime.sleep(late).await;
            context.send(store, Class::Control, message);
        }));
    }

    pub(super) async fn single_append(
        &self,
        request: AppendEntriesRequest<Types<A>>,
        limit: Duration,
    ) -> Result<StreamAppendResult<Types<A>>, RPCError<Types<A>>> {
        // Each heartbeat would renew the vote leases that keep the other members from electing a leader.
        if self.replica.is_withdrawn() {
            return Err(unreachable("this store has withdrawn"));
        }
        let asked = self.asking(request.vote.leader_id.term);
        let payload = codec::encode_append(&request);
        let bytes = self.call(Class::Control, kind::HEARTBEAT, payload, limit).await?;
        let answer =
            codec::decode_append_result(bytes).map_err(|error| unreachable(&error.to_string()))?;
        self.answered(asked, &answer);
        Ok(answer.result)
    }

    /// Records the time and support epoch of a request that is about to be sent in `term`.
    pub(super) fn asking(&self, term: u64) -> Asked {
        let context = self.replica.context();
        Asked::now(&*context.runtime, &context.support, term, self.store)
    }

    /// Records the member's response in the quorum tracker.
    pub(super) fn answered(&self, asked: Asked, answer: &Appended<A>) {
        let mut asked = asked;
        let now = self.replica.context().runtime.now();
        let took = now.saturating_sub(asked.sent);
        if mutant!("lease-from-receipt") {
            asked.sent = now;
        }
        if answer.promised {
            self.replica.leadership().quorum_tracker().record(self.target, asked, took);
        }
    }

    async fn ask_vote(
        &self,
        kind: u8,
        request: VoteRequest<Types<A>>,
    ) -> Result<VoteResponse<Types<A>>, RPCError<Types<A>>> {
        let payload = codec::encode_vote_request(&request);
        let limit = self.replica.context().options.vote_timeout();
        let bytes = self.call(Class::Control, kind, payload, limit).await?;
        codec::decode_vote_response(bytes).map_err(|error| unreachable(&error.to_string()))
    }
}

impl<A: AsyncRuntime> RaftNetworkV2<Types<A>> for Network<A> {
    type SnapshotData = Box<RangeSnapshot>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types<A>>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types<A>>, RPCError<Types<A>>> {
        let limit = self.replica.context().options.heartbeat_timeout();
        Ok(self.single_append(request, limit).await?.into())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<
            BoxStream<'s, Result<StreamAppendResult<Types<A>>, RPCError<Types<A>>>>,
            RPCError<Types<A>>,
        >,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types<A>>> + OptionalSend + Unpin + 'static,
    {
        let this: &'s Self = self;
        Box::pin(async move {
            let stream: BoxStream<'s, _> = match this.heartbeat {
                true => {
                    let limit = this.replica.context().options.heartbeat_timeout();
                    Box::pin(futures::StreamExt::then(input, move |request| {
                        this.single_append(request, limit)
                    }))
                }
                // Never an error from here: openraft would retry without a pause.
                false => outbound::pipeline(this, input),
            };
            Ok(stream)
        })
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(self.catch_up.backoff()))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types<A>>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types<A>>, RPCError<Types<A>>> {
        let (replica, term) = (&self.replica, request.vote.leader_id.term);
        let (context, asked) = (replica.context(), request.leadership_transfer);
        // A candidate's vote for itself must respect the fortification too. This is the first time that it leaves the
        // replica.
        let free = replica.leadership().fortification().grant_vote(
            &context.support,
            term,
            context.options.store,
            asked,
        );
        if !free {
            if let Some((leader, _)) = replica
                .leadership()
                .fortification()
                .blocks_vote(&context.support, context.options.store)
            {
                replica.ask_whether_leads(leader);
            }
            return Err(unreachable("this member is bound to a leader"));
        }
        self.ask_vote(kind::VOTE, request).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types<A>>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types<A>>, RPCError<Types<A>>> {
        self.ask_vote(kind::PRE_VOTE, request).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types<A>>, StreamingError<Types<A>>> {
        if self.resumption.is_some_and(|it| it.ends_at(&vote, snapshot.meta.last_log_id)) {
            return Ok(SnapshotResponse::new(vote));
        }
        let mut cancel = std::pin::pin!(cancel);
        let applied = applied_record(&snapshot.meta);
        let header = codec::encode_vote(&vote);
        let sending = send::send(
            &self.snapshots,
            &self.replica,
            self.target,
            self.store,
            header,
            &applied,
            *snapshot.snapshot,
        );
        tokio::select! {
            closed = &mut cancel => Err(StreamingError::Closed(closed)),
            sent = sending => {
                let bytes = sent.map_err(|error| unreachable::<A>(&error.to_string()))?;
                let vote = codec::decode_vote(bytes)
                    .map_err(|error| unreachable::<A>(&error.to_string()))?;
                Ok(SnapshotResponse::new(vote))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types<A>>,
        _option: RPCOption,
    ) -> Result<openraft::raft::TransferLeaderResponse<Types<A>>, RPCError<Types<A>>> {
        let payload = codec::encode_transfer(&request);
        if strikes(Quirk::HoldTransfer) {
            self.send_late(self.message(kind::TRANSFER, 0, payload));
            return Err(unreachable("the request is late"));
        }
        let limit = self.replica.context().options.vote_timeout();
        let bytes = self.call(Class::Control, kind::TRANSFER, payload, limit).await?;
        match codec::decode_flag(bytes) {
            Ok(true) => Ok(Ok(())),
            _ => Err(unreachable("the target refused the transfer")),
        }
    }
}
