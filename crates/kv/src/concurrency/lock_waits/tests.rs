//! The order in which lock waiters are woken.

use cribwork_mvcc::LockKind;

use super::*;

const RANGE: RangeId = RangeId(1);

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

fn enter(waits: &Arc<LockWaits>, key: &'static str, start_ts: u64) -> Waiter {
    waits.enter(RANGE, lock(key, start_ts)).unwrap()
}

fn has_turn(waiter: &mut Waiter) -> Option<Turn> {
    waiter.turn.try_recv().ok()
}

#[test]
fn turns_go_from_the_oldest_to_the_youngest_one_at_a_time() {
    let waits = Arc::new(LockWaits::default());
    let mut waiters: Vec<Waiter> = [30, 10, 20].map(|ts| enter(&waits, "a", ts)).into();
    let mut other = enter(&waits, "b", 5);
    let release = waits.released(RANGE, &removal(b"a"));
    assert!(waiters.iter_mut().all(|waiter| has_turn(waiter).is_none()), "not before the release");
    drop(release);
    for next in [1, 2, 0] {
        let with_turn = |at: &usize| *at == next;
        let mut turns: Vec<_> = waiters.iter_mut().map(has_turn).collect();
        assert!((0..3).all(|at| turns[at].is_some() == with_turn(&at)), "{next}");
        drop(turns.swap_remove(next));
    }
    assert!(has_turn(&mut other).is_none());
}

#[test]
fn whoever_leaves_holds_nobody_up() {
    let waits = Arc::new(LockWaits::default());
    let [first, second, third] = [1, 2, 3].map(|ts| enter(&waits, "a", ts));
    let mut last = enter(&waits, "a", 4);
    // One leaves while it waits, one when it is ready, and one with the wake-up.
    drop(second);
    let release = waits.released(RANGE, &removal(b"a"));
    drop(first);
    drop(release);
    drop(third);
    assert!(has_turn(&mut last).is_some());
    drop(last);
    assert!(waits.lines.lock().is_empty());
    assert_eq!(waits.count.load(Ordering::SeqCst), 0);
}

/// A request finds "b" and "a" free. Returns the older transaction that it yields "a" to, and its waiter.
fn give_way(waits: &Arc<LockWaits>, start_ts: u64) -> Option<(u64, Waiter)> {
    let locks = [lock("b", start_ts), lock("a", start_ts)].into_iter();
    let (older, waiter) = waits.give_way(RANGE, locks)?;
    assert_eq!(older, lock("a", older.lock_version.get()));
    Some((older.lock_version.get(), waiter.unwrap()))
}

#[test]
fn who_finds_a_key_free_leaves_it_to_older_ones_that_have_yet_to_look() {
    let waits = Arc::new(LockWaits::default());
    assert!(give_way(&waits, 20).is_none(), "there are no waiters");
    let mut oldest = enter(&waits, "a", 10);
    let release = waits.released(RANGE, &removal(b"a"));
    assert!(give_way(&waits, 5).is_none(), "it is older");
    let (older, mut newcomer) = give_way(&waits, 20).unwrap();
    assert_eq!(older, 10);
    drop(release);
    let turn = has_turn(&mut oldest).unwrap();
    // The oldest has left the queue, but holds the wake-up and has yet to retry.
    drop(oldest);
    let (older, mut last) = give_way(&waits, 30).unwrap();
    assert_eq!(older, 10);
    assert!(has_turn(&mut newcomer).is_none() && has_turn(&mut last).is_none());
    drop(turn);
    assert!(has_turn(&mut newcomer).is_some());
    assert!(has_turn(&mut last).is_some());
    drop((newcomer, last));
    assert!(waits.lines.lock().is_empty());
    assert_eq!(waits.count.load(Ordering::SeqCst), 0);
}

#[test]
fn a_lock_that_goes_before_all_have_looked_is_the_oldest_ones() {
    let waits = Arc::new(LockWaits::default());
    let (mut first, mut second) = (enter(&waits, "a", 1), enter(&waits, "a", 2));
    drop(waits.released(RANGE, &removal(b"a")));
    drop(has_turn(&mut first).unwrap());
    let turn = has_turn(&mut second).unwrap();
    // The first request finds another lock, which is removed before the second has retried.
    let mut again = enter(&waits, "a", 1);
    drop(waits.released(RANGE, &removal(b"a")));
    assert!(has_turn(&mut again).is_none(), "one at a time");
    let (_, mut second) = give_way(&waits, 2).unwrap();
    drop(turn);
    drop(has_turn(&mut again).unwrap());
    assert!(has_turn(&mut second).is_some());
}

#[test]
fn a_range_that_changes_lets_all_look_again() {
    let waits = Arc::new(LockWaits::default());
    let (mut one, mut two) = (enter(&waits, "a", 1), enter(&waits, "b", 2));
    waits.leader_changed(RangeId(2), None, 1, false);
    assert!(has_turn(&mut one).is_none() && has_turn(&mut two).is_none());
    waits.leader_changed(RANGE, None, 1, false);
    assert!(has_turn(&mut one).is_some() && has_turn(&mut two).is_some());
    let mut again = enter(&waits, "a", 1);
    let mut all = WriteBatch::new();
    all.delete_range(Cf::Lock, cribwork_types::KeyRange::all());
    drop(waits.released(RANGE, &all));
    assert!(has_turn(&mut again).is_some());
}

#[test]
fn waiting_is_bounded() {
    let waits = Arc::new(LockWaits::default());
    let waiters: Vec<_> = (0..WAITERS_MAX as u64).map(|ts| enter(&waits, "a", ts)).collect();
    assert!(waits.enter(RANGE, lock("b", 1)).is_none());
    let release = waits.released(RANGE, &removal(b"a"));
    let (older, place) = waits.give_way(RANGE, std::iter::once(lock("a", 9))).unwrap();
    assert_eq!((older.lock_version, place.is_none()), (Timestamp(0), true));
    drop((release, waiters));
    assert!(waits.enter(RANGE, lock("b", 1)).is_some());
}
