//! Operators: the changes that schedulers and administrators request for a range.

use cribwork_types::{RangeId, StoreId};

/// A change to be made to a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operator {
    /// Transfers the leadership to another replica.
    TransferLeader {
        /// The range.
        range: RangeId,
        /// The current leader's store.
        from: StoreId,
        /// The new leader's store.
        to: StoreId,
    },
    /// Adds a voter on one store, removes the replica on another, or both.
    ///
    /// An even number of voters is skipped where possible. A range with an odd number that only gains a voter gains a
    /// second one in the same conf change, and three voters shrink to one in a single conf change.
    ///
    /// A range that has all its voters gains a non-voting replica instead, if its placement rule asks for one there.
    ChangeReplicas {
        /// The range.
        range: RangeId,
        /// The store that gets a voter.
        add: Option<StoreId>,
        /// The store that loses its replica.
        remove: Option<StoreId>,
    },
    /// Moves a range's replicas to the stores of its left neighbour, and then merges it into that neighbour.
    Merge {
        /// The source: the range that ceases to exist.
        range: RangeId,
        /// The target: its left neighbour, which gets its keys.
        into: RangeId,
    },
}

impl Operator {
    /// The range whose replicas or leader the operator changes. For a merge, it is the source.
    pub const fn range(&self) -> RangeId {
        match self {
            Operator::TransferLeader { range, .. }
            | Operator::ChangeReplicas { range, .. }
            | Operator::Merge { range, .. } => *range,
        }
    }

    /// All ranges involved, with [`Operator::range`] first. No other operator runs on them meanwhile.
    pub fn ranges(&self) -> impl Iterator<Item = RangeId> + use<> {
        let other = match self {
            Operator::Merge { into, .. } => Some(*into),
            Operator::TransferLeader { .. } | Operator::ChangeReplicas { .. } => None,
        };
        [self.range()].into_iter().chain(other)
    }

    /// The stores involved: the source, then the target. Empty for a merge, because its replica moves are not known in
    /// advance. The number of merges is limited instead.
    pub fn stores(&self) -> impl Iterator<Item = StoreId> {
        let (giving, taking) = match *self {
            Operator::TransferLeader { from, to, .. } => (Some(from), Some(to)),
            Operator::ChangeReplicas { add, remove, .. } => (remove, add),
            Operator::Merge { .. } => (None, None),
        };
        giving.into_iter().chain(taking)
    }
}
