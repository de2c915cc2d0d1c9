//! Overlap checks: whether a range may take over keys that other local replicas cover.

use std::collections::BTreeSet;
use std::sync::Arc;

use cribwork_types::seeded::{Bug, has};
use cribwork_types::{RangeDescriptor, RangeId};

use crate::format::records::MergeSide;
use crate::registry::Registry;
use crate::replica::Replica;

impl Registry {
    /// A snapshot must not overlap another local range: that range would lose data. One that it covers was
    /// absorbed by it ([`NodeShared::merged_into`]).
    pub(crate) fn check_overlap(&self, descriptor: &RangeDescriptor) -> Result<(), &'static str> {
        // First: an installation that ends is in the map before it goes from here.

        if descriptor.id != RangeId::PLACEMENT && self.context.installations.overlap(descriptor) {
            return Err("a range that it overlaps is being installed");
        }
        let covered: Vec<RangeId> =
            self.merged_into(descriptor).iter().map(|it| it.range_id()).collect();
        let map = self.map.read();
        let other = map.scan(&descriptor.span, usize::MAX).any(|entry| {
            entry.descriptor.id != descriptor.id && !covered.contains(&entry.descriptor.id)
        });
        match other && descriptor.id != RangeId::PLACEMENT && !has(Bug::OverlapIgnored) {
            true => Err("it overlaps another range of this store"),
            false => Ok(()),
        }
    }
}

impl Registry {
    /// Replicas of this store whose ranges were merged away, as `newer` shows, which this store is about to
    /// take in: it holds their first key at a later version, and a range never loses that but by a merge.
    ///
    /// One whose target's replica here has the merge before it is kept for that, unless it is the
    /// target itself that comes, from behind the merge. Any other must cover all of what it takes the place of.
    pub(crate) fn merged_into(&self, newer: &RangeDescriptor) -> Vec<Arc<Replica>> {
        if newer.id == RangeId::PLACEMENT || has(Bug::OverlapIgnored) {
            return Vec::new();
        }
        let map = self.map.read();
        let ids: BTreeSet<RangeId> = map
            .scan(&newer.span, usize::MAX)
            .map(|entry| &entry.descriptor)
            .filter(|it| it.id != newer.id && newer.span.contains(&it.span.start))
            .filter(|it| it.epoch.version < newer.epoch.version)
            .map(|it| it.id)
            .collect();
        drop(map);
        let is_merged = |replica: &Arc<Replica>| match self.awaited_by(replica) {
            Some(target) => target == newer.id,
            None => newer.span.covers(&replica.descriptor().span),
        };
        ids.into_iter().filter_map(|id| self.replica(id)).filter(is_merged).collect()
    }

    /// The range whose replica on this store may have a merge before it that needs `source`.
    fn awaited_by(&self, source: &Replica) -> Option<RangeId> {
        let merging = source.applied_record().merging;
        let merging = merging.filter(|it| it.side == MergeSide::Source)?;
        let target = self.replica(merging.with)?;
        let version = target.descriptor().epoch.version;
        let waits = !target.is_initialised() || version <= merging.with_version;
        waits.then_some(merging.with)
    }

    /// True if a merge that the target's replica on this store has before it may still need `source`.
    pub(crate) fn is_awaited(&self, source: &Replica) -> bool {
        self.awaited_by(source).is_some()
    }
}
