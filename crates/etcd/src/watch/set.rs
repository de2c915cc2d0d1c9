//! [`Watchers`]: the watchers of one stream, and which of them are behind. Pure.
//!
//! A watcher that is not *behind* has had all its events up to the last poll of the hub. A poll visits only the watchers
//! whose intervals have changed, so creating or cancelling a watcher and delivering an event do not depend on how many
//! others there are.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::turn::Turn;
use super::watcher::Watcher;
use crate::hub::Hits;
use crate::intervals::{Interval, bounds};

#[derive(Default)]
pub(super) struct Watchers {
    by_id: BTreeMap<i64, Watcher>,
    by_interval: BTreeSet<(Interval, i64)>,
    /// The next revision and the id of each watcher that is behind. No such revision is above `polled`.
    behind: BTreeSet<(i64, i64)>,
    /// The ring's last revision at the last poll.
    polled: i64,
    wanting_progress: usize,
}

impl Watchers {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn get(&self, id: i64) -> Option<&Watcher> {
        self.by_id.get(&id)
    }

    pub(super) fn wants_progress(&self) -> bool {
        self.wanting_progress > 0
    }

    /// Adds a watcher whose interval was registered before the last poll.
    pub(super) fn insert(&mut self, id: i64, watcher: Watcher) {
        self.by_interval.insert((bounds(&watcher.keys), id));
        if watcher.next <= self.polled {
            self.behind.insert((watcher.next, id));
        }
        self.wanting_progress += usize::from(watcher.wants_progress);
        self.by_id.insert(id, watcher);
    }

    pub(super) fn remove(&mut self, id: i64) -> Option<Watcher> {
        let watcher = self.by_id.remove(&id)?;
        self.by_interval.remove(&(bounds(&watcher.keys), id));
        self.behind.remove(&(watcher.next, id));
        self.wanting_progress -= usize::from(watcher.wants_progress);
        Some(watcher)
    }

    /// Takes in a poll of the hub, whose ring ended at `last`.
    pub(super) fn poll(&mut self, hits: Hits, last: i64, turn: &mut Turn) {
        let Self { by_id, by_interval, behind, .. } = self;
        let mut hit = |id: i64, revision: i64| {
            turn.count(1);
            let Some(watcher) = by_id.get_mut(&id) else { return };
            if !behind.contains(&(watcher.next, id)) {
                watcher.next = watcher.next.max(revision);
                behind.extend((watcher.next <= last).then_some((watcher.next, id)));
            }
        };
        // A watcher is behind from its first hit, so changes before the gap come first.
        for (interval, revision) in hits.intervals {
            let revision = hits.gap.map_or(revision, |gap| gap.min(revision));
            let watching = by_interval.range((interval.clone(), i64::MIN)..=(interval, i64::MAX));
            watching.for_each(|(_, id)| hit(*id, revision));
        }
        if let Some(gap) = hits.gap {
            by_interval.iter().for_each(|(_, id)| hit(*id, gap));
        }
        self.polled = last;
    }

    /// The watchers that are behind and need one of `revisions` next, the furthest behind first.
    pub(super) fn behind(
        &self,
        revisions: RangeInclusive<i64>,
    ) -> impl Iterator<Item = (i64, &Watcher)> {
        let (first, last) = revisions.into_inner();
        let ids = self.behind.range((first, i64::MIN)..).take_while(move |(next, _)| *next <= last);
        ids.filter_map(|(_, id)| Some((*id, self.by_id.get(id)?)))
    }

    /// Notes that a watcher that is behind gets its events up to `until`.
    pub(super) fn advance(&mut self, id: i64, until: i64) -> Option<&mut Watcher> {
        let watcher = self.by_id.get_mut(&id)?;
        self.behind.remove(&(watcher.next, id));
        watcher.next = watcher.next.max(until + 1);
        self.behind.extend((watcher.next <= self.polled).then_some((watcher.next, id)));
        Some(watcher)
    }

    /// All watchers by id, each with its true next revision, which the caller must not change.
    pub(super) fn all(
        &mut self,
        turn: &mut Turn,
    ) -> impl Iterator<Item = (i64, &mut Watcher)> + use<'_> {
        turn.count(self.by_id.len());
        let (behind, polled) = (&self.behind, self.polled);
        self.by_id.iter_mut().map(move |(&id, watcher)| {
            if !behind.contains(&(watcher.next, id)) {
                watcher.next = watcher.next.max(polled + 1);
            }
            (id, watcher)
        })
    }
}
