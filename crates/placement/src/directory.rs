//! The range directory: the ranges and their leaders, as reported in store heartbeats. Reports are accepted by epoch
//! and term only, so late, repeated and reordered reports are harmless.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cribwork_router::{Inserted, LeaderUpdate, RangeEntry, RangeMap};
use cribwork_types::{RangeDescriptor, RangeId, ReplicaDescriptor};

use crate::layout::Layout;
use crate::rules::Rules;

/// The result of [`Directory::report`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reported {
    /// The report changed the directory.
    Changed {
        /// True if the descriptor is new and must be persisted; false if only the leader or term changed.
        descriptor: bool,
        /// The ranges that were removed, because the new descriptor overlaps them with a later version.
        replaced: Vec<RangeId>,
    },
    /// The directory already had this information.
    Unchanged,
    /// The epoch or term is older than the known one. Nothing changed.
    Stale,
    /// The report is invalid: the descriptor's span is empty, or the leader is not one of its replicas. Nothing
    /// changed.
    Refused,
}

/// All reported ranges and their leaders.
#[derive(Clone, Debug, Default)]
pub struct Directory {
    map: RangeMap,
    rules: Arc<Rules>,
    /// The number of ranges with each layout.
    layouts: BTreeMap<Layout, u64>,
    /// The ranges that have changed or gone since they were last taken, if the directory keeps track of them.
    changed: Option<BTreeSet<RangeId>>,
}

impl Directory {
    /// An empty directory.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty directory that queues its changes for [`Self::take_changed`].
    #[doc(hidden)]
    pub fn with_change_queue() -> Self {
        Self { changed: Some(BTreeSet::new()), ..Self::default() }
    }

    /// Queues a range as changed, because something that is kept beside the directory has.
    #[doc(hidden)]
    pub fn mark_changed(&mut self, range: RangeId) {
        if let Some(changed) = &mut self.changed {
            changed.insert(range);
        }
    }

    /// Takes up to `limit` ranges from the queue of changes. They may no longer exist.
    #[doc(hidden)]
    pub fn take_changed(&mut self, limit: usize) -> Vec<RangeId> {
        std::iter::from_fn(|| self.changed.as_mut()?.pop_first()).take(limit).collect()
    }

    /// The placement rules, to which the layouts refer.
    #[doc(hidden)]
    pub fn rules(&self) -> &Arc<Rules> {
        &self.rules
    }

    /// Replaces the placement rules. This visits all ranges.
    #[doc(hidden)]
    pub fn set_rules(&mut self, rules: Rules) {
        self.layouts.clear();
        for entry in self.map.iter() {
            let layout = Layout::under(&rules, &entry.descriptor, entry.leader);
            *self.layouts.entry(layout).or_default() += 1;
        }
        self.rules = Arc::new(rules);
    }

    /// Each layout, with its number of ranges.
    #[doc(hidden)]
    pub fn layouts(&self) -> impl Iterator<Item = (&Layout, u64)> {
        self.layouts.iter().map(|(layout, count)| (layout, *count))
    }

    /// The number of ranges whose layout is `wanted`.
    #[doc(hidden)]
    pub fn count(&self, wanted: impl Fn(&Layout) -> bool) -> u64 {
        self.layouts().filter(|(layout, _)| wanted(layout)).map(|(_, count)| count).sum()
    }

