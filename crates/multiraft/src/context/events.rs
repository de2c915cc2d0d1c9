//! The recent events of a store's ranges. Each kind has its own ring, so that the elections after a node's failure do
//! not displace the rarer events.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cribwork_types::ring::Ring;
use cribwork_types::{RangeDescriptor, RangeId, ReplicaRole, Runtime, StoreId};
use parking_lot::Mutex;

/// Events kept of each kind.
const EVENTS_MAX: usize = 512;

/// What happened to a range. Only the leader records splits, merges and changes of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeChange {
    /// The local replica won the election of this term.
    Elected(u64),
    /// This new range was split off.
    Split(RangeId),
    /// This range was absorbed.
    Merged(RangeId),
    /// The member on this store has a new role, or none if it was removed.
    Member(StoreId, Option<ReplicaRole>),
    /// The local replica installed a snapshot.
    Snapshot {
        /// The term of its last entry.
        term: u64,
        /// The index of that entry.
        index: u64,
    },
    /// The local replica dropped entries that conflict with its leader's log.
    Truncated {
        /// The index of the first one.
        first: u64,
        /// The index of the last one.
        last: u64,
    },
}

/// A change, with its time and range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeEvent {
    /// The store's wall clock, in Unix milliseconds.
    pub time_ms: u64,
    /// The range.
    pub range: RangeId,
    /// What happened.
    pub change: RangeChange,
    /// Orders the events of all rings, also within one millisecond.
    sequence: u64,
}

/// The ring of snapshots.
const SNAPSHOTS: usize = 0;

pub(crate) struct Events {
    runtime: Arc<dyn Runtime>,
    rings: Mutex<[Ring<RangeEvent, EVENTS_MAX>; 6]>,
    next_sequence: AtomicU64,
}

impl Events {
    pub(crate) fn new(runtime: Arc<dyn Runtime>) -> Self {
        Self { runtime, rings: Mutex::default(), next_sequence: AtomicU64::new(0) }
    }

    pub(crate) fn record(&self, range: RangeId, change: RangeChange) {
        let ring = match change {
            RangeChange::Snapshot { .. } => SNAPSHOTS,
            RangeChange::Elected(_) => 1,
            RangeChange::Split(_) => 2,
            RangeChange::Merged(_) => 3,
            RangeChange::Member(..) => 4,
            RangeChange::Truncated { .. } => 5,
        };
        let time_ms = self.runtime.wall_ms();
        let sequence = self.next_sequence.fetch_add(1, Ordering::Relaxed);
        self.rings.lock()[ring].push(RangeEvent { time_ms, range, change, sequence });
    }

    /// Records the members that were added, promoted or removed. The roles of a joint membership are left out.
    pub(crate) fn record_members(&self, before: &RangeDescriptor, now: &RangeDescriptor) {
        for member in &now.replicas {
            let is_settled = matches!(member.role, ReplicaRole::Voter | ReplicaRole::Learner);
            if is_settled && !before.replicas.contains(member) {
                self.record(now.id, RangeChange::Member(member.store, Some(member.role)));
            }
        }
        for member in before.replicas.iter().filter(|it| now.replica(it.id).is_none()) {
            self.record(now.id, RangeChange::Member(member.store, None));
        }
    }

    /// All events, oldest first.
    pub(crate) fn all(&self) -> Vec<RangeEvent> {
        let mut all: Vec<_> = self.rings.lock().iter().flat_map(|it| it.iter().copied()).collect();
        all.sort_by_key(|event| event.sequence);
        all
    }

    pub(crate) fn last_snapshot(&self, range: RangeId) -> Option<RangeEvent> {
        self.rings.lock()[SNAPSHOTS].iter().rfind(|event| event.range == range).copied()
    }
}
