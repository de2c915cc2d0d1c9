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
//! Earlier leaders of a range, and of any range merged into it, served reads that this store has not seen. Their
//! timestamps were allocated before this leadership began. So the first such prewrite in each term and epoch version
//! *syncs* `max_ts`: it fetches a new timestamp, which is above all of them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_mvcc::KeySpan;
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{RangeId, Runtime, RuntimeExt, Timestamp, key};
use dashmap::DashMap;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// How long a reader waits for a commit in flight. A commit that takes longer has lost its quorum.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A Raft term and a range's epoch version: one leadership over fixed bounds.
pub(crate) type Reign = (u64, u64);

/// The highest read timestamp of a store, and the in-memory locks of its commits in flight.
#[derive(Default)]
pub(crate) struct MaxTs {
    newest: AtomicU64,
    /// For each range, the last term and version in which `newest` was synced.
    covered: DashMap<RangeId, Reign>,
    /// Number of live [`MemoryLock`] values.
    count: AtomicUsize,
    /// The locked keys, encoded.
    deciding: Mutex<BTreeMap<Vec<u8>, Deciding>>,
}

/// A key whose commit is in flight.
struct Deciding {
    commit_ts: Timestamp,
    /// Blocked reads. Dropping a sender wakes its read.
    readers: Vec<oneshot::Sender<()>>,
}

/// The in-memory lock on the keys of a commit in flight. Drop it when the proposal's outcome is known.
pub(crate) struct Decision {
    max_ts: Arc<MaxTs>,
    keys: Vec<Vec<u8>>,
    /// The earliest timestamp at which the transaction may commit.
    pub(crate) commit_ts: Timestamp,
    /// The term and version in which `commit_ts` is valid; `None` if the range is not synced.
    pub(crate) reign: Option<Reign>,
}

