//! The transport's public types: messages, their classes, and the callbacks that a node provides.

use bytes::Bytes;
use cribwork_types::{BoxFuture, ClusterId, RangeId, ReplicaId, StoreId};

/// A message of one Raft group. The transport inspects only its size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The group; [`RangeId::PLACEMENT`] for the placement group.
    pub range: RangeId,
    /// The sending replica.
    pub from: ReplicaId,
    /// The destination replica.
    pub to: ReplicaId,
    /// The payload's type, as agreed by the sender and the handler.
    pub kind: u8,
    /// Matches a response to its request.
    pub call: u64,
    /// Opaque.
    pub payload: Bytes,
}

/// A message's priority. Within a frame, classes are sent in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Class {
    /// Heartbeats, votes, store liveness and acks. Drained first, and may exceed a full window.
    Control = 0,
    /// Log entries.
    Data = 1,
    /// Snapshot chunks of at most [`crate::BULK_BYTES_MAX`] bytes: a small share of each frame.
    Bulk = 2,
}

impl Class {
    /// All classes, in the order in which they are drained.
    pub const ALL: [Class; 3] = [Class::Control, Class::Data, Class::Bulk];

    /// The name in metrics and errors.
    pub const fn name(self) -> &'static str {
        match self {
            Class::Control => "control",
            Class::Data => "data",
            Class::Bulk => "bulk",
        }
    }
}

/// The local node's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// Streams from any other cluster are refused.
    pub cluster: ClusterId,
    /// Streams meant for any other store are refused.
    pub store: StoreId,
}

/// Receives messages and connection events. Every method runs on the transport's tasks: it may send, but must not block
/// or call [`crate::Transport::shutdown`].
pub trait MessageHandler: Send + Sync + 'static {
    /// A message from store `from`. Calls for one store never overlap and follow the sending order
    /// within a range and class.
    fn on_message(&self, from: StoreId, message: Message);

    /// The stream to `peer` is open, so messages are now sent without delay.
    fn on_connected(&self, _peer: StoreId) {}

    /// `peer` opened a new stream to this node. Messages on its older streams, including responses, may be lost, and no
    /// more of them will be delivered.
    fn on_accepted(&self, _peer: StoreId) {}

    /// Messages sent to `peer` since the last [`Self::on_connected`] may be lost. Also called after each failed
    /// connection attempt, which drops the queued messages.
    fn on_disconnected(&self, _peer: StoreId) {}

    /// `peer` acknowledged a frame `took` after it was sent. An ack may be delayed, but waits for no disk, so the
    /// shortest of these times is the network's round trip.
    #[doc(hidden)]
    fn on_round_trip(&self, _peer: StoreId, _took: std::time::Duration) {}
}

/// Resolves store ids to addresses.
pub trait AddressResolver: Send + Sync + 'static {
    /// The `host:port` of `store`, or `None` if the store does not exist. Called on every connection attempt.
    fn address(&self, store: StoreId) -> Option<String>;

    /// True if `store` has been removed from the cluster. The transport ends its link, even if it still answers.
    #[doc(hidden)]
    fn is_removed(&self, _store: StoreId) -> bool {
        false
    }
}

/// A further check in the handshake, after cluster, store ids and protocol version agree. The transport carries its
/// bytes and does not look inside.
pub trait Admission: Send + Sync + 'static {
    /// What this node sends in the handshake of a stream to `peer`: a few KiB at most.
    fn greeting(&self, peer: StoreId) -> Bytes;

    /// Decides whether `peer` may open a stream. No message of the stream is delivered before this completes. Nodes
    /// without an admission check send no `greeting`.
    fn admit(&self, peer: StoreId, greeting: Option<Bytes>) -> BoxFuture<Result<(), Denial>>;

    /// `peer` denied this node's stream, with these [`Denial::details`].
    fn denied(&self, peer: StoreId, details: Bytes);
}

/// Why an [`Admission`] refuses a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// For the logs of both nodes.
    pub reason: String,
    /// For the caller's [`Admission::denied`], which is not called if this is empty.
    pub details: Bytes,
}
