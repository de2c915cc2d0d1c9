//! The transactions that wait for a change in this store, by client and by key.
//!
//! A waiter has no task and no request in flight. The apply task moves it to its client's list of wake-ups, which one
//! poll fetches for all of them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_mvcc::{Lock, WriteKind, WriteRef};
use cribwork_proto::kvrpcpb::wake_up::Cause;
use cribwork_proto::kvrpcpb::{Poll, WakeUp};
use cribwork_rpc::admission::SenderName;
use cribwork_types::limits::WAIT_MAX;
use cribwork_types::{Cf, KeyRange, Mutation, RangeId, Runtime, WriteBatch, key, mutant};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Most memory for all waiters of a store.
const BYTES_MAX: usize = 128 << 20;
/// Most memory for those that one user registers itself. A node limits those that it registers for a user.
const USER_BYTES_MAX: usize = BYTES_MAX / 4;
/// What a span counts with, besides its bounds.
const SPAN_BYTES: usize = 512;
/// A subscription ends if its client sends no poll and registers no waiter for this long.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// A waiter is dropped after this. Its client may have missed the response to its registration.
const LIFE_MAX: Duration = WAIT_MAX.saturating_add(Duration::from_secs(30));
/// How often both limits are checked.
const SWEEP_PERIOD: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WaiterId {
    pub(crate) subscriber: u64,
    pub(crate) number: u64,
}

/// The leadership under which a waiter was registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Led {
    pub(crate) range: RangeId,
    pub(crate) term: u64,
    pub(crate) version: u64,
}

pub(crate) struct NewWaiter {
    /// Encoded keys.
    pub(crate) spans: Vec<KeyRange>,
    pub(crate) futile_runs: u32,
    pub(crate) led: Led,
    /// `None` for a node, and without logins.
    pub(crate) user: Option<SenderName>,
}

impl NewWaiter {
    fn bytes(&self) -> usize {
        self.spans.iter().map(|span| SPAN_BYTES + span.start.len() + span.end.len()).sum()
    }
}

struct Waiter {
    wanted: NewWaiter,
    since: Duration,
    /// Its client has been told of a lock.
    knows_lock: bool,
}

/// The waiters of one client.
struct Subscription {
    token: u64,
    /// Their numbers.
    by_leadership: BTreeMap<Led, BTreeSet<u64>>,
    /// At most two for each waiter.
    wake_ups: Vec<WakeUp>,
    arrived: Arc<Notify>,
    heard_at: Duration,
}

/// The spans that have one prefix, each with its waiter and its index there.
type Bucket = BTreeMap<(WaiterId, usize), KeyRange>;

#[derive(Default)]
struct State {
    subscriptions: BTreeMap<u64, Subscription>,
    waiters: BTreeMap<WaiterId, Waiter>,
    /// Each span under the prefix that its keys share, by the length of that. A key costs one lookup for each length.
    spans: BTreeMap<usize, HashMap<Bytes, Bucket>>,
    bytes: usize,
    bytes_by_user: BTreeMap<SenderName, usize>,
    swept_at: Duration,
}

#[derive(Default)]
pub(crate) struct Waiters {
    state: Mutex<State>,
    /// False while there is no waiter, so that the apply task can skip the lock.
    has_any: AtomicBool,
}

/// Removes its waiter again, unless it is kept.
pub(crate) struct Registration<'w> {
    waiters: &'w Waiters,
    id: Option<WaiterId>,
    token: u64,
}

impl Registration<'_> {
    /// Returns the token of the subscription.
    pub(crate) fn keep(mut self) -> u64 {
        self.id = None;
        self.token
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.waiters.change(|state| state.remove(id));
        }
    }
}

fn shared_prefix(span: &KeyRange) -> Bytes {
    let shared = span.start.iter().zip(&span.end).take_while(|(one, other)| one == other);
    span.start.slice(..shared.count())
}

/// The encoded key that an applied row changes or locks for a change.
fn touched(mutation: &Mutation) -> Option<(&[u8], &Bytes, Cause)> {
    match mutation {
        Mutation::Put { cf: Cf::Write, key, value } => {
            Some((key::split_versioned(key).ok()?.0, value, Cause::Changed))
        }
        Mutation::Put { cf: Cf::Lock, key, value } => Some((key, value, Cause::Locked)),
        _ => None,
    }
}

