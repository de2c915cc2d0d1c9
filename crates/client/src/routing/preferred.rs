//! The endpoint that a client tries first for the calls that any node serves.
//!
//! A node that is frozen or cut off costs a call several seconds. Admin calls, feeds, cursors and etcd namespaces share
//! one choice, so that a program which uses them in turn waits only once.

use std::sync::Arc;

use parking_lot::Mutex;

/// The index of the endpoint that calls have last failed over to. Before any failover, they start at the first
/// endpoint. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Preferred(Arc<Mutex<Option<usize>>>);

impl Preferred {
    pub(crate) fn get(&self) -> Option<usize> {
        *self.0.lock()
    }

    /// Records that the endpoint `served` has answered a call that began while `before` was preferred, and returns that
    /// call's choice. A late answer changes nothing, because it may come from a node that other calls have left.
    pub(crate) fn on_served(&self, before: Option<usize>, served: usize) -> Option<usize> {
        let chosen = if served == before.unwrap_or(0) { before } else { Some(served) };
        let mut current = self.0.lock();
        if *current == before {
            *current = chosen;
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_answer_does_not_bring_calls_back() {
        let preferred = Preferred::default();
        preferred.on_served(None, 2);
        for late in [0, 1] {
            preferred.on_served(None, late);
            assert_eq!(preferred.get(), Some(2));
        }
        preferred.on_served(Some(2), 0);
        assert_eq!(preferred.get(), Some(0));
    }
}
