//! Limits the bytes of entries that all ranges together have in flight to one peer.
//!
//! Without it, a few ranges that catch up would fill the transport's queue. Other ranges would wait behind them, and a
//! stream whose request does not fit would start over and send its entries twice.

use cribwork_types::StoreId;

use crate::context::StoreContext;
use crate::context::budget::Budget;

/// Above this, a range has only one append in flight. It is twice the transport's largest window.
const BYTES_MAX: usize = 8 << 20;

impl StoreContext {
    /// The bytes in flight to `peer`.
    pub(crate) fn append_budget(&self, peer: StoreId) -> Budget {
        self.append_budgets.entry(peer).or_insert_with(|| Budget::new(BYTES_MAX)).clone()
    }

    /// True if the budget of `peer` is spent. A range's entries may then wait long behind those of others.
    pub(crate) fn is_saturated(&self, peer: StoreId) -> bool {
        self.append_budgets.get(&peer).is_some_and(|budget| budget.is_spent())
    }
}