    /// Accounts for the change of range `id`, which has ended the entries `gone`.
    fn note_change<'a>(&mut self, id: RangeId, gone: impl Iterator<Item = &'a RangeEntry>) {
        for entry in gone {
            self.mark_changed(entry.descriptor.id);
            let layout = Layout::under(&self.rules, &entry.descriptor, entry.leader);
            match self.layouts.get_mut(&layout) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.layouts.remove(&layout),
            }
        }
        self.mark_changed(id);
        if let Some(entry) = self.map.get_by_id(id) {
            let layout = Layout::under(&self.rules, &entry.descriptor, entry.leader);
            *self.layouts.entry(layout).or_default() += 1;
        }
    }

    /// The ranges, for lookups.
    pub fn map(&self) -> &RangeMap {
        &self.map
    }

    /// Records that `descriptor` is led by `leader` in `term`. Without a leader, it only records that the range exists,
    /// for example when the directory is loaded from storage.
    pub fn report(
        &mut self,
        descriptor: Arc<RangeDescriptor>,
        leader: Option<ReplicaDescriptor>,
        term: u64,
    ) -> Reported {
        let id = descriptor.id;
        if leader.is_some_and(|leader| descriptor.replica(leader.id).is_none()) {
            return Reported::Refused;
        }
        let before = self.map.get_by_id(id).cloned();
        let replaced = match self.map.insert(descriptor) {
            Inserted::Empty => return Reported::Refused,
            Inserted::Stale { .. } => return Reported::Stale,
            Inserted::Unchanged => None,
            Inserted::Applied { replaced } => Some(replaced),
        };
        // A newer descriptor may come from an older term, because a deposed leader reports what it committed before.
        // Then the descriptor is accepted, but the leader is not.
        let update = self.map.update_leader(id, leader, term);
        if replaced.is_some() || update == LeaderUpdate::Changed {
            self.note_change(id, before.iter().chain(replaced.iter().flatten()));
        }
        match (replaced, update) {
            (Some(replaced), _) => {
                let replaced = replaced.iter().map(|entry| entry.descriptor.id).collect();
                Reported::Changed { descriptor: true, replaced }
            }
            (None, LeaderUpdate::Changed) => {
                Reported::Changed { descriptor: false, replaced: Vec::new() }
            }
            (None, LeaderUpdate::Stale) => Reported::Stale,
            (None, LeaderUpdate::Unchanged | LeaderUpdate::Unknown) => Reported::Unchanged,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use cribwork_types::{KeyRange, RangeEpoch, ReplicaId, ReplicaRole, StoreId, key};

    use super::*;

    fn range(id: u64, start: &str, version: u64) -> Arc<RangeDescriptor> {
        let start = if start.is_empty() { Vec::new() } else { key::encode(start.as_bytes()) };
        let replica = |store| ReplicaDescriptor {
            id: ReplicaId(10 * id + store),
            store: StoreId(store),
            role: ReplicaRole::Voter,
        };
        Arc::new(RangeDescriptor {
            id: RangeId(id),
            span: KeyRange { start: Bytes::from(start), end: Bytes::new() },
            epoch: RangeEpoch { conf_ver: 1, version },
            replicas: vec![replica(1), replica(2)],
        })
    }

    #[test]
    fn accepts_reports_by_epoch_and_term() {
        let mut directory = Directory::new();
        let first = range(1, "", 1);
        let (one, two) = (Some(first.replicas[0]), Some(first.replicas[1]));
        let changed = |descriptor, replaced| Reported::Changed { descriptor, replaced };
        assert_eq!(directory.report(first.clone(), None, 0), changed(true, vec![]));
        assert_eq!(directory.report(first.clone(), one, 5), changed(false, vec![]));
        assert_eq!(directory.report(first.clone(), one, 5), Reported::Unchanged);
        assert_eq!(directory.report(first.clone(), two, 4), Reported::Stale);
        assert_eq!(directory.report(first.clone(), two, 6), changed(false, vec![]));
        assert_eq!(directory.report(range(2, "m", 2), None, 0), changed(true, vec![RangeId(1)]));
        assert_eq!(
            directory.report(first, two, 9),
            Reported::Stale,
            "an older descriptor never returns"
        );
        assert_eq!(directory.map().len(), 1);
    }

    #[test]
    fn a_newer_descriptor_from_an_older_term_counts_without_its_leader() {
        let mut directory = Directory::new();
        let (one, two) = (range(1, "", 1).replicas[0], range(1, "", 1).replicas[1]);
        directory.report(range(1, "", 1), Some(two), 6);
        let outcome = directory.report(range(1, "m", 2), Some(one), 5);
        assert_eq!(outcome, Reported::Changed { descriptor: true, replaced: vec![] });
        let entry = directory.map().get_by_id(RangeId(1)).unwrap();
        assert_eq!((entry.leader, entry.term), (Some(two), 6));
    }

    #[test]
    fn layouts_and_the_queue_follow_every_change() {
        let mut directory = Directory::with_change_queue();
        let first = range(1, "", 1);
        let mut report = |range: Arc<RangeDescriptor>, leader: Option<usize>, term| {
            directory.report(range.clone(), leader.map(|at| range.replicas[at]), term);
            let layouts =
                directory.layouts().map(|(it, count)| (it.leader().map(StoreId::get), count));
            let layouts: Vec<_> = layouts.collect();
            (layouts, directory.take_changed(9).into_iter().map(RangeId::get).collect::<Vec<_>>())
        };
        assert_eq!(report(first.clone(), None, 0), (vec![(None, 1)], vec![1]));
        assert_eq!(report(first.clone(), Some(0), 5), (vec![(Some(1), 1)], vec![1]));
        assert_eq!(report(first.clone(), Some(0), 5), (vec![(Some(1), 1)], vec![]));
        assert_eq!(report(first, Some(1), 4), (vec![(Some(1), 1)], vec![]));
        assert_eq!(report(range(2, "m", 2), Some(1), 5), (vec![(Some(2), 1)], vec![1, 2]));
    }

    #[test]
    fn refuses_what_is_no_part_of_the_key_space() {
        let mut directory = Directory::new();
        let mut empty = (*range(0, "a", 1)).clone();
        empty.span.end = empty.span.start.clone();
        assert_eq!(directory.report(Arc::new(empty), None, 1), Reported::Refused);
        let stranger = range(2, "", 1).replicas[0];
        assert_eq!(directory.report(range(1, "", 1), Some(stranger), 1), Reported::Refused);
        assert!(directory.map().is_empty());
    }
}
