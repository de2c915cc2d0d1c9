//! `max_ts` and in-memory locks, which keep async commit and 1PC from changing a snapshot that was already read.
//!
//! With async commit or 1PC, this store computes the commit timestamp. It must be above every timestamp at which the
//! keys were read before, and a later read must not miss the commit.
//!
//! ```text
//!  reader:    raise max_ts --> in-memory lock on my keys at or below my timestamp? --> engine snapshot
//!                               '--> wait until the prewrite is applied, check again
//!  prewrite:  take in-memory locks --> commit_ts = max_ts + 1 --> propose --> applied: release the locks
//! ```
//!
//! Whichever of the two first steps happens first, the other side observes it.
//!
//! `DeleteRange` takes its timestamp in the same way, with an in-memory lock on its span. Change feeds rely on that.
//!
//! Earlier leaders of a range, and of any range merged into it, served reads that this store has not seen. Their
//! timestamps were allocated before this leadership began. So the first such prewrite in each term and epoch version
//! *syncs* `max_ts`: it fetches a new timestamp, which is above all of them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cribwork_multiraft::WriteToken;
use cribwork_mvcc::KeySpan;
use cribwork_types::mutant;
use cribwork_types::{RangeId, Runtime, RuntimeExt, Timestamp, key};
use dashmap::DashMap;
use parking_lot::MutexGuard;
use tokio::sync::oneshot;

use crate::sync::{AtomicU64, AtomicUsize, Mutex};

/// How long a reader waits for a commit in flight. A commit that takes longer has lost its quorum.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A Raft term and a range's epoch version: one leadership over fixed bounds.
pub(crate) type TermVersion = (u64, u64);

/// The term and version for which `token` is valid.
pub(crate) fn term_version(token: WriteToken) -> TermVersion {
    (token.term(), token.epoch().version)
}

/// The highest read timestamp of a store, and the in-memory locks of its commits in flight.
#[derive(Default)]
pub(crate) struct MaxTs {
    newest: AtomicU64,
    /// For each range, the last term and version in which `newest` was synced.
    synced: DashMap<RangeId, TermVersion>,
    /// Number of live [`MemoryLock`] values.
    count: AtomicUsize,
    locks: Mutex<Locks>,
}

#[derive(Default)]
struct Locks {
    /// By encoded key.
    keys: BTreeMap<Vec<u8>, LockedKey>,
    /// The spans that are being destroyed; at most one for each range.
    spans: BTreeMap<RangeId, (KeySpan, LockedKey)>,
}

/// A key whose commit is in flight.
struct LockedKey {
    commit_ts: Timestamp,
    /// The start timestamp of the holder, if that checks its reads before it proposes.
    checker: Option<Timestamp>,
    /// Blocked reads. Dropping a sender wakes its read.
    readers: Vec<oneshot::Sender<()>>,
}

impl LockedKey {
    fn new(commit_ts: Timestamp) -> Self {
        Self { commit_ts, checker: None, readers: Vec::new() }
    }

    /// Completes when the lock is released or has changed.
    fn watch(&mut self) -> oneshot::Receiver<()> {
        let (reader, woken) = oneshot::channel();
        self.readers.push(reader);
        woken
    }
}

impl Locks {
    /// The first lock within `read_set` for which `blocks` holds.
    fn find(
        &mut self,
        read_set: ReadSet<'_>,
        blocks: impl Fn(&LockedKey) -> bool,
    ) -> Option<&mut LockedKey> {
        let blocking = match read_set {
            ReadSet::Keys(keys) => {
                let mut encoded = keys.iter().map(|plain| key::encode(plain));
                encoded.find(|key| self.keys.get(key).is_some_and(&blocks))
            }
            ReadSet::Spans(spans) => {
                spans.iter().find_map(|span| first_in(&self.keys, span, &blocks))
            }
        };
        match blocking {
            Some(key) => self.keys.get_mut(&key),
            None => {
                let mut spans = self.spans.values_mut();
                spans.find(|(span, it)| blocks(it) && read_set.overlaps(span)).map(|(_, it)| it)
            }
        }
    }
}

