//! The node that a client tries first for the calls that any node serves.
//!
//! A node that is frozen or cut off costs a call several seconds. Admin calls, feeds, cursors and etcd namespaces share
//! one choice, so that a program which uses them in turn waits only once.

use std::sync::Arc;

use parking_lot::Mutex;

/// The address of the node that calls have last failed over to. Before any failover, they start at the first endpoint.
/// Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Preferred(Arc<Mutex<Option<String>>>);

impl Preferred {
    pub(crate) fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }

    /// Records that `served` has answered a call that began while `before` was preferred, and returns that call's
    /// choice. A late answer changes nothing, because it may come from a node that other calls have left.
    pub(crate) fn on_served(
        &self,
        before: Option<&str>,
        served: &str,
        endpoints: &[String],
    ) -> Option<String> {
        let first = before.or(endpoints.first().map(String::as_str));
        let chosen = if first == Some(served) { before } else { Some(served) }.map(str::to_owned);
        let mut current = self.0.lock();
        if current.as_deref() == before {
            current.clone_from(&chosen);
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
        let endpoints = ["a", "b", "c"].map(String::from);
        preferred.on_served(None, "c", &endpoints);
        for late in ["a", "b"] {
            preferred.on_served(None, late, &endpoints);
            assert_eq!(preferred.get().as_deref(), Some("c"));
        }
        preferred.on_served(Some("c"), "a", &endpoints);
        assert_eq!(preferred.get().as_deref(), Some("a"));
    }
}
