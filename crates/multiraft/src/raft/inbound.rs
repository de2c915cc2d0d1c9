//! The receiving end of AppendEntries: passes requests to openraft in arrival order, and responds to each.
//!
//! Every request gets a response. If too many are in flight or the instance has stopped, the response is empty, so that
//! the leader starts over without waiting for a timeout.
//!
//! A follower refuses entries in the same way while those of all ranges that are not durable yet exceed their limit.
//! The leader then backs off. So each range may always have a few small appends in flight, and short writes do not
//! wait for another range's flood. Heartbeats and the placement group are exempt too.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use cribwork_transport::{Class, Message};
use cribwork_types::quirk::{Quirk, fires, hold_up};
use cribwork_types::{RangeId, StoreId};
use futures::FutureExt;
use openraft::AsyncRuntime;
use openraft::raft::{AppendEntriesRequest, StreamAppendError};

use super::codec;
use super::instance::RaftOf;
use super::runtime::Owner;
use super::types::Types;
use crate::context::budget::Budget;
use crate::format::kind;
use crate::options::INBOUND_APPENDS_MAX;
use crate::replica::Replica;

/// The bytes of appends that each range may have in flight, even if the store's budget is spent.
const SMALL_APPEND_BYTES: usize = 32 << 10;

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
    /// The bytes of those that bring entries.
    entries: Budget,
    /// Runs the tasks that wait for openraft's responses.
    owner: Owner,
}

impl InboundAppends {
    pub(super) fn new(owner: Owner) -> Self {
        Self { owner, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) == 0
    }

    /// True if an append of `bytes` may start, given the entries of `all` ranges.
    fn admits(&self, all: &Budget, bytes: usize) -> bool {
        !all.is_spent() || self.entries.used() + bytes <= SMALL_APPEND_BYTES
    }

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
        let (all, bytes) = (&context.incoming_entries, message.payload.len());
        if is_limited && (!self.admits(all, bytes) || fires("full-incoming-entries", 256)) {
            return context.refuse(store, &message);
        }
        if self.in_flight.fetch_add(1, Ordering::Relaxed) >= INBOUND_APPENDS_MAX {
            self.in_flight.fetch_sub(1, Ordering::Relaxed);
            return context.refuse(store, &message);
        }
        let charge = is_limited.then(|| (all.charge(bytes), self.entries.charge(bytes)));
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
            self.owner.spawn(serve);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_other_ranges_leaves_room_for_small_appends_only() {
        let (appends, all) = (InboundAppends::default(), Budget::new(1 << 20));
        assert!(appends.admits(&all, 8 << 20));
        let _flood = all.charge(1 << 20);
        assert!(appends.admits(&all, SMALL_APPEND_BYTES));
        let _own = appends.entries.charge(1);
        assert!(!appends.admits(&all, SMALL_APPEND_BYTES));
    }
}
