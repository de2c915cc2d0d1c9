//! Limits the bytes of entries that all ranges together have in flight to one peer.
//!
//! Without it, a few ranges that catch up would fill the transport's queue. Other ranges would wait behind them, and a
//! stream whose request does not fit would start over and send its entries twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cribwork_types::StoreId;

use crate::context::StoreContext;

/// Above this, a range has only one append in flight. It is twice the transport's largest window.
const BYTES_MAX: usize = 8 << 20;

/// The bytes in flight to one peer. Clones share the count.
#[derive(Clone, Default)]
pub(crate) struct AppendBudget(Arc<AtomicUsize>);

impl AppendBudget {
    pub(crate) fn is_spent(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= BYTES_MAX
    }

    pub(crate) fn charge(&self, bytes: usize) -> Charge {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        Charge(self.clone(), bytes)
    }
}

/// The share of one append. Dropping it releases the bytes.
pub(crate) struct Charge(AppendBudget, usize);

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl StoreContext {
    /// True if the budget of `peer` is spent. A range's entries may then wait long behind those of others.
    pub(crate) fn is_saturated(&self, peer: StoreId) -> bool {
        self.append_budgets.get(&peer).is_some_and(|budget| budget.is_spent())
    }
}
