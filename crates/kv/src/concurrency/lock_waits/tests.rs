//! The order in which lock waiters are woken.

use cribwork_mvcc::LockKind;
use cribwork_testkit::threads::{block_on, explore, join};

use super::*;

const RANGE: RangeId = RangeId(1);
const HOLDER: Timestamp = Timestamp(1 << 20);

fn removal(key: &[u8]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.delete(Cf::Lock, key::encode(key));
    batch
}

/// The lock that the transaction `start_ts` wants on `key`.
fn lock(key: &'static str, start_ts: u64) -> LockInfo {
    LockInfo {
        primary: Bytes::from(key),
        lock_version: Timestamp(start_ts),
        key: Bytes::from(key),
        ttl_ms: 3000,
        kind: LockKind::Pessimistic,
        txn_size: 0,
        for_update_ts: Timestamp(start_ts),
        use_async_commit: false,
        min_commit_ts: Timestamp::ZERO,
        secondaries: Vec::new(),
    }
}

fn enqueue(waits: &Arc<LockWaits>, key: &'static str, start_ts: u64) -> Waiter {
    waits.enqueue(RANGE, lock(key, start_ts), HOLDER).unwrap()
}

fn take_wake_up(waiter: &mut Waiter) -> Option<WakeUp> {
    waiter.wake_up.try_recv().ok()
}

#[test]
fn waiters_are_woken_oldest_first_one_at_a_time() {
    let waits = Arc::new(LockWaits::default());
    let mut waiters: Vec<Waiter> = [30, 10, 20].map(|ts| enqueue(&waits, "a", ts)).into();
    let mut other = enqueue(&waits, "b", 5);
    let release = waits.released(RANGE, &removal(b"a"));
    assert!(
        waiters.iter_mut().all(|waiter| take_wake_up(waiter).is_none()),
        "not before the release"
    );
    drop(release);
    for next in [1, 2, 0] {
        let is_woken = |at: &usize| *at == next;
        let mut wake_ups: Vec<_> = waiters.iter_mut().map(take_wake_up).collect();
        assert!((0..3).all(|at| wake_ups[at].is_some() == is_woken(&at)), "{next}");
        drop(wake_ups.swap_remove(next));
    }
    assert!(take_wake_up(&mut other).is_none());
}

#[test]
fn requests_that_take_no_lock_share_a_turn() {
    let waits = Arc::new(LockWaits::default());
    let [mut first, mut locker, mut last] = [1, 2, 3].map(|ts| enqueue(&waits, "a", ts));
    first.share_turn();
    last.share_turn();
    drop(waits.released(RANGE, &removal(b"a")));
    for wake_up in [&mut first, &mut last].map(|it| take_wake_up(it).unwrap()) {
        assert!(take_wake_up(&mut locker).is_none());
        drop(wake_up);
    }
    assert!(take_wake_up(&mut locker).is_some());
    drop((first, locker, last));
    assert_eq!(waits.count.load(Ordering::SeqCst), 0);
}

#[test]
fn a_dropped_waiter_does_not_block_the_others() {
    let waits = Arc::new(LockWaits::default());
    let [first, second, third] = [1, 2, 3].map(|ts| enqueue(&waits, "a", ts));
    let mut last = enqueue(&waits, "a", 4);
    // One leaves while it waits, one when it is ready, and one with the wake-up.
    drop(second);
    let release = waits.released(RANGE, &removal(b"a"));
    drop(first);
    drop(release);
    drop(third);
    assert!(take_wake_up(&mut last).is_some());
    drop(last);
    assert!(waits.queues.lock().is_empty());
    assert_eq!(waits.count.load(Ordering::SeqCst), 0);
}

/// A request finds "b" and "a" free. Returns the older transaction that it yields "a" to, and its waiter.
fn yield_to_older(waits: &Arc<LockWaits>, start_ts: u64) -> Option<(u64, Waiter)> {
    let locks = [lock("b", start_ts), lock("a", start_ts)].into_iter();
    let (older, waiter) = waits.yield_to_older(RANGE, locks)?;
    assert_eq!(older, lock("a", older.lock_version.get()));
    Some((older.lock_version.get(), waiter.unwrap()))
}

#[test]
fn a_new_request_yields_a_free_key_to_older_waiters() {
    let waits = Arc::new(LockWaits::default());
    assert!(yield_to_older(&waits, 20).is_none(), "there are no waiters");
    let mut oldest = enqueue(&waits, "a", 10);
    let release = waits.released(RANGE, &removal(b"a"));
    assert!(yield_to_older(&waits, 5).is_none(), "it is older");
    let (older, mut newcomer) = yield_to_older(&waits, 20).unwrap();
    assert_eq!(older, 10);
    drop(release);
    let wake_up = take_wake_up(&mut oldest).unwrap();
    // The oldest has left the queue, but holds the wake-up and has yet to retry.
    drop(oldest);
    let (older, mut last) = yield_to_older(&waits, 30).unwrap();
    assert_eq!(older, 10);
    assert!(take_wake_up(&mut newcomer).is_none() && take_wake_up(&mut last).is_none());
    drop(wake_up);
    assert!(take_wake_up(&mut newcomer).is_some());
    assert!(take_wake_up(&mut last).is_some());
    drop((newcomer, last));
    assert!(waits.queues.lock().is_empty());
    assert_eq!(waits.count.load(Ordering::SeqCst), 0);
}

