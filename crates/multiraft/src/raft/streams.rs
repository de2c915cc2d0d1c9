//! The receiving end of pipelined append streams: one for each leader that sends to this replica.
//!
//! The messages of one stream arrive in order. A leader that starts over uses a larger stream number, which ends the
//! previous stream. Numbers restart at one in each incarnation, so a stream id consists of both. A stream of another
//! incarnation is always newer, because the transport delivers nothing from an old incarnation once the new one is
//! connected.
//!
//! Every message gets a response. If its stream is full or has ended, the response is empty, so that the leader starts
//! over without waiting for a timeout.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use cribwork_transport::{Class, Message};
use cribwork_types::quirk::{Quirk, hold_up};
use cribwork_types::{RangeId, ReplicaId, StoreId};
use futures::StreamExt;
use openraft::AsyncRuntime;
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::codec;
use super::instance::RaftOf;
use super::types::Types;
use crate::context::StoreContext;
use crate::format::kind;
use crate::options::INBOUND_STREAM_MAX;
use crate::replica::Replica;

/// Identifies a stream among all that one replica has ever sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StreamId {
    /// The incarnation of the sender's process: a random number.
    pub(super) incarnation: u64,
    /// Increases within an incarnation.
    pub(super) number: u64,
}

impl StreamId {
    const BYTES: usize = 16;

    /// Prepends the id to an encoded append.
    pub(super) fn prefix(self, append: &[u8]) -> Bytes {
        let mut payload = BytesMut::with_capacity(Self::BYTES + append.len());
        payload.put_u64(self.incarnation);
        payload.put_u64(self.number);
        payload.put_slice(append);
        payload.freeze()
    }

    /// Splits a payload into the id and the append.
    fn split(mut payload: Bytes) -> Option<(Self, Bytes)> {
        if payload.len() < Self::BYTES {
            return None;
        }
        let id = Self { incarnation: payload.get_u64(), number: payload.get_u64() };
        Some((id, payload))
    }

    /// True if this stream is newer than `other`.
    fn replaces(self, other: Self) -> bool {
        self.incarnation != other.incarnation || self.number > other.number
    }
}

/// The append in the payload of a stream's message.
pub(crate) fn stream_append(payload: &Bytes) -> Option<Bytes> {
    StreamId::split(payload.clone()).map(|(_, append)| append)
}

/// The RPCs that openraft has not answered yet, in order, each with its sender's term.
#[derive(Default)]
struct Unanswered {
    rpcs: VecDeque<(u64, u64)>,
    /// True once openraft accepts no more requests from this stream.
    ended: bool,
}

struct Inbound<A: AsyncRuntime> {
    id: StreamId,
    requests: mpsc::Sender<AppendEntriesRequest<Types<A>>>,
    unanswered: Arc<Mutex<Unanswered>>,
}

impl<A: AsyncRuntime> Inbound<A> {
    /// False if the stream is full or has ended.
    fn push(&self, call: u64, request: AppendEntriesRequest<Types<A>>) -> bool {
        let term = request.vote.leader_id.term;
        let mut unanswered = self.unanswered.lock();
        if unanswered.ended || self.requests.try_send(request).is_err() {
            return false;
        }
        unanswered.rpcs.push_back((call, term));
        true
    }
}

pub(super) struct InboundStreams<A: AsyncRuntime> {
    streams: Mutex<HashMap<ReplicaId, Inbound<A>>>,
}

/// The destination of a stream's responses.
#[derive(Clone, Copy)]
struct Route {
    store: StoreId,
    range: RangeId,
    from: ReplicaId,
    to: ReplicaId,
}

impl Route {
    /// Back to where `message` came from.
    fn back(store: StoreId, message: &Message) -> Self {
        Self { store, range: message.range, from: message.to, to: message.from }
    }

    fn answer(self, context: &StoreContext, call: u64, payload: Bytes) {
        let Self { store, range, from, to } = self;
        let message = Message { range, from, to, kind: kind::APPEND_RESULT, call, payload };
        context.send(store, Class::Data, message);
    }

    fn refuse(self, context: &StoreContext, call: u64) {
        self.answer(context, call, Bytes::new());
    }
}