/// False for a lock or record that leaves the value alone.
fn changes_value(row: &Bytes, cause: Cause) -> bool {
    match cause {
        Cause::Locked => Lock::decode(row.clone()).is_ok_and(|lock| lock.resolved_ts().is_some()),
        _ => WriteRef::decode(row)
            .is_ok_and(|record| matches!(record.kind, WriteKind::Put | WriteKind::Delete)),
    }
}

impl State {
    /// Counts the memory of a waiter. `None` if there is no room for it.
    fn charge(&mut self, wanted: &NewWaiter) -> Option<()> {
        let bytes = Some(self.bytes + wanted.bytes()).filter(|sum| *sum <= BYTES_MAX)?;
        if let Some(user) = &wanted.user {
            let own = self.bytes_by_user.get(user).unwrap_or(&0) + wanted.bytes();
            self.bytes_by_user.insert(user.clone(), Some(own).filter(|it| *it <= USER_BYTES_MAX)?);
        }
        self.bytes = bytes;
        Some(())
    }

    fn refund(&mut self, wanted: &NewWaiter) {
        self.bytes -= wanted.bytes();
        if let Some((user, own)) =
            wanted.user.as_ref().and_then(|it| self.bytes_by_user.remove_entry(it))
            && own > wanted.bytes()
        {
            self.bytes_by_user.insert(user, own - wanted.bytes());
        }
    }

    fn remove(&mut self, id: WaiterId) {
        let Some(Waiter { wanted, .. }) = self.waiters.remove(&id) else { return };
        self.refund(&wanted);
        for (index, span) in wanted.spans.iter().enumerate() {
            let prefix = shared_prefix(span);
            let Some(buckets) = self.spans.get_mut(&prefix.len()) else { continue };
            let Some(bucket) = buckets.get_mut(&prefix) else { continue };
            bucket.remove(&(id, index));
            if bucket.is_empty() {
                buckets.remove(&prefix);
            }
            if buckets.is_empty() {
                self.spans.remove(&prefix.len());
            }
        }
        let Some(subscription) = self.subscriptions.get_mut(&id.subscriber) else { return };
        let numbers = subscription.by_leadership.entry(wanted.led).or_default();
        numbers.remove(&id.number);
        if numbers.is_empty() {
            subscription.by_leadership.remove(&wanted.led);
        }
    }

    fn waiting_for(&self, encoded: &[u8]) -> impl Iterator<Item = WaiterId> {
        let lengths = self.spans.range(..=encoded.len());
        let buckets = lengths.filter_map(|(length, buckets)| buckets.get(&encoded[..*length]));
        buckets.flatten().filter(|(_, span)| span.contains(encoded)).map(|((id, _), _)| *id)
    }

    /// Wakes waiters that one row concerns. All but the one with the fewest futile runs are outranked.
    fn wake_all(&mut self, ids: &[WaiterId], cause: Cause) {
        let rank =
            |id: &&WaiterId| self.waiters.get(id).map(|it| (it.wanted.futile_runs, it.since));
        let first = ids.iter().min_by_key(rank).copied();
        for id in ids {
            self.wake(*id, cause, Some(*id) != first);
        }
    }

    fn wake(&mut self, id: WaiterId, cause: Cause, is_outranked: bool) {
        let Some(waiter) = self.waiters.get_mut(&id) else { return };
        if cause != Cause::Locked {
            self.remove(id);
        } else if std::mem::replace(&mut waiter.knows_lock, true) {
            return;
        }
        if let Some(subscription) = self.subscriptions.get_mut(&id.subscriber) {
            let wake_up = WakeUp { waiter_id: id.number, cause: cause.into(), is_outranked };
            subscription.wake_ups.push(wake_up);
            subscription.arrived.notify_one();
        }
    }

