//! Whether this node has lost the placement leader for long.
//!
//! Such a node may never find it again: after its removal, for example, it knows only nodes that are gone. It refuses
//! operators' commands at once, so that their clients have time left for the other endpoints.

use std::time::Duration;

use parking_lot::Mutex;

/// How long requests must have failed. Elections end sooner.
const CUT_OFF_AFTER: Duration = Duration::from_secs(5);
/// How long a failure counts. Heartbeats fail more often than this, but a withdrawn store sends none.
const FAILURE_LIFE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Contact(Mutex<Option<Failures>>);

/// The first and the last of the requests that have failed in a row, by the runtime clock.
#[derive(Clone, Copy)]
struct Failures {
    first: Duration,
    last: Duration,
}

impl Contact {
    /// Records whether a heartbeat that has ended at `now` has reached the leader.
    pub(super) fn record(&self, has_reached: bool, now: Duration) {
        let mut failures = self.0.lock();
        let recent = failures.filter(|it| now < it.last + FAILURE_LIFE);
        let first = recent.map_or(now, |it| it.first);
        *failures = (!has_reached).then_some(Failures { first, last: now });
    }

    pub(super) fn is_cut_off(&self, now: Duration) -> bool {
        self.0
            .lock()
            .is_some_and(|it| now >= it.first + CUT_OFF_AFTER && now < it.last + FAILURE_LIFE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_cut_off_only_while_its_failures_go_on() {
        let contact = Contact::default();
        let at = Duration::from_secs;
        contact.record(false, at(3));
        contact.record(false, at(6));
        assert!(!contact.is_cut_off(at(7)), "an election cuts a node off");
        assert!(contact.is_cut_off(at(8)));
        assert!(!contact.is_cut_off(at(11)), "a store that has stopped asking stays cut off");
        contact.record(false, at(20));
        contact.record(false, at(23));
        assert!(!contact.is_cut_off(at(24)), "an earlier outage counts");
        contact.record(true, at(26));
        assert!(!contact.is_cut_off(at(26)));
    }
}
