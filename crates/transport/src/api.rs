//! The words of the transport: what is sent, in which class, and who receives it.

use bytes::Bytes;
use cribwork_types::{BoxFuture, ClusterId, RangeId, ReplicaId, StoreId};

/// One message of one Raft group. The transport looks at nothing but its size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The group; [`RangeId::PLACEMENT`] for the placement group.
    pub range: RangeId,
    /// The replica that sends.
    pub from: ReplicaId,
    /// The replica that is meant.
    pub to: ReplicaId,
    /// What the payload is; the sender and the handler agree on the numbers.
    pub kind: u8,
    /// Matches an answer to its question.
    pub call: u64,
    /// Opaque.
    pub payload: Bytes,
}

/// How urgent a message is. Within a frame the classes travel in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Class {
    /// Heartbeats, votes, liveness, acks: drained first, and let through a full window.
    Control = 0,
    /// Log entries.
    Data = 1,
    /// Snapshot chunks of at most [`crate::BULK_BYTES_MAX`] bytes: a small share of each frame.
    Bulk = 2,
}

impl Class {
    /// All classes, in the order in which they are drained.
    pub const ALL: [Class; 3] = [Class::Control, Class::Data, Class::Bulk];

    /// The word in metrics and errors.
    pub const fn name(self) -> &'static str {
        match self {
            Class::Control => "control",
            Class::Data => "data",
            Class::Bulk => "bulk",
        }
    }
}

/// Who this node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// Streams from any other cluster are refused.
    pub cluster: ClusterId,
    /// Streams meant for any other store are refused.
    pub store: StoreId,
}

/// Takes what arrives. Every method runs on the transport's tasks: it must not block or wait, and
/// must not call [`crate::Transport::shutdown`]. It may send.
pub trait MessageHandler: Send + Sync + 'static {
    /// A message from store `from`. Calls for one store never overlap and follow the sending order
    /// within a range and class.
    fn on_message(&self, from: StoreId, message: Message);

    /// The stream to `peer` is open: what is sent from now on is under way at once.
    fn on_connected(&self, _peer: StoreId) {}

    /// `peer` opened a new stream to this node. What it sent on an older one, answers among it, may be
    /// lost, though nothing of it comes any more.
    fn on_accepted(&self, _peer: StoreId) {}

    /// What was sent to `peer` since the last [`Self::on_connected`] may be lost. Also called after
    /// each attempt to connect that failed, because that drops what waited for it.
    fn on_disconnected(&self, _peer: StoreId) {}
}

/// Knows where stores live.
pub trait AddressResolver: Send + Sync + 'static {
    /// `host:port` of `store`, or `None` if no such store exists. Asked on every attempt to connect.
    fn address(&self, store: StoreId) -> Option<String>;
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