/// The in-memory lock on the keys of a commit in flight. Drop it when the proposal's outcome is known.
pub(crate) struct MemoryLock {
    max_ts: Arc<MaxTs>,
    keys: Vec<Vec<u8>>,
    /// The range, if this locks a span instead of keys.
    span_of: Option<RangeId>,
    /// The earliest timestamp at which the transaction may commit.
    pub(crate) commit_ts: Timestamp,
    /// The term and version in which `commit_ts` is valid; `None` if the range is not synced.
    pub(crate) term_version: Option<TermVersion>,
}

/// The keys that a snapshot read covers.
#[derive(Clone, Copy)]
pub(crate) enum ReadSet<'a> {
    /// Plain keys.
    Keys(&'a [Bytes]),
    /// Intervals of keys.
    Spans(&'a [KeySpan]),
}

impl ReadSet<'_> {
    fn overlaps(self, span: &KeySpan) -> bool {
        let span = span.encoded();
        match self {
            ReadSet::Keys(keys) => keys.iter().any(|plain| span.contains(&key::encode(plain))),
            ReadSet::Spans(spans) => spans.iter().any(|read| read.encoded().overlaps(span)),
        }
    }
}

impl MaxTs {
    /// Records a read at `ts`. Call this before the snapshot is taken. `Timestamp::MAX` does not raise `max_ts`.
    pub(crate) fn raise(&self, ts: Timestamp) {
        if ts != Timestamp::MAX {
            self.newest.fetch_max(ts.get(), Ordering::SeqCst);
        }
    }

    /// True if a read at `ts` would not raise it.
    pub(crate) fn covers(&self, ts: Timestamp) -> bool {
        ts == Timestamp::MAX || ts.get() <= self.newest.load(Ordering::SeqCst)
    }

    /// True if `max_ts` is above the reads of the range's earlier leaders.
    pub(crate) fn is_synced(&self, range: RangeId, term_version: TermVersion) -> bool {
        self.synced.get(&range).is_some_and(|synced| *synced == term_version)
    }

    /// Syncs the range with `fresh`, a timestamp that was allocated after `term_version` began.
    pub(crate) fn mark_synced(&self, range: RangeId, term_version: TermVersion, fresh: Timestamp) {
        self.raise(fresh);
        self.synced.insert(range, term_version);
    }

    /// Forgets the sync state of ranges for which `keep` is false. This is always safe: `newest` stays, and a range
    /// that is not synced computes no commit timestamp until it has fetched a new timestamp.
    pub(crate) fn retain(&self, keep: impl Fn(RangeId) -> bool) {
        self.synced.retain(|range, _| keep(*range));
    }

    /// Counts a new [`MemoryLock`] and locks the table, and only then reads `max_ts`. A reader that raises it later waits
    /// for the table.
    fn begin_lock(&self) -> (MutexGuard<'_, Locks>, Timestamp) {
        let newest = || Timestamp(self.newest.load(Ordering::SeqCst));
        let early = mutant!("max-ts-read-before-lock").then(newest);
        self.count.fetch_add(1, Ordering::SeqCst);
        (self.locks.lock(), early.unwrap_or_else(newest))
    }

    /// Takes in-memory locks on `keys` (plain, latched), with a commit timestamp above `max_ts` and not below
    /// `at_least`.
    pub(crate) fn lock_keys(
        self: &Arc<Self>,
        range: RangeId,
        keys: &[Bytes],
        at_least: Timestamp,
    ) -> MemoryLock {
        // Read before `newest`, so that `newest` includes the timestamp of that sync.
        let term_version = self.synced.get(&range).map(|term_version| *term_version);
        let keys: Vec<Vec<u8>> = keys.iter().map(|key| key::encode(key)).collect();
        let (mut locks, newest) = self.begin_lock();
        let newest = if mutant!("commit-below-readers") { Timestamp::ZERO } else { newest };
        let commit_ts = newest.next().max(at_least);
        for key in &keys {
            locks.keys.insert(key.clone(), LockedKey::new(commit_ts));
        }
        drop(locks);
        MemoryLock { max_ts: self.clone(), keys, span_of: None, commit_ts, term_version }
    }