    fn sweep(&mut self, now: Duration) {
        if now < self.swept_at + SWEEP_PERIOD {
            return;
        }
        self.swept_at = now;
        self.subscriptions.retain(|_, it| now < it.heard_at + SILENCE_MAX);
        let is_over = |(id, waiter): &(&WaiterId, &Waiter)| {
            now >= waiter.since + LIFE_MAX || !self.subscriptions.contains_key(&id.subscriber)
        };
        let over: Vec<WaiterId> = self.waiters.iter().filter(is_over).map(|(id, _)| *id).collect();
        over.into_iter().for_each(|id| self.wake(id, Cause::Lost, false));
    }
}

impl Waiters {
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let outcome = change(&mut state);
        self.has_any.store(!state.waiters.is_empty(), Ordering::SeqCst);
        outcome
    }

    /// Registers a waiter. `None` if the store has too many.
    pub(crate) fn register(
        &self,
        id: WaiterId,
        wanted: NewWaiter,
        runtime: &dyn Runtime,
    ) -> Option<Registration<'_>> {
        let now = runtime.now();
        let token = self.change(|state| {
            state.remove(id);
            state.charge(&wanted)?;
            let subscription =
                state.subscriptions.entry(id.subscriber).or_insert_with(|| Subscription {
                    token: runtime.random_u64().max(1),
                    by_leadership: BTreeMap::new(),
                    wake_ups: Vec::new(),
                    arrived: Arc::default(),
                    heard_at: now,
                });
            subscription.heard_at = now;
            subscription.by_leadership.entry(wanted.led).or_default().insert(id.number);
            for (index, span) in wanted.spans.iter().enumerate() {
                let prefix = shared_prefix(span);
                let bucket =
                    state.spans.entry(prefix.len()).or_default().entry(prefix).or_default();
                bucket.insert((id, index), span.clone());
            }
            state.waiters.insert(id, Waiter { wanted, since: now, knows_lock: false });
            Some(subscription.token)
        })?;
        Some(Registration { waiters: self, id: Some(id), token })
    }

    /// Wakes the waiters of the keys that `batch` has changed or locked.
    pub(crate) fn applied(&self, batch: &WriteBatch) {
        if !self.has_any.load(Ordering::SeqCst) {
            return;
        }
        self.change(|state| {
            for (encoded, row, cause) in batch.mutations.iter().filter_map(touched) {
                let ids: Vec<WaiterId> = state.waiting_for(encoded).collect();
                if !ids.is_empty() && changes_value(row, cause) && !mutant!("waiter-not-woken") {
                    state.wake_all(&ids, cause);
                }
            }
        });
    }

    /// Removes the waiters that have ended, and wakes those whose range this store no longer leads. Returns what tells
    /// of wake-ups, or `None` if the subscription is gone.
    pub(crate) fn begin_poll(
        &self,
        poll: &Poll,
        now: Duration,
        still_leads: impl Fn(Led) -> bool,
    ) -> Option<Arc<Notify>> {
        let id = |number| WaiterId { subscriber: poll.subscriber, number };
        let (arrived, leaderships) = self.change(|state| {
            let subscription = state.subscriptions.get_mut(&poll.subscriber);
            let subscription = subscription.filter(|it| it.token == poll.token)?;
            subscription.heard_at = now;
            let leaderships: Vec<Led> = subscription.by_leadership.keys().copied().collect();
            let arrived = subscription.arrived.clone();
            poll.ended.iter().for_each(|number| state.remove(id(*number)));
            Some((arrived, leaderships))
        })?;
        // The apply task must not wait for these checks.
        for led in leaderships.into_iter().filter(|led| !still_leads(*led)) {
            self.change(|state| {
                let subscription = state.subscriptions.get(&poll.subscriber);
                let numbers = subscription.and_then(|it| it.by_leadership.get(&led)).cloned();
                for number in numbers.unwrap_or_default() {
                    state.wake(id(number), Cause::Lost, false);
                }
            });
        }
        Some(arrived)
    }

    pub(crate) fn take_wake_ups(&self, subscriber: u64) -> Vec<WakeUp> {
        let mut state = self.state.lock();
        let subscription = state.subscriptions.get_mut(&subscriber);
        subscription.map(|it| std::mem::take(&mut it.wake_ups)).unwrap_or_default()
    }

    /// Drops what clients have left behind. Call it periodically.
    pub(crate) fn sweep(&self, now: Duration) {
        self.change(|state| state.sweep(now));
    }
}