/// The keys that a snapshot read covers.
#[derive(Clone, Copy)]
pub(crate) enum Reading<'a> {
    /// Plain keys.
    Keys(&'a [Bytes]),
    /// Intervals of keys.
    Spans(&'a [KeySpan]),
}

impl MaxTs {
    /// Records a read at `ts`. Call this before the snapshot is taken. `Timestamp::MAX` does not raise `max_ts`.
    pub(crate) fn raise(&self, ts: Timestamp) {
        if ts != Timestamp::MAX {
            self.newest.fetch_max(ts.get(), Ordering::SeqCst);
        }
    }

    /// True if `max_ts` is above the reads of the range's earlier leaders.
    pub(crate) fn covers(&self, range: RangeId, reign: Reign) -> bool {
        self.covered.get(&range).is_some_and(|covered| *covered == reign)
    }

    /// Syncs the range with `fresh`, a timestamp that was allocated after `term_version` began.
    pub(crate) fn cover(&self, range: RangeId, reign: Reign, fresh: Timestamp) {
        self.raise(fresh);
        self.covered.insert(range, reign);
    }

    /// Forgets the sync state of ranges for which `keep` is false. This is always safe: `newest` stays, and a range
    /// that is not synced computes no commit timestamp until it has fetched a new timestamp.
    pub(crate) fn retain(&self, keep: impl Fn(RangeId) -> bool) {
        self.covered.retain(|range, _| keep(*range));
    }

    /// Takes in-memory locks on `keys` (plain, latched), with a commit timestamp above `max_ts` and not below
    /// `at_least`.
    pub(crate) fn decide(
        self: &Arc<Self>,
        range: RangeId,
        keys: &[Bytes],
        at_least: Timestamp,
    ) -> Decision {
        // Read before `newest`, so that `newest` includes the timestamp of that sync.
        let reign = self.covered.get(&range).map(|reign| *reign);
        let keys: Vec<Vec<u8>> = keys.iter().map(|key| key::encode(key)).collect();
        self.count.fetch_add(1, Ordering::SeqCst);
        let mut deciding = self.deciding.lock();
        let newest = Timestamp(self.newest.load(Ordering::SeqCst));
        let newest = if has(Bug::CommitBelowReaders) { Timestamp::ZERO } else { newest };
        let commit_ts = newest.next().max(at_least);
        for key in &keys {
            deciding.insert(key.clone(), Deciding { commit_ts, readers: Vec::new() });
        }
        drop(deciding);
        Decision { max_ts: self.clone(), keys, commit_ts, reign }
    }

    /// True if a read at `ts` would miss a commit in flight. A read at `Timestamp::MAX` is never blocked: for it, a
    /// commit happens when it is applied.
    pub(crate) fn is_blocked(&self, reading: Reading<'_>, ts: Timestamp) -> bool {
        self.blocker(reading, ts).is_some()
    }

    fn blocker(&self, reading: Reading<'_>, ts: Timestamp) -> Option<oneshot::Receiver<()>> {
        let idle = self.count.load(Ordering::SeqCst) == 0;
        if idle || ts == Timestamp::MAX || has(Bug::ReadersPassCommits) {
            return None;
        }
        let mut deciding = self.deciding.lock();
        let blocking = match reading {
            Reading::Keys(keys) => {
                let mut encoded = keys.iter().map(|plain| key::encode(plain));
                encoded.find(|key| deciding.get(key).is_some_and(|it| it.commit_ts <= ts))
            }
            Reading::Spans(spans) => spans.iter().find_map(|span| first_in(&deciding, span, ts)),
        };
        let (reader, woken) = oneshot::channel();
        deciding.get_mut(&blocking?)?.readers.push(reader);
        Some(woken)
    }

    /// Waits until no in-memory lock blocks a read at `ts`, to which `max_ts` was raised. Returns false on timeout.
    pub(crate) async fn wait(
        &self,
        runtime: &dyn Runtime,
        reading: Reading<'_>,
        ts: Timestamp,
    ) -> bool {
        let waits = async {
            while let Some(woken) = self.blocker(reading, ts) {
                // The sender is dropped when the lock is released.
                let _ = woken.await;
            }
        };
        match self.is_blocked(reading, ts) {
            false => true,
            true => runtime.timeout(WAIT_MAX, waits).await.is_ok(),
        }
    }
}

/// The first key in `span` with an in-memory lock at or below `ts`.
fn first_in(
    deciding: &BTreeMap<Vec<u8>, Deciding>,
    span: &KeySpan,
    ts: Timestamp,
) -> Option<Vec<u8>> {
    if span.is_empty() {
        return None;
    }
    let range = span.encoded();
    let end = match range.end.is_empty() {
        true => Bound::Unbounded,
        false => Bound::Excluded(&range.end[..]),
    };
    let mut inside = deciding.range::<[u8], _>((Bound::Included(&range.start[..]), end));
    inside.find(|(_, it)| it.commit_ts <= ts).map(|(key, _)| key.clone())
}

impl Drop for Decision {
    fn drop(&mut self) {
        let mut deciding = self.max_ts.deciding.lock();
        for key in &self.keys {
            deciding.remove(key);
        }
        self.max_ts.count.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use cribwork_types::KeyRange;
    use futures::FutureExt;

    use super::*;

    const RANGE: RangeId = RangeId(1);

    fn keys(names: &[&'static str]) -> Vec<Bytes> {
        names.iter().map(|name| Bytes::from_static(name.as_bytes())).collect()
    }

    #[test]
    fn commits_are_above_what_was_read_and_what_the_client_wants() {
        let max_ts = Arc::new(MaxTs::default());
        max_ts.raise(Timestamp(10));
        max_ts.raise(Timestamp(7));
        max_ts.raise(Timestamp::MAX);
        assert_eq!(max_ts.decide(RANGE, &keys(&["a"]), Timestamp(3)).commit_ts, Timestamp(11));
        assert_eq!(max_ts.decide(RANGE, &keys(&["a"]), Timestamp(30)).commit_ts, Timestamp(30));
    }

    #[test]
    fn who_would_miss_a_commit_waits_for_it() {
        let max_ts = Arc::new(MaxTs::default());
        let decision = max_ts.decide(RANGE, &keys(&["b", "d"]), Timestamp(20));
        let blocks = |names: &[&'static str], ts| {
            max_ts.is_blocked(Reading::Keys(&keys(names)), Timestamp(ts))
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
            let blocked = max_ts.is_blocked(Reading::Spans(from_ref(&span)), Timestamp(20));
            assert_eq!(blocked, expected, "{span:?}");
        }
        let both = [span("e", ""), span("a", "c")];
        assert!(max_ts.is_blocked(Reading::Spans(&both), Timestamp(20)));
        let all = keys(&["b", "d"]);
        let woken = max_ts.blocker(Reading::Keys(&all), Timestamp(20)).unwrap();
        drop(decision);
        assert!(woken.now_or_never().is_some() && !blocks(&["b", "d"], 20));
    }

    #[test]
    fn a_forgotten_range_has_to_be_covered_again_and_max_ts_does_not_fall() {
        let max_ts = Arc::new(MaxTs::default());
        max_ts.cover(RANGE, (1, 1), Timestamp(50));
        max_ts.cover(RangeId(2), (1, 1), Timestamp(40));
        max_ts.retain(|range| range != RANGE);
        assert!(!max_ts.covers(RANGE, (1, 1)) && max_ts.covers(RangeId(2), (1, 1)));
        let decision = max_ts.decide(RANGE, &keys(&["a"]), Timestamp::ZERO);
        assert_eq!((decision.reign, decision.commit_ts), (None, Timestamp(51)));
    }

    #[test]
    fn a_new_reign_is_covered_by_a_new_timestamp_only() {
        let max_ts = Arc::new(MaxTs::default());
        assert!(!max_ts.covers(RANGE, (1, 1)));
        max_ts.cover(RANGE, (1, 1), Timestamp(50));
        assert!(max_ts.covers(RANGE, (1, 1)) && !max_ts.covers(RANGE, (2, 1)));
        assert!(!max_ts.covers(RANGE, (1, 2)) && !max_ts.covers(RangeId(2), (1, 1)));
        let decision = max_ts.decide(RANGE, &keys(&["a"]), Timestamp::ZERO);
        assert_eq!((decision.reign, decision.commit_ts), (Some((1, 1)), Timestamp(51)));
    }
}