    /// As [`Self::lock_keys`], for a span that is about to be destroyed. The caller holds the range's span lock.
    pub(crate) fn lock_span(
        self: &Arc<Self>,
        range: RangeId,
        span: KeySpan,
        at_least: Timestamp,
    ) -> MemoryLock {
        let term_version = self.synced.get(&range).map(|term_version| *term_version);
        let (mut locks, newest) = self.begin_lock();
        let commit_ts = newest.next().max(at_least);
        locks.spans.insert(range, (span, LockedKey::new(commit_ts)));
        drop(locks);
        let (max_ts, span_of) = (self.clone(), Some(range));
        MemoryLock { max_ts, keys: Vec::new(), span_of, commit_ts, term_version }
    }

    /// True if a read at `ts` would miss a commit in flight. A read at `Timestamp::MAX` is never blocked: for it, a
    /// commit happens when it is applied.
    pub(crate) fn is_blocked(&self, read_set: ReadSet<'_>, ts: Timestamp) -> bool {
        self.blocker(read_set, ts).is_some()
    }

    fn blocker(&self, read_set: ReadSet<'_>, ts: Timestamp) -> Option<oneshot::Receiver<()>> {
        let idle = self.count.load(Ordering::SeqCst) == 0;
        if idle || ts == Timestamp::MAX || mutant!("readers-pass-commits") {
            return None;
        }
        self.locks.lock().find(read_set, |lock| lock.commit_ts <= ts).map(LockedKey::watch)
    }

    /// As [`Self::wait`], for the transaction `start_ts`, which holds in-memory locks at `commit_ts` and checks its
    /// reads. Two such transactions may each have read what the other writes. Only the later one waits, so this returns
    /// false if the other has the same timestamp. The caller limits the time.
    pub(crate) async fn wait_as_checker(
        &self,
        read_set: ReadSet<'_>,
        start_ts: Timestamp,
        commit_ts: Timestamp,
    ) -> bool {
        let blocks =
            |lock: &LockedKey| lock.commit_ts <= commit_ts && lock.checker != Some(start_ts);
        while !mutant!("check-passes-commits") {
            let woken = match self.locks.lock().find(read_set, blocks) {
                None => break,
                Some(lock) if lock.checker.is_some() && lock.commit_ts == commit_ts => {
                    return false;
                }
                Some(lock) => lock.watch(),
            };
            let _ = woken.await;
        }
        true
    }

    /// Waits until no in-memory lock blocks a read at `ts`, to which `max_ts` was raised. Returns false on timeout.
    pub(crate) async fn wait(
        &self,
        runtime: &dyn Runtime,
        read_set: ReadSet<'_>,
        ts: Timestamp,
    ) -> bool {
        let waits = async {
            while let Some(woken) = self.blocker(read_set, ts) {
                // The sender is dropped when the lock is released.
                let _ = woken.await;
            }
        };
        match self.is_blocked(read_set, ts) {
            false => true,
            true => runtime.timeout(WAIT_MAX, waits).await.is_ok(),
        }
    }
}

/// The first key in `span` with an in-memory lock for which `blocks` holds.
fn first_in(
    locks: &BTreeMap<Vec<u8>, LockedKey>,
    span: &KeySpan,
    blocks: impl Fn(&LockedKey) -> bool,
) -> Option<Vec<u8>> {
    if span.is_empty() {
        return None;
    }
    let range = span.encoded();
    let end = match range.end.is_empty() {
        true => Bound::Unbounded,
        false => Bound::Excluded(&range.end[..]),
    };
    let mut inside = locks.range::<[u8], _>((Bound::Included(&range.start[..]), end));
    inside.find(|(_, it)| blocks(it)).map(|(key, _)| key.clone())
}