#[cfg(test)]
mod tests {
    use cribwork_mvcc::{KeySpan, WriteRecord};
    use cribwork_testkit::TestRuntime;
    use cribwork_types::Timestamp;

    use super::*;

    const LED: Led = Led { range: RangeId(1), term: 1, version: 1 };

    fn register(waiters: &Waiters, number: u64, keys: KeyRange, futile_runs: u32) -> u64 {
        let spans = vec![KeySpan::of(&keys).encoded().clone()];
        let id = WaiterId { subscriber: 7, number };
        let new = NewWaiter { spans, futile_runs, led: LED, user: None };
        waiters.register(id, new, &*TestRuntime::new()).unwrap().keep()
    }

    /// Applies a record, and returns the woken waiters and whether they are outranked.
    fn commit(waiters: &Waiters, name: &str, kind: WriteKind) -> Vec<(u64, bool)> {
        let record = WriteRecord { kind, ..WriteRecord::rollback(Timestamp(1)) };
        let mut batch = WriteBatch::new();
        batch.put(Cf::Write, key::encode_versioned(name.as_bytes(), Timestamp(2)), record.encode());
        waiters.applied(&batch);
        let mut woken: Vec<_> =
            waiters.take_wake_ups(7).iter().map(|it| (it.waiter_id, it.is_outranked)).collect();
        woken.sort_unstable();
        woken
    }

    #[tokio::test]
    async fn a_change_wakes_exactly_the_waiters_of_its_key_once() {
        let waiters = Waiters::default();
        register(&waiters, 1, KeyRange::single("orders/7"), 3);
        register(&waiters, 2, KeyRange::new("orders/", "orders0"), 1);
        register(&waiters, 3, KeyRange::new("p", ""), 0);
        assert_eq!(commit(&waiters, "orders", WriteKind::Put), []);
        assert_eq!(commit(&waiters, "orders/7", WriteKind::Lock), []);
        let woken = commit(&waiters, "orders/7", WriteKind::Delete);
        assert_eq!(woken, [(1, true), (2, false)], "a change did not wake its waiters");
        assert_eq!(commit(&waiters, "orders/7", WriteKind::Put), []);
        assert_eq!(commit(&waiters, "zebra", WriteKind::Put), [(3, false)]);
        let state = waiters.state.lock();
        assert!(state.spans.is_empty() && state.bytes == 0);
    }

    #[tokio::test]
    async fn one_user_leaves_room_for_the_waiters_of_others() {
        let (waiters, runtime) = (Waiters::default(), TestRuntime::new());
        let register = |number, user: &str| {
            let spans = vec![KeyRange::all(); USER_BYTES_MAX / SPAN_BYTES];
            let user = Some(SenderName::User(user.to_owned()));
            let new = NewWaiter { spans, futile_runs: 0, led: LED, user };
            waiters.register(WaiterId { subscriber: 7, number }, new, &*runtime)
        };
        let first = register(1, "greedy").unwrap();
        assert!(register(2, "greedy").is_none(), "one user takes all memory for waiters");
        assert!(register(3, "other").is_some());
        drop(first);
        assert!(waiters.state.lock().bytes_by_user.is_empty());
    }

    #[tokio::test]
    async fn a_poll_reports_a_lost_leadership_and_a_silent_client_loses_its_waiters() {
        let waiters = Waiters::default();
        let token = register(&waiters, 1, KeyRange::single("a"), 0);
        register(&waiters, 2, KeyRange::single("b"), 0);
        let poll = Poll { subscriber: 7, token, ended: vec![2] };
        assert!(waiters.begin_poll(&poll, Duration::ZERO, |_| false).is_some());
        let lost = WakeUp { waiter_id: 1, cause: Cause::Lost.into(), is_outranked: false };
        assert_eq!(waiters.take_wake_ups(7), [lost]);
        register(&waiters, 3, KeyRange::single("c"), 0);
        waiters.sweep(Duration::MAX / 2);
        assert!(waiters.begin_poll(&poll, Duration::ZERO, |_| true).is_none());
        assert_eq!(waiters.state.lock().bytes, 0);
    }
}
