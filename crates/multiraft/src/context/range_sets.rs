//! Store-wide sets of ranges in a special state: installing a snapshot, or inconsistent.

use std::collections::{BTreeMap, BTreeSet};

use cribwork_types::{RangeDescriptor, RangeId, ReplicaId};
use parking_lot::Mutex;

/// The staged snapshots that are being installed on this store.
#[derive(Default)]
pub(crate) struct Installations {
    /// The descriptor that each range will have once its snapshot is installed.
    running: Mutex<BTreeMap<RangeId, RangeDescriptor>>,
    /// The subset of `running` that cannot continue until the process restarts.
    stalled: Mutex<BTreeSet<RangeId>>,
    /// Held from the check of the write pressure until the ingestion that it allows has ended.
    pub(crate) ingestion: tokio::sync::Mutex<()>,
}

impl Installations {
    /// Reserves the keys of `descriptor` for `range`.
    pub(crate) fn begin(&self, range: RangeId, descriptor: &RangeDescriptor) {
        self.running.lock().insert(range, descriptor.clone());
    }

    pub(crate) fn finish(&self, range: RangeId) {
        self.running.lock().remove(&range);
    }

    /// Records that the installation has stopped halfway. Its keys stay reserved.
    pub(crate) fn stall(&self, range: RangeId) {
        self.stalled.lock().insert(range);
    }

    /// True while a snapshot of `range` is being installed, or has stalled.
    pub(crate) fn contains(&self, range: RangeId) -> bool {
        self.running.lock().contains_key(&range)
    }

    /// True if the installation has stopped halfway. The next process start resumes it, and would overwrite any
    /// change to the replica or its keys.
    pub(crate) fn is_stalled(&self, range: RangeId) -> bool {
        self.stalled.lock().contains(&range)
    }

    /// True if the installation of another range has reserved keys of `descriptor`.
    pub(crate) fn overlap(&self, descriptor: &RangeDescriptor) -> bool {
        let overlaps = |other: &RangeDescriptor| {
            other.id != descriptor.id && other.span.overlaps(&descriptor.span)
        };
        self.running.lock().values().any(overlaps)
    }
}

/// The replicas, on any store, that a consistency check has found to be inconsistent.
#[derive(Default)]
pub(crate) struct InconsistentReplicas(Mutex<BTreeSet<(RangeId, ReplicaId)>>);

impl InconsistentReplicas {
    pub(crate) fn contains(&self, range: RangeId, replica: ReplicaId) -> bool {
        self.0.lock().contains(&(range, replica))
    }

    /// Replaces the set, and calls `added` for each replica that was not in it.
    pub(crate) fn replace(
        &self,
        replicas: BTreeSet<(RangeId, ReplicaId)>,
        added: impl Fn(RangeId, ReplicaId),
    ) {
        let mut known = self.0.lock();
        replicas.difference(&known).for_each(|(range, replica)| added(*range, *replica));
        *known = replicas;
    }
}
