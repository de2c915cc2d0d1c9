//! Options of the checkers.

use std::collections::BTreeSet;

/// Options of all checkers; the defaults suit a run on an empty cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Most steps that [`linearizable`](crate::linearizable) takes for one key, and most pairs of reads that
    /// [`long_fork`](crate::long_fork) checks. A step is one attempt to place one operation, and takes a few
    /// microseconds. A valid history takes about one step per operation, unless a dozen or more are in flight on one
    /// key at a time.
    pub steps_max: u64,
    /// Whether transactions must also respect real time: an acknowledged transaction precedes every one that began
    /// after its acknowledgement (strong snapshot isolation, strict serializability).
    pub strict: bool,
    /// The total of all bank balances; `None` to take it from the first read.
    pub bank_total: Option<i64>,
    /// The GC safe point: older versions may be missing from the dump. Zero if there was no GC.
    pub gc_safe_point: u64,
    /// Whether only one of two concurrent optimistic transactions that write the same key may commit.
    pub first_committer_wins: bool,
    /// Names of checkers that must have checked at least one item. Without this, a truncated history would pass.
    pub required: BTreeSet<String>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            steps_max: 2_000_000,
            strict: true,
            bank_total: None,
            gc_safe_point: 0,
            first_committer_wins: true,
            required: BTreeSet::new(),
        }
    }
}
