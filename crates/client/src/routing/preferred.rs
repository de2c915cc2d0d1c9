//! The endpoint that a client tries first for the calls that any node serves.
//!
//! A node that is frozen or cut off costs a call several seconds. Admin calls, feeds, cursors and etcd namespaces share
//! one choice, so that a program which uses them in turn waits only once.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// An index into the client's endpoints. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Preferred(Arc<AtomicUsize>);

impl Preferred {
    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Records that the endpoint `served` has answered a call that began while `first` was preferred. Only a failover
    /// counts, because a late answer from a node that other calls have left must not bring them back.
    pub(crate) fn on_served(&self, first: usize, served: usize) {
        if served != first {
            self.0.store(served, Ordering::Relaxed);
        }
    }
}
