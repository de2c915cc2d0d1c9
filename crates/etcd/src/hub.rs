//! [`Hub`]: what a node knows about the recent changes of one namespace.
//!
//! The changes come from the sequencer if this node leads the head, and otherwise from the leader's node. They are kept
//! in a bounded ring. After a gap the ring starts over, and watchers read the missing revisions from the log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use cribwork_namespace::limits::page_bytes;
use cribwork_namespace::{
    Change, Failure, Position, change_bytes, position_of, revision_of, unpack,
};
use cribwork_types::namespace::Name;
use cribwork_types::{KeyRange, mutant};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::account_cache::AccountCache;
use crate::intervals::{Interval, IntervalMap, bounds};
use crate::traffic::TrafficMetrics;

/// The size of a ring, in pages.
const RING_PAGES: usize = 8;

/// The hubs of all namespaces that this node has served or led.
#[derive(Default)]
pub(crate) struct Hubs {
    by_name: Mutex<BTreeMap<Name, Arc<Hub>>>,
    /// The slots of each user that has watchers in any namespace.
    slots: Mutex<BTreeMap<String, Weak<()>>>,
}

/// Counts one watcher of a user until it is dropped. All slots of a user share one reference count.
pub(crate) type WatcherSlot = Arc<()>;

impl Hubs {
    pub(crate) fn of(&self, name: &Name) -> Arc<Hub> {
        self.by_name.lock().entry(name.clone()).or_default().clone()
    }

    /// As [`Hubs::of`], but creates none.
    pub(crate) fn find(&self, name: &Name) -> Option<Arc<Hub>> {
        self.by_name.lock().get(name).cloned()
    }

    /// Takes a slot, unless `user` has `max` of them.
    pub(crate) fn take_slot(&self, user: &str, max: usize) -> Option<WatcherSlot> {
        let mut slots = self.slots.lock();
        let slot = slots.get(user).and_then(Weak::upgrade).unwrap_or_else(|| {
            let first = Arc::new(());
            slots.retain(|_, it| it.strong_count() > 0);
            slots.insert(user.to_owned(), Arc::downgrade(&first));
            first
        });
        (Arc::strong_count(&slot) <= max).then_some(slot)
    }
}

/// All changes of the revisions after `after`, up to and including `until`.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) after: i64,
    pub(crate) until: i64,
    pub(crate) changes: Vec<Arc<Change>>,
}

#[derive(Default)]
pub(crate) struct Hub {
    pub(crate) traffic: Arc<TrafficMetrics>,
    inner: Mutex<Inner>,
    pub(crate) accounts: AccountCache,
    /// The ring's last revision.
    last: watch::Sender<i64>,
    /// Set while the node has subscribers, and has not heard from the leader for some time.
    pub(crate) is_leaderless: watch::Sender<bool>,
    /// Set from when a request has timed out waiting for a quorum, until the leader answers again.
    pub(crate) has_lost_leader: AtomicBool,
    /// The highest revision and term that the node has learned in any way.
    revision: AtomicI64,
    term: AtomicU64,
}

/// How often each subscriber has registered one interval.
type Registrations = BTreeMap<u64, usize>;

#[derive(Default)]
struct Inner {
    /// All changes after `after`, up to and including `last`.
    ring: VecDeque<Arc<Change>>,
    bytes: usize,
    after: i64,
    last: i64,
    subscribers: BTreeMap<u64, Subscriber>,
    last_subscriber: u64,
    intervals: IntervalMap<Registrations>,
    is_followed: bool,
}

struct Subscriber {
    hits: Hits,
    wake: Arc<Notify>,
}

/// What has happened to a subscriber's intervals since its last poll.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Hits {
    /// The intervals that have changed, each with the revision of its first change.
    pub(crate) intervals: BTreeMap<Interval, i64>,
    /// The first revision that the ring has missed. Any interval may have changed in it.
    pub(crate) gap: Option<i64>,
}

