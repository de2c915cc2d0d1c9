//! The kinds of id that the placement driver allocates.

/// A kind of id. Each has its own counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdKind {
    /// `StoreId`.
    Store,
    /// `RangeId`.
    Range,
    /// `ReplicaId`.
    Replica,
}

impl IdKind {
    /// The name used in messages: `store`, `range` or `replica`.
    pub const fn name(self) -> &'static str {
        match self {
            IdKind::Store => "store",
            IdKind::Range => "range",
            IdKind::Replica => "replica",
        }
    }
}
