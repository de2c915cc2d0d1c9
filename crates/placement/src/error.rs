//! The crate's error type, with its error codes.

use cribwork_router::BoundsError;
use cribwork_types::{CodedError, StoreId};

use crate::{IdKind, TsoError};

/// Any error of this crate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// Timestamps cannot be allocated.
    #[error(transparent)]
    Tso(#[from] TsoError),
    /// The number of ranges is out of bounds.
    #[error(transparent)]
    Bounds(#[from] BoundsError),
    /// The ids of one kind are exhausted.
    #[error("no {} ids are left for a reservation of {asked}", .kind.name())]
    IdsExhausted {
        /// Which counter.
        kind: IdKind,
        /// The number of ids requested.
        asked: u64,
    },
    /// A cluster id of zero.
    #[error("a cluster needs an id other than zero")]
    NoClusterId,
    /// A cluster without stores.
    #[error("a cluster needs at least one store")]
    NoStores,
    /// A store's id is zero or a duplicate, or its address is empty or a duplicate.
    #[error("store {store} cannot be part of the plan: {why}")]
    BadStore {
        /// The store.
        store: StoreId,
        /// What is wrong.
        why: &'static str,
    },
    /// An unsupported replication factor.
    #[error("{asked} is not a valid replication factor")]
    BadReplicationFactor {
        /// The number.
        asked: u64,
    },
}

impl CodedError for PlacementError {
    fn code(&self) -> &'static str {
        match self {
            PlacementError::Tso(TsoError::BadCount { .. }) => "CW-PLACEMENT-TSO-COUNT",
            PlacementError::Tso(TsoError::WindowExhausted { .. }) => "CW-PLACEMENT-TSO-WINDOW",
            PlacementError::Bounds(_) => "CW-PLACEMENT-RANGE-COUNT",
            PlacementError::IdsExhausted { .. } => "CW-PLACEMENT-IDS-EXHAUSTED",
            PlacementError::NoClusterId => "CW-PLACEMENT-CLUSTER-ID",
            PlacementError::NoStores => "CW-PLACEMENT-NO-STORES",
            PlacementError::BadStore { .. } => "CW-PLACEMENT-BAD-STORE",
            PlacementError::BadReplicationFactor { .. } => "CW-PLACEMENT-REPLICATION-FACTOR",
        }
    }

    fn is_retryable(&self) -> bool {
        matches!(self, PlacementError::Tso(TsoError::WindowExhausted { .. }))
    }

    fn hint(&self) -> &'static str {
        match self {
            PlacementError::Tso(TsoError::BadCount { .. }) => "ask for fewer timestamps at once",
            PlacementError::Tso(TsoError::WindowExhausted { .. }) => {
                "retry; if this persists, check the placement group: it cannot persist a new window"
            }
            PlacementError::Bounds(_) => "choose a number of ranges between 1 and 65536",
            PlacementError::IdsExhausted { .. } => "reserve fewer ids",
            PlacementError::NoClusterId => "generate another random cluster id",
            PlacementError::NoStores => "name at least one store",
            PlacementError::BadStore { .. } => {
                "give every store its own id above zero and its own address"
            }
            PlacementError::BadReplicationFactor { .. } => "choose 1, 3 or 5",
        }
    }
}
