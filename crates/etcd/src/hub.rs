//! [`Hub`]: what a node knows about the recent changes of one namespace.
//!
//! The changes come from the sequencer if this node leads the head, and otherwise from the leader's node. They are kept
//! in a bounded ring. After a gap the ring starts over, and watchers read the missing revisions from the log.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use cribwork_namespace::limits::page_bytes;
use cribwork_namespace::{Change, Position, change_bytes, position_of, revision_of};
use cribwork_types::namespace::Name;
use cribwork_types::{KeyRange, mutant};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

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
    inner: Mutex<Inner>,
    /// The ring's last revision.
    last: watch::Sender<i64>,
    /// Set while the node has subscribers, and has not heard from the leader for some time.
    pub(crate) is_leaderless: watch::Sender<bool>,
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
    single_keys: BTreeMap<Bytes, Registrations>,
    /// By start and end.
    intervals: BTreeMap<(Bytes, Bytes), Registrations>,
    is_followed: bool,
}

struct Subscriber {
    /// The first revision since its last poll that may concern it.
    hit: Option<i64>,
    wake: Arc<Notify>,
}

impl Subscriber {
    fn hit(&mut self, revision: i64) {
        if self.hit.is_none() {
            self.wake.notify_one();
        }
        self.hit = Some(self.hit.map_or(revision, |hit| hit.min(revision)));
    }
}

impl Inner {
    fn wake_for(&mut self, changes: &[Change]) {
        let Self { subscribers, single_keys, intervals, .. } = self;
        let mut hit = |registrations: &Registrations, change: &Change| {
            for id in registrations.keys() {
                subscribers.entry(*id).and_modify(|it| it.hit(revision_of(change)));
            }
        };
        for change in changes {
            single_keys.get(&change.key).into_iter().for_each(|it| hit(it, change));
        }
        for ((start, end), registrations) in intervals {
            let is_inside = |it: &&Change| it.key >= *start && (end.is_empty() || it.key < *end);
            changes.iter().find(is_inside).into_iter().for_each(|it| hit(registrations, it));
        }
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
        if after > last && !(mutant!(EtcdRingGap) && last > 0) {
            inner.after = after;
            inner.subscribers.values_mut().for_each(|it| it.hit(last + 1));
        }
        changes.retain(|change| revision_of(change) > last);
        inner.wake_for(&changes);
        inner.bytes += changes.iter().map(change_bytes).sum::<usize>();
        inner.ring.extend(changes.into_iter().map(Arc::new));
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
        let (id, since) = (inner.last_subscriber, inner.last);
        inner.subscribers.insert(id, Subscriber { hit: None, wake: wake.clone() });
        let must_follow = !std::mem::replace(&mut inner.is_followed, true);
        (Subscription { hub: self.clone(), id, since, wake }, must_follow)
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
    /// No change after `quiet_after`, up to and including `quiet_until`, concerns an interval that was registered before
    /// the previous poll.
    pub(crate) quiet_after: i64,
    pub(crate) quiet_until: i64,
    /// The ring has the revisions after `after`, up to and including `last`.
    pub(crate) after: i64,
    pub(crate) last: i64,
}

/// The interest of one stream. It is woken only for changes in its intervals, which it must remove before it ends.
pub(crate) struct Subscription {
    hub: Arc<Hub>,
    id: u64,
    since: i64,
    wake: Arc<Notify>,
}

fn count<K: Ord + Clone>(table: &mut BTreeMap<K, Registrations>, key: K, id: u64, by: isize) {
    let registrations = table.entry(key.clone()).or_default();
    let count = registrations.remove(&id).unwrap_or(0).saturating_add_signed(by);
    if count > 0 {
        registrations.insert(id, count);
    } else if registrations.is_empty() {
        table.remove(&key);
    }
}

impl Subscription {
    pub(crate) fn add(&self, keys: &KeyRange) {
        self.count(keys, 1);
    }

    pub(crate) fn remove(&self, keys: &KeyRange) {
        self.count(keys, -1);
    }

    fn count(&self, KeyRange { start, end }: &KeyRange, by: isize) {
        let mut inner = self.hub.inner.lock();
        match end.strip_suffix(&[0]) == Some(start) {
            true => count(&mut inner.single_keys, start.clone(), self.id, by),
            false => count(&mut inner.intervals, (start.clone(), end.clone()), self.id, by),
        }
    }

    pub(crate) fn poll(&mut self) -> Polled {
        let mut inner = self.hub.inner.lock();
        let hit = inner.subscribers.get_mut(&self.id).and_then(|it| it.hit.take());
        let (after, last) = (inner.after, inner.last);
        let quiet_after = std::mem::replace(&mut self.since, last);
        Polled { quiet_after, quiet_until: hit.map_or(last, |hit| hit - 1), after, last }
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
    fn a_subscriber_skips_only_revisions_that_do_not_concern_it() {
        let hub = Arc::new(Hub::default());
        hub.append(1, 1, Vec::new());
        let (mut subscription, _) = hub.subscribe();
        let mut quiet = |append: &dyn Fn(), keys: Option<KeyRange>| {
            keys.iter().for_each(|keys| subscription.add(keys));
            append();
            let polled = subscription.poll();
            (polled.quiet_after, polled.quiet_until)
        };
        let two = |after, keys: [&'static str; 2]| {
            hub.append(
                after,
                after + 2,
                vec![change(after + 1, keys[0], 0), change(after + 2, keys[1], 0)],
            );
        };
        assert_eq!(quiet(&|| two(1, ["aa", "a"]), Some(KeyRange::new("a", "a\0"))), (1, 2));
        assert_eq!(quiet(&|| two(3, ["b", "d"]), Some(KeyRange::new("c", "d"))), (3, 5));
        assert_eq!(quiet(&|| two(5, ["c", "a"]), None), (5, 5));
        assert_eq!(quiet(&|| two(8, ["x", "x"]), None), (7, 7));
    }
}