impl Subscriber {
    /// Wakes the subscriber, unless it has been woken since its last poll. Returns its hits.
    fn hit(&mut self) -> &mut Hits {
        if self.hits.intervals.is_empty() && self.hits.gap.is_none() {
            self.wake.notify_one();
        }
        &mut self.hits
    }
}

impl Inner {
    fn wake_for(&mut self, changes: &[Change]) {
        let Self { subscribers, intervals, .. } = self;
        // By address, which is cheaper to compare than the bounds.
        let mut seen = BTreeSet::new();
        for change in changes {
            for (interval, registrations) in intervals.containing(&change.key) {
                if !seen.insert(std::ptr::from_ref(interval).addr()) {
                    continue;
                }
                for id in registrations.keys() {
                    let Some(hits) = subscribers.get_mut(id).map(Subscriber::hit) else { continue };
                    hits.intervals.entry(interval.clone()).or_insert(revision_of(change));
                }
            }
        }
    }

    /// Starts the ring over after `after`.
    fn skip_to(&mut self, after: i64) {
        let missed = self.last + 1;
        self.after = after;
        self.subscribers.values_mut().for_each(|it| _ = it.hit().gap.get_or_insert(missed));
    }

    fn add(&mut self, mut changes: Vec<Change>) {
        self.wake_for(&changes);
        changes.retain(|change| revision_of(change) > self.after);
        self.bytes += changes.iter().map(change_bytes).sum::<usize>();
        self.ring.extend(changes.into_iter().map(Arc::new));
        self.trim();
    }

    /// Unpacks one row at a time, because a large deletion does not fit into the ring.
    fn add_rows(&mut self, rows: Vec<Change>) -> Result<(), Failure> {
        let mut changes = Vec::with_capacity(rows.len());
        for row in rows {
            if self.subscribers.is_empty() && revision_of(&row) <= self.after {
                continue;
            }
            match unpack(&row)? {
                Some(deletions) => {
                    self.add(std::mem::take(&mut changes));
                    self.add(deletions);
                }
                None => changes.push(row),
            }
        }
        self.add(changes);
        Ok(())
    }

    /// Drops the oldest revisions until the ring fits.
    fn trim(&mut self) {
        while let Some(oldest) = self.ring.front()
            && (self.bytes > RING_PAGES * page_bytes() || revision_of(oldest) <= self.after)
        {
            self.after = self.after.max(revision_of(oldest));
            self.bytes -= change_bytes(oldest);
            self.ring.pop_front();
        }
    }
}

impl Hub {
    /// Records a revision and a term that the head's leader has reported.
    pub(crate) fn observe(&self, revision: i64, term: u64) {
        self.revision.fetch_max(revision, Ordering::Relaxed);
        self.term.fetch_max(term, Ordering::Relaxed);
    }

    pub(crate) fn revision(&self) -> i64 {
        self.revision.load(Ordering::Relaxed)
    }

    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    /// The ring's last revision.
    pub(crate) fn last(&self) -> i64 {
        *self.last.borrow()
    }

    /// Completes when the ring has reached `revision`.
    pub(crate) async fn reached(&self, revision: i64) {
        // The hub holds the sender, so the wait cannot fail.
        drop(self.last.subscribe().wait_for(|last| *last >= revision).await);
    }

    /// Adds all changes of the revisions after `after`, up to and including `until`. They may be known already.
    pub(crate) fn append(&self, after: i64, until: i64, mut changes: Vec<Change>) {
        let mut inner = self.inner.lock();
        let last = inner.last;
        if until <= last {
            return;
        }
        if after > last && !(mutant!("etcd-ring-gap") && last > 0) {
            inner.skip_to(after);
        }
        changes.retain(|change| revision_of(change) > last);
        if inner.add_rows(changes).is_err() {
            // Watchers then meet the error in the log.
            inner.skip_to(until);
        }
        inner.last = until;
        inner.trim();
        self.last.send_replace(until);
    }

