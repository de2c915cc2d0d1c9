//! Overlap checks: whether a range may take over keys that other local replicas cover.

use std::collections::BTreeSet;
use std::sync::Arc;

use cribwork_types::mutant;
use cribwork_types::{RangeDescriptor, RangeId};

use crate::format::records::MergeSide;
use crate::registry::Registry;
use crate::replica::Replica;

impl Registry {
    /// Checks that `descriptor` overlaps no other local range, whose data a snapshot would destroy. Ranges that were
    /// merged into it ([`Registry::merged_into`]) do not count.
    pub(crate) fn check_overlap(&self, descriptor: &RangeDescriptor) -> Result<(), &'static str> {
        // Check installations first: a finished one enters the map before it leaves this set.

        if descriptor.id != RangeId::PLACEMENT && self.context.installations.overlap(descriptor) {
            return Err("an overlapping range is installing a snapshot");
        }
        let covered: Vec<RangeId> =
            self.merged_into(descriptor).iter().map(|it| it.range_id()).collect();
        let map = self.map.read();
        let other = map.scan(&descriptor.span, usize::MAX).any(|entry| {
            entry.descriptor.id != descriptor.id && !covered.contains(&entry.descriptor.id)
        });
        match other && descriptor.id != RangeId::PLACEMENT && !mutant!("overlap-ignored") {
            true => Err("it overlaps another range on this store"),
            false => Ok(()),
        }
    }

    /// The local replicas that `newer`, which this store is about to install, shows to be merged away. `newer` holds
    /// their first key at a later version, and only a merge takes a range's first key.
    ///
    /// A source whose local target has yet to apply the merge is kept, unless `newer` is that target, from after the
    /// merge. Any other replica must be covered completely by `newer`.
    pub(crate) fn merged_into(&self, newer: &RangeDescriptor) -> Vec<Arc<Replica>> {
        if newer.id == RangeId::PLACEMENT || mutant!("overlap-ignored") {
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

    /// The local target range that may still need `source` to apply a merge.
    fn awaited_by(&self, source: &Replica) -> Option<RangeId> {
        let merging = source.applied_record().merging;
        let merging = merging.filter(|it| it.side == MergeSide::Source)?;
        let target = self.replica(merging.with)?;
        let version = target.descriptor().epoch.version;
        let waits = !target.is_initialised() || version <= merging.with_version;
        waits.then_some(merging.with)
    }

    /// True if a local target range may still need `source` to apply a merge.
    pub(crate) fn is_awaited(&self, source: &Replica) -> bool {
        self.awaited_by(source).is_some()
    }
}