impl MemoryLock {
    /// Records that the only holder, the transaction `start_ts`, now checks its reads at `commit_ts`. Other checks
    /// compare their timestamps with that one, and those that wait look again.
    pub(crate) fn begin_check(&self, start_ts: Timestamp, commit_ts: Timestamp) {
        debug_assert!(commit_ts >= self.commit_ts, "a read may have passed the lock");
        let mut locks = self.max_ts.locks.lock();
        for key in &self.keys {
            if let Some(lock) = locks.keys.get_mut(key) {
                *lock = LockedKey { checker: Some(start_ts), ..LockedKey::new(commit_ts) };
            }
        }
    }
}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        let mut locks = self.max_ts.locks.lock();
        for key in &self.keys {
            locks.keys.remove(key);
        }
        if let Some(range) = self.span_of {
            locks.spans.remove(&range);
        }
        self.max_ts.count.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use cribwork_testkit::threads::{explore, join};
    use cribwork_types::KeyRange;
    use futures::FutureExt;

    use super::*;

    const RANGE: RangeId = RangeId(1);

    fn keys(names: &[&'static str]) -> Vec<Bytes> {
        names.iter().map(|name| Bytes::from_static(name.as_bytes())).collect()
    }

    #[test]
    fn commit_ts_is_above_max_ts_and_the_requested_minimum() {
        let max_ts = Arc::new(MaxTs::default());
        max_ts.raise(Timestamp(10));
        max_ts.raise(Timestamp(7));
        max_ts.raise(Timestamp::MAX);
        assert_eq!(max_ts.lock_keys(RANGE, &keys(&["a"]), Timestamp(3)).commit_ts, Timestamp(11));
        assert_eq!(max_ts.lock_keys(RANGE, &keys(&["a"]), Timestamp(30)).commit_ts, Timestamp(30));
    }

    #[test]
    fn an_in_memory_lock_blocks_reads_at_or_above_its_timestamp() {
        let max_ts = Arc::new(MaxTs::default());
        let memory_lock = max_ts.lock_keys(RANGE, &keys(&["b", "d"]), Timestamp(20));
        let blocks = |names: &[&'static str], ts| {
            max_ts.is_blocked(ReadSet::Keys(&keys(names)), Timestamp(ts))
        };
        assert!(blocks(&["a", "d"], 20) && !blocks(&["a", "d"], 19) && !blocks(&["a", "c"], 99));
        assert!(!blocks(&["b"], u64::MAX), "a read at the maximum timestamp is never blocked");
        let span = |start: &'static str, end: &'static str| KeySpan::of(&KeyRange::new(start, end));
        for (span, expected) in [
            (span("a", "b"), false),
            (span("a", "c"), true),
            (span("c", ""), true),
            (span("e", ""), false),
        ] {
            let blocked = max_ts.is_blocked(ReadSet::Spans(from_ref(&span)), Timestamp(20));
            assert_eq!(blocked, expected, "{span:?}");
        }
        let both = [span("e", ""), span("a", "c")];
        assert!(max_ts.is_blocked(ReadSet::Spans(&both), Timestamp(20)));
        let all = keys(&["b", "d"]);
        let woken = max_ts.blocker(ReadSet::Keys(&all), Timestamp(20)).unwrap();
        drop(memory_lock);
        assert!(woken.now_or_never().is_some() && !blocks(&["b", "d"], 20));
    }

    #[test]
    fn of_two_checks_only_the_later_one_waits() {
        let max_ts = Arc::new(MaxTs::default());
        let keys = keys(&["a"]);
        let check = |start, commit| {
            Box::pin(max_ts.wait_as_checker(
                ReadSet::Keys(&keys),
                Timestamp(start),
                Timestamp(commit),
            ))
        };
        let lock = max_ts.lock_keys(RANGE, &keys, Timestamp(18));
        let mut checks = [19, 20, 21].map(|commit| check(2, commit));
        assert_eq!(checks.each_mut().map(FutureExt::now_or_never), [None, None, None]);
        lock.begin_check(Timestamp(1), Timestamp(20));
        assert_eq!(checks.each_mut().map(FutureExt::now_or_never), [Some(true), Some(false), None]);
        assert_eq!(check(1, 20).now_or_never(), Some(true), "its own lock stopped a check");
        drop(lock);
        assert_eq!((&mut checks[2]).now_or_never(), Some(true));
    }

    #[test]
    fn a_span_that_is_being_destroyed_blocks_later_reads_of_its_keys() {
        let max_ts = Arc::new(MaxTs::default());
        max_ts.raise(Timestamp(30));
        let span = |start: &'static str, end: &'static str| KeySpan::of(&KeyRange::new(start, end));
        let memory_lock = max_ts.lock_span(RANGE, span("b", "d"), Timestamp(20));
        assert_eq!(memory_lock.commit_ts, Timestamp(31));
        let blocks = |name, ts| max_ts.is_blocked(ReadSet::Keys(&keys(&[name])), Timestamp(ts));
        assert!(blocks("c", 31) && !blocks("c", 30) && !blocks("d", 31));
        assert!(max_ts.is_blocked(ReadSet::Spans(&[span("a", "c")]), Timestamp(31)));
        drop(memory_lock);
        assert!(!blocks("c", 31));
    }

    #[test]
    fn a_forgotten_range_has_to_be_synced_again_and_max_ts_does_not_fall() {
        let max_ts = Arc::new(MaxTs::default());
        max_ts.mark_synced(RANGE, (1, 1), Timestamp(50));
        max_ts.mark_synced(RangeId(2), (1, 1), Timestamp(40));
        max_ts.retain(|range| range != RANGE);
        assert!(!max_ts.is_synced(RANGE, (1, 1)) && max_ts.is_synced(RangeId(2), (1, 1)));
        let memory_lock = max_ts.lock_keys(RANGE, &keys(&["a"]), Timestamp::ZERO);
        assert_eq!((memory_lock.term_version, memory_lock.commit_ts), (None, Timestamp(51)));
    }

    #[test]
    fn a_new_term_or_version_needs_a_new_sync() {
        let max_ts = Arc::new(MaxTs::default());
        assert!(!max_ts.is_synced(RANGE, (1, 1)));
        max_ts.mark_synced(RANGE, (1, 1), Timestamp(50));
        assert!(max_ts.is_synced(RANGE, (1, 1)) && !max_ts.is_synced(RANGE, (2, 1)));
        assert!(!max_ts.is_synced(RANGE, (1, 2)) && !max_ts.is_synced(RangeId(2), (1, 1)));
        let memory_lock = max_ts.lock_keys(RANGE, &keys(&["a"]), Timestamp::ZERO);
        assert_eq!(
            (memory_lock.term_version, memory_lock.commit_ts),
            (Some((1, 1)), Timestamp(51))
        );
    }

    #[test]
    fn a_read_on_another_thread_is_below_the_commit_or_waits_for_it() {
        for locks_span in [false, true] {
            explore(move || {
                let (max_ts, keys, ts) = (Arc::new(MaxTs::default()), keys(&["a"]), Timestamp(10));
                let read = || {
                    max_ts.raise(ts);
                    max_ts.is_blocked(ReadSet::Keys(&keys), ts)
                };
                let (waits, lock) = join(read, || match locks_span {
                    true => max_ts.lock_span(RANGE, KeySpan::of(&KeyRange::all()), Timestamp(1)),
                    false => max_ts.lock_keys(RANGE, &keys, Timestamp(1)),
                });
                assert!(waits || lock.commit_ts > ts, "a read missed a commit in its snapshot");
            });
        }
    }
}