    /// Whole revisions after `after`. The page starts later if the ring does.
    pub(crate) fn page(&self, after: i64) -> Page {
        let inner = self.inner.lock();
        let after = after.clamp(inner.after, inner.last);
        let mut page = Page { after, until: inner.last, changes: Vec::new() };
        let first = inner.ring.partition_point(|change| revision_of(change) <= after);
        let (mut bytes, mut previous) = (0, after);
        for change in inner.ring.range(first..) {
            if bytes >= page_bytes() && revision_of(change) > previous {
                page.until = previous;
                break;
            }
            let previous_bytes = change.previous.map_or(0, |it| it.value_bytes as usize);
            (bytes, previous) =
                (bytes + change_bytes(change) + previous_bytes, revision_of(change));
            page.changes.push(change.clone());
        }
        page
    }

    /// How many more keys `keys` has at `until` than at `after`, if the ring has those revisions.
    pub(crate) fn growth(&self, keys: &KeyRange, after: i64, until: i64) -> Option<i64> {
        if after >= until {
            return (after == until).then_some(0);
        }
        let inner = self.inner.lock();
        if (after < inner.after || until > inner.last) && !mutant!("etcd-count-over-gap") {
            return None;
        }
        let [first, end] =
            [after, until].map(|last| inner.ring.partition_point(|it| revision_of(it) <= last));
        let growth = |it: &Arc<Change>| {
            i64::from(it.version.is_some_and(|it| it.version > 0))
                - i64::from(it.previous.is_some())
        };
        Some(inner.ring.range(first..end).filter(|it| keys.contains(&it.key)).map(growth).sum())
    }

    /// The value at `position`, if the ring has it.
    pub(crate) fn value(&self, position: Position) -> Option<Bytes> {
        let ring = &self.inner.lock().ring;
        let at = ring.binary_search_by_key(&position.sequence, |it| position_of(it).sequence);
        Some(ring[at.ok()?].value.clone())
    }

    /// Also returns true if the caller must start following the leader.
    pub(crate) fn subscribe(self: &Arc<Self>) -> (Subscription, bool) {
        let (mut inner, wake) = (self.inner.lock(), Arc::new(Notify::new()));
        inner.last_subscriber += 1;
        let id = inner.last_subscriber;
        inner.subscribers.insert(id, Subscriber { hits: Hits::default(), wake: wake.clone() });
        let must_follow = !std::mem::replace(&mut inner.is_followed, true);
        (Subscription { hub: self.clone(), id, wake }, must_follow)
    }

    /// Returns true if there is no subscriber. The caller must then stop following the leader.
    pub(crate) fn try_unfollow(&self) -> bool {
        let mut inner = self.inner.lock();
        inner.is_followed = !inner.subscribers.is_empty();
        if !inner.is_followed {
            self.is_leaderless.send_replace(false);
        }
        !inner.is_followed
    }
}

/// The state of the ring at a subscriber's poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Polled {
    /// The ring has the revisions after `after`, up to and including `last`.
    pub(crate) after: i64,
    pub(crate) last: i64,
}

/// The interest of one stream. It is woken only for changes in its intervals, which it must remove before it ends.
pub(crate) struct Subscription {
    hub: Arc<Hub>,
    id: u64,
    wake: Arc<Notify>,
}

impl Subscription {
    pub(crate) fn add(&self, keys: &KeyRange) {
        self.hub.inner.lock().intervals.update(keys, |registrations| {
            *registrations.entry(self.id).or_default() += 1;
            true
        });
    }

    pub(crate) fn remove(&self, keys: &KeyRange) {
        let Inner { intervals, subscribers, .. } = &mut *self.hub.inner.lock();
        intervals.update(keys, |registrations| {
            match registrations.remove(&self.id) {
                Some(count) if count > 1 => _ = registrations.insert(self.id, count - 1),
                _ => {
                    let own = subscribers.entry(self.id);
                    own.and_modify(|it| _ = it.hits.intervals.remove(&bounds(keys)));
                }
            }
            !registrations.is_empty()
        });
    }