#[test]
fn a_second_release_still_wakes_the_oldest_first() {
    let waits = Arc::new(LockWaits::default());
    let (mut first, mut second) = (enqueue(&waits, "a", 1), enqueue(&waits, "a", 2));
    drop(waits.released(RANGE, &removal(b"a")));
    drop(take_wake_up(&mut first).unwrap());
    let wake_up = take_wake_up(&mut second).unwrap();
    // The first request finds another lock, which is removed before the second has retried.
    let mut again = enqueue(&waits, "a", 1);
    drop(waits.released(RANGE, &removal(b"a")));
    assert!(take_wake_up(&mut again).is_none(), "one at a time");
    let (_, mut second) = yield_to_older(&waits, 2).unwrap();
    drop(wake_up);
    drop(take_wake_up(&mut again).unwrap());
    assert!(take_wake_up(&mut second).is_some());
}

#[test]
fn a_retry_that_finds_a_new_holder_spares_the_others_theirs() {
    let waits = Arc::new(LockWaits::default());
    let [mut first, mut repeat, mut last] = [1, 2, 3].map(|ts| enqueue(&waits, "a", ts));
    assert_eq!(*last.holder().borrow(), Some(HOLDER));
    drop(waits.released(RANGE, &removal(b"a")));
    assert_eq!(*last.holder().borrow(), None);
    // Another request of transaction 2 has taken the lock.
    let wake_up = take_wake_up(&mut first).unwrap();
    let mut first = waits.enqueue(RANGE, lock("a", 1), Timestamp(2)).unwrap();
    drop(wake_up);
    assert!(take_wake_up(&mut repeat).is_some(), "a transaction does not wait for itself");
    assert!(take_wake_up(&mut first).is_none() && take_wake_up(&mut last).is_none());
    assert_eq!(*last.holder().borrow(), Some(Timestamp(2)));
    drop(waits.released(RANGE, &removal(b"a")));
    assert!(take_wake_up(&mut first).is_some() && take_wake_up(&mut last).is_some());
}

#[test]
fn a_range_change_wakes_all_waiters() {
    let waits = Arc::new(LockWaits::default());
    let (mut one, mut two) = (enqueue(&waits, "a", 1), enqueue(&waits, "b", 2));
    waits.leader_changed(RangeId(2), None, 1, false);
    assert!(take_wake_up(&mut one).is_none() && take_wake_up(&mut two).is_none());
    waits.leader_changed(RANGE, None, 1, false);
    assert!(take_wake_up(&mut one).is_some() && take_wake_up(&mut two).is_some());
    let mut again = enqueue(&waits, "a", 1);
    let mut all = WriteBatch::new();
    all.delete_range(Cf::Lock, cribwork_types::KeyRange::all());
    drop(waits.released(RANGE, &all));
    assert!(take_wake_up(&mut again).is_some());
}

#[test]
fn waiting_is_bounded() {
    let waits = Arc::new(LockWaits::default());
    let waiters: Vec<_> = (0..WAITERS_MAX as u64).map(|ts| enqueue(&waits, "a", ts)).collect();
    assert!(waits.enqueue(RANGE, lock("b", 1), HOLDER).is_none());
    let release = waits.released(RANGE, &removal(b"a"));
    let (older, position) = waits.yield_to_older(RANGE, std::iter::once(lock("a", 9))).unwrap();
    assert_eq!((older.lock_version, position.is_none()), (Timestamp(0), true));
    drop((release, waiters));
    assert!(waits.enqueue(RANGE, lock("b", 1), HOLDER).is_some());
}

#[test]
fn blocked_requests_are_listed_longest_first_until_their_wait_ends() {
    let waits = Arc::new(LockWaits::default());
    let (late, early) = (enqueue(&waits, "a", 10), enqueue(&waits, "b", 20));
    late.note_start(Duration::from_secs(9));
    early.note_start(Duration::from_secs(8));
    let listed = || -> Vec<_> {
        waits.blocked().iter().map(|it| (it.waiter.get(), it.holder.get())).collect()
    };
    assert_eq!(listed(), [(20, HOLDER.get()), (10, HOLDER.get())]);
    drop(waits.released(RANGE, &removal(b"b")));
    assert_eq!(listed(), [(10, HOLDER.get())]);
    drop(late);
    assert!(listed().is_empty());
}

#[test]
fn no_waiter_is_forgotten_while_other_threads_wake_up_and_leave() {
    explore(|| {
        let waits = Arc::new(LockWaits::default());
        let [leaving, woken] = [1, 2].map(|ts| enqueue(&waits, "a", ts));
        let mut last = enqueue(&waits, "b", 3);
        let release = |key: &[u8]| drop(waits.released(RANGE, &removal(key)));
        let retry_and_commit = || {
            drop(block_on(woken.wake_up()));
            release(b"b");
        };
        join(retry_and_commit, || join(|| release(b"a"), || drop(leaving)));
        assert!(take_wake_up(&mut last).is_some(), "a request waits for a lock that is gone");
        drop(last);
        assert_eq!(waits.count.load(Ordering::SeqCst), 0);
        assert!(waits.queues.lock().is_empty());
    });
}
