//! The receiving end of AppendEntries: passes requests to openraft in arrival order, and responds to each.
//!
//! Every request gets a response. If too many are in flight or the instance has stopped, the response is empty, so that
//! the leader starts over without waiting for a timeout. So it is for entries while those of all ranges that are not
//! durable yet exceed their limit. Heartbeats and the placement group are exempt from that.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use cribwork_transport::{Class, Message};
use cribwork_types::quirk::{Quirk, hold_up};
use cribwork_types::{RangeId, StoreId};
use futures::FutureExt;
use openraft::AsyncRuntime;
use openraft::raft::{AppendEntriesRequest, StreamAppendError};

use super::codec;
use super::instance::RaftOf;
use super::types::Types;
use crate::format::kind;
use crate::options::INBOUND_APPENDS_MAX;
use crate::replica::Replica;

/// The append or heartbeat in `message`, or `None` if it is malformed.
pub(super) fn decode<A: AsyncRuntime>(message: &Message) -> Option<AppendEntriesRequest<Types<A>>> {
    let append = match message.kind {
        kind::APPEND => codec::stream_append(&message.payload)?,
        _ => message.payload.clone(),
    };
    codec::decode_append(append).ok()
}

/// The requests that openraft has not answered yet.
#[derive(Default)]
pub(super) struct InboundAppends {
    in_flight: Arc<AtomicUsize>,
}

impl InboundAppends {
    /// Queues `request`, which `message` has brought from `store`, and responds once openraft has.
    pub(super) fn push<A: AsyncRuntime>(
        &self,
        replica: &Arc<Replica>,
        raft: &RaftOf<A>,
        (store, message): (StoreId, Message),
        request: AppendEntriesRequest<Types<A>>,
    ) where
        RaftOf<A>: Send + Sync,
    {
        let context = replica.context();
        let is_limited = !request.entries.is_empty() && message.range != RangeId::PLACEMENT;
        if is_limited && context.incoming_entries.is_spent() {
            return context.refuse(store, &message);
        }
        if self.in_flight.fetch_add(1, Ordering::Relaxed) >= INBOUND_APPENDS_MAX {
            self.in_flight.fetch_sub(1, Ordering::Relaxed);
            return context.refuse(store, &message);
        }
        let charge = is_limited.then(|| context.incoming_entries.charge(message.payload.len()));
        let Message { range, from, to, kind, call, .. } = message;
        let (replica, raft, in_flight) = (replica.clone(), raft.clone(), self.in_flight.clone());
        let mut serve = Box::pin(async move {
            let payload = append(&replica, &raft, store, request).await.unwrap_or_default();
            drop(charge);
            hold_up(Quirk::HeldAck, &*replica.context().runtime).await;
            in_flight.fetch_sub(1, Ordering::Relaxed);
            let response = Message { range, from: to, to: from, kind: kind + 1, call, payload };
            replica.context().send(store, Class::Control, response);
        });
        // The first poll queues the request in openraft. Spawned tasks may start in any order.
        if serve.as_mut().now_or_never().is_none() {
            context.runtime.spawn(serve);
        }
    }
}

/// Passes a request from the leader on `store` to openraft, and encodes the response. An acknowledgement first
/// fortifies that leader. Returns `None` if the replica has voted in a later term since openraft accepted the request.
async fn append<A: AsyncRuntime>(
    replica: &Replica,
    raft: &RaftOf<A>,
    store: StoreId,
    request: AppendEntriesRequest<Types<A>>,
) -> Option<Bytes> {
    let context = replica.context();
    let lease_end = context.runtime.now() + context.options.lease;
    let (prev, term) = (request.prev_log_id, request.vote.leader_id.term);
    let last = request.entries.last().map(|entry| entry.log_id).or(prev);
    let response = raft.append_entries(request).await.ok()?;
    if response.is_conflict() && prev.is_none() {
        return None;
    }
    let result = response.into_stream_result(prev, last);
    hold_up(Quirk::HeldAck, &*context.runtime).await;
    let may_respond = matches!(result, Err(StreamAppendError::HigherVote(_)))
        || replica.leadership().fortification().acknowledge(
            &context.support,
            term,
            store,
            lease_end,
        );
    may_respond.then(|| codec::encode_append_result::<A>(&result))
}