    /// The hits cover the revisions since the previous poll, for the intervals that were registered before it.
    pub(crate) fn poll(&mut self) -> (Polled, Hits) {
        let mut inner = self.hub.inner.lock();
        let hits = inner.subscribers.get_mut(&self.id).map(|it| std::mem::take(&mut it.hits));
        (Polled { after: inner.after, last: inner.last }, hits.unwrap_or_default())
    }

    /// Completes when a poll is worthwhile.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.hub.inner.lock().subscribers.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use cribwork_namespace::Version;

    use super::*;

    fn change(revision: i64, key: &'static str, bytes: usize) -> Change {
        let position = Some(Position { revision, sequence: revision as u64 });
        let version = Some(Version { position, ..Version::default() });
        Change { key: key.into(), value: vec![0; bytes].into(), version, ..Change::default() }
    }

    fn revisions(page: Page) -> (i64, Vec<i64>, i64) {
        (page.after, page.changes.iter().map(|it| revision_of(it)).collect(), page.until)
    }

    #[test]
    fn each_user_has_its_own_slots_and_gets_them_back() {
        let hubs = Hubs::default();
        let mut taken = ["a", "a", "b", "a"].map(|user| hubs.take_slot(user, 2));
        assert_eq!(taken.each_ref().map(Option::is_some), [true, true, true, false]);
        drop(taken[0].take());
        assert!(hubs.take_slot("a", 2).is_some());
        drop(taken);
        assert!(hubs.take_slot("c", 2).is_some());
        assert_eq!(hubs.slots.lock().len(), 1);
    }

    #[test]
    fn repeats_are_ignored_and_a_gap_starts_the_ring_over() {
        let hub = Hub::default();
        hub.append(1, 2, vec![change(2, "a", 0)]);
        hub.append(1, 3, vec![change(2, "a", 0), change(3, "a", 0)]);
        assert_eq!(revisions(hub.page(0)), (1, vec![2, 3], 3));
        hub.append(4, 5, vec![change(5, "a", 0)]);
        assert_eq!(revisions(hub.page(2)), (4, vec![5], 5));
    }

    #[test]
    fn pages_and_the_ring_hold_whole_revisions() {
        let hub = Hub::default();
        for revision in 2..7 {
            hub.append(revision - 1, revision, vec![change(revision, "a", page_bytes()); 3]);
        }
        assert_eq!(revisions(hub.page(0)), (4, vec![5, 5, 5], 5));
    }

    #[test]
    fn a_subscriber_learns_the_first_change_of_each_of_its_intervals() {
        let hub = Arc::new(Hub::default());
        hub.append(1, 1, Vec::new());
        let (mut subscription, _) = hub.subscribe();
        let mut hits = |append: &dyn Fn(), keys: Option<KeyRange>| {
            keys.iter().for_each(|keys| subscription.add(keys));
            append();
            let Hits { intervals, gap } = subscription.poll().1;
            (intervals.into_values().collect::<Vec<_>>(), gap)
        };
        let two = |after, keys: [&'static str; 2]| {
            hub.append(
                after,
                after + 2,
                vec![change(after + 1, keys[0], 0), change(after + 2, keys[1], 0)],
            );
        };
        let (a, c) = (KeyRange::new("a", "a\0"), KeyRange::new("c", "d"));
        assert_eq!(hits(&|| two(1, ["aa", "a"]), Some(a)), (vec![3], None));
        assert_eq!(hits(&|| two(3, ["b", "d"]), Some(c)), (vec![], None));
        assert_eq!(hits(&|| two(5, ["c", "a"]), None), (vec![7, 6], None));
        assert_eq!(hits(&|| two(7, ["c", "cc"]), None), (vec![8], None));
        assert_eq!(hits(&|| two(10, ["x", "x"]), None), (vec![], Some(10)));
    }
}