impl<A: AsyncRuntime> InboundStreams<A>
where
    RaftOf<A>: Send + Sync,
{
    pub(super) fn new() -> Self {
        Self { streams: Mutex::new(HashMap::new()) }
    }

    /// Queues one append message on its stream, opening the stream if it is new.
    pub(super) fn push(
        &self,
        replica: &Arc<Replica>,
        raft: &RaftOf<A>,
        store: StoreId,
        message: Message,
    ) {
        let context = replica.context();
        let (route, call) = (Route::back(store, &message), message.call);
        let decoded = StreamId::split(message.payload)
            .and_then(|(id, append)| Some((id, codec::decode_append(append).ok()?)));
        let Some((id, request)) = decoded else {
            context.metrics.malformed_messages.inc();
            return route.refuse(context, call);
        };
        let mut streams = self.streams.lock();
        if streams.get(&message.from).is_none_or(|current| id.replaces(current.id)) {
            let (requests, receiver) = mpsc::channel(INBOUND_STREAM_MAX);
            let unanswered = Arc::new(Mutex::new(Unanswered::default()));
            serve(replica.clone(), raft.clone(), receiver, unanswered.clone(), route);
            streams.insert(message.from, Inbound { id, requests, unanswered });
        }
        let taken = streams
            .get(&message.from)
            .is_some_and(|stream| stream.id == id && stream.push(call, request));
        if !taken {
            route.refuse(context, call);
        }
    }

    /// Ends all streams.
    pub(super) fn clear(&self) {
        self.streams.lock().clear();
    }
}

/// Feeds requests to openraft, and sends each response under its request's RPC number.
fn serve<A: AsyncRuntime>(
    replica: Arc<Replica>,
    raft: RaftOf<A>,
    requests: mpsc::Receiver<AppendEntriesRequest<Types<A>>>,
    unanswered: Arc<Mutex<Unanswered>>,
    route: Route,
) where
    RaftOf<A>: Send + Sync,
{
    let input = futures::stream::unfold(requests, |mut requests| async {
        let request = requests.recv().await?;
        Some((request, requests))
    });
    let output = raft.stream_append(input);
    let context = replica.context().clone();
    context.runtime.clone().spawn(Box::pin(async move {
        let mut output = std::pin::pin!(output);
        while let Some(Ok(result)) = output.next().await {
            let Some((call, term)) = unanswered.lock().rpcs.pop_front() else {
                break;
            };
            hold_up(Quirk::HeldAck, &*context.runtime).await;
            let answer = acknowledgement::<A>(&replica, route.store, term, &result);
            hold_up(Quirk::HeldAck, &*context.runtime).await;
            route.answer(&context, call, answer.unwrap_or_default());
        }
        let left = {
            let mut unanswered = unanswered.lock();
            unanswered.ended = true;
            std::mem::take(&mut unanswered.rpcs)
        };
        for (call, _) in left {
            route.refuse(&context, call);
        }
    }));
}

/// Encodes the response to an append from the leader of `term` on `store`. An acknowledgement first fortifies that
/// leader. Returns `None` if the replica has voted in a later term since openraft accepted the append.
pub(super) fn acknowledgement<A: AsyncRuntime>(
    replica: &Replica,
    store: StoreId,
    term: u64,
    result: &StreamAppendResult<Types<A>>,
) -> Option<Bytes> {
    let refused = matches!(result, Err(StreamAppendError::HigherVote(_)));
    let may_answer = refused
        || replica.leadership().fortification().acknowledge(
            &replica.context().support,
            term,
            store,
        );
    may_answer.then(|| codec::encode_append_result::<A>(result))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_of_a_new_incarnation_replaces_older_ones() {
        let id = |incarnation, number| StreamId { incarnation, number };
        assert!(id(7, 3).replaces(id(7, 2)));
        assert!(!id(7, 2).replaces(id(7, 2)));
        assert!(!id(7, 2).replaces(id(7, 3)));
        assert!(id(8, 1).replaces(id(7, 5000)), "numbers start over with the process");
    }

    #[test]
    fn the_name_of_a_stream_survives_the_wire() {
        let id = StreamId { incarnation: u64::MAX - 1, number: 77 };
        let payload = id.prefix(b"append");
        assert_eq!(StreamId::split(payload), Some((id, Bytes::from_static(b"append"))));
        assert_eq!(StreamId::split(Bytes::from_static(b"too short")), None);
    }
}
