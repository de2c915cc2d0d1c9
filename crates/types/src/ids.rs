//! Newtypes for ids. All are `u64` on disk (big-endian) and on the wire (varint); zero is never a
//! valid id except [`RangeId::PLACEMENT`].

use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl $name {
            /// The numeric value.
            pub const fn get(self) -> u64 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl From<u64> for $name {
            fn from(id: u64) -> Self {
                Self(id)
            }
        }
    };
}

id! {
    /// Identifies a cluster. Random and non-zero, so unique in practice.
    ClusterId
}
id! {
    /// Identifies a store: a data directory with its engine, one per node. Starts at 1.
    StoreId
}
id! {
    /// Identifies a range and its Raft group (`metapb.Region.id` on the wire). Starts at 1.
    RangeId
}
id! {
    /// Identifies a replica; openraft's node id. Never reused, even when a replica is removed from a store and added
    /// again, because the new replica does not have the old one's vote.
    ReplicaId
}

impl RangeId {
    /// The placement group: Raft group 0. It holds no user keys.
    pub const PLACEMENT: RangeId = RangeId(0);
}
