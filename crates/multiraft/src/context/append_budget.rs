//! Limits the bytes of entries that all ranges together have in flight to one peer.
//!
//! Without it, a few ranges that catch up would fill the transport's queue. Other ranges would wait behind them, and a
//! stream whose request does not fit would start over and send its entries twice.

use cribwork_types::StoreId;
use cribwork_types::quirk::fires;

use crate::context::StoreContext;
use crate::context::budget::Budget;

/// Above this, a range has only one append in flight. It is twice the transport's largest window.
const BYTES_MAX: usize = 8 << 20;
/// The part of that for members that are behind. Above it, their ranges wait, which leaves room for the others.
const CATCH_UP_BYTES_MAX: usize = BYTES_MAX / 2;

pub(super) struct PeerBudgets {
    all: Budget,
    catch_up: Budget,
}

impl Default for PeerBudgets {
    fn default() -> Self {
        let catch_up_bytes = if fires("small-catch-up-budget", 1) { 1 } else { CATCH_UP_BYTES_MAX };
        Self { all: Budget::new(BYTES_MAX), catch_up: Budget::new(catch_up_bytes) }
    }
}

impl StoreContext {
    /// The bytes in flight to `peer`.
    pub(crate) fn append_budget(&self, peer: StoreId) -> Budget {
        self.append_budgets.entry(peer).or_default().all.clone()
    }

    /// The bytes that were read for the members on `peer` that are behind, until they respond.
    pub(crate) fn catch_up_budget(&self, peer: StoreId) -> Budget {
        self.append_budgets.entry(peer).or_default().catch_up.clone()
    }

    /// True if a budget of `peer` is spent. A range's entries may then wait long behind those of others.
    pub(crate) fn is_saturated(&self, peer: StoreId) -> bool {
        self.append_budgets
            .get(&peer)
            .is_some_and(|it| it.all.is_spent() || !it.catch_up.has_room())
    }
}
