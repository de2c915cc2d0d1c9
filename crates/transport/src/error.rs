//! Errors for one message ([`SendError`]) and for a stream ([`TransportError`]).

use cribwork_types::{CodedError, StoreId};

/// Why a message was not queued.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The queue for this class is full.
    #[error("the {class} lane to store {store} is full")]
    Full {
        /// The destination.
        store: StoreId,
        /// Name of the class.
        class: &'static str,
    },
    /// The store has no known address, or is the local store.
    #[error("store {store} is not known")]
    UnknownStore {
        /// The destination.
        store: StoreId,
    },
    /// The payload is larger than its class allows.
    #[error("a {class} message of {bytes} bytes is larger than {max}")]
    TooLarge {
        /// Name of the class.
        class: &'static str,
        /// Size of the payload.
        bytes: usize,
        /// Largest payload of that class.
        max: usize,
    },
    /// [`crate::Transport::shutdown`] was called.
    #[error("the transport is shut down")]
    Shutdown,
}

impl CodedError for SendError {
    fn code(&self) -> &'static str {
        match self {
            SendError::Full { .. } => "CW-TRANSPORT-FULL",
            SendError::UnknownStore { .. } => "CW-TRANSPORT-UNKNOWN-STORE",
            SendError::TooLarge { .. } => "CW-TRANSPORT-TOO-LARGE",
            SendError::Shutdown => "CW-TRANSPORT-SHUTDOWN",
        }
    }

    fn is_retryable(&self) -> bool {
        matches!(self, SendError::Full { .. })
    }

    fn hint(&self) -> &'static str {
        match self {
            SendError::Full { .. } => {
                "the peer or the network cannot keep up with the load: retry later"
            }
            SendError::UnknownStore { .. } => "check that the store has joined the cluster",
            SendError::TooLarge { .. } => "send smaller messages",
            SendError::Shutdown => "the node is stopping: use another one",
        }
    }
}

/// Why a stream did not open or ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The store no longer has a known address.
    #[error("store {store} is not known")]
    UnknownStore {
        /// The destination.
        store: StoreId,
    },
    /// The address is not a valid `host:port`.
    #[error("{address:?} is not an address: {why}")]
    InvalidAddress {
        /// The address from the resolver.
        address: String,
        /// What is wrong with it.
        why: String,
    },
    /// The connection failed.
    #[error("cannot connect to {address}: {why}")]
    Unreachable {
        /// The peer's address.
        address: String,
        /// The network error.
        why: String,
    },
    /// The peer is reachable, but rejected the handshake.
    #[error("refused: {why}")]
    Refused {
        /// The peer's reason.
        why: String,
    },
    /// Connecting, the handshake or an acknowledgement timed out.
    #[error("{what} timed out")]
    Stalled {
        /// What timed out.
        what: &'static str,
    },
    /// The open stream broke.
    #[error("the stream broke: {why}")]
    Broken {
        /// The network error.
        why: String,
    },
    /// The peer violated the protocol.
    #[error("protocol violation: {why}")]
    Protocol {
        /// What is wrong with it.
        why: &'static str,
    },
}

impl CodedError for TransportError {
    fn code(&self) -> &'static str {
        match self {
            TransportError::UnknownStore { .. } => "CW-TRANSPORT-UNKNOWN-STORE",
            TransportError::InvalidAddress { .. } => "CW-TRANSPORT-ADDRESS",
            TransportError::Unreachable { .. } => "CW-TRANSPORT-UNREACHABLE",
            TransportError::Refused { .. } => "CW-TRANSPORT-REFUSED",
            TransportError::Stalled { .. } => "CW-TRANSPORT-STALLED",
            TransportError::Broken { .. } => "CW-TRANSPORT-BROKEN",
            TransportError::Protocol { .. } => "CW-TRANSPORT-PROTOCOL",
        }
    }

    fn is_retryable(&self) -> bool {
        matches!(
            self,
            TransportError::Unreachable { .. }
                | TransportError::Stalled { .. }
                | TransportError::Broken { .. }
        )
    }

    fn hint(&self) -> &'static str {
        match self {
            TransportError::UnknownStore { .. } => "check that the store has joined the cluster",
            TransportError::InvalidAddress { .. } => "correct the advertised address of that store",
            TransportError::Refused { .. } => {
                "the address belongs to another store or cluster, or to another version: \
                 check the advertised addresses"
            }
            TransportError::Protocol { .. } => "the peer is faulty or is not a Cribwork node",
            _ => "check that the node is running and reachable over the network",
        }
    }
}
