//! Commits that a prewrite decides itself, and the snapshots that they must not change.
//!
//! A transaction with async commit, or with one phase, is committed at a timestamp that this store computes. It
//! has to lie above every snapshot in which the keys were read before, and who reads later must not miss it.
//!
//! ```text
//!  reader:    raise the newest snapshot read ---> any of my keys being decided at or below it? --> engine snapshot
//!                                                  '--> wait until it is applied, look again
//!  prewrite:  note the keys ---> newest snapshot read + 1 ---> propose ---> applied: drop the note
//! ```
//!
//! Whichever of the two first steps comes first, the other one sees it.
//!
//! Earlier leaders of a range, and of one that it has absorbed, served reads that this store knows nothing of. They
//! were at timestamps handed out before this leadership began. So the first such prewrite in a term, and under new
//! bounds, waits for a new timestamp, which is above all of them.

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

/// Longest wait of a reader for a commit under way. One that takes longer has lost its majority.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A leadership under fixed bounds: term, and version of the range.
pub(crate) type Reign = (u64, u64);

/// The newest snapshot read from a store, and the commits that are decided above it.
#[derive(Default)]
pub(crate) struct MaxTs {
    newest: AtomicU64,
    /// The last reign of each range for which `newest` covers what others have read before.
    covered: DashMap<RangeId, Reign>,
    /// Decisions under way.
    count: AtomicUsize,
    /// By encoded key.
    deciding: Mutex<BTreeMap<Vec<u8>, Deciding>>,
}

/// A key whose commit is under way.
struct Deciding {
    commit_ts: Timestamp,
    /// They are woken by being dropped.
    readers: Vec<oneshot::Sender<()>>,
}

/// A commit under way. To be dropped when its fate is known.
pub(crate) struct Decision {
    max_ts: Arc<MaxTs>,
    keys: Vec<Vec<u8>>,
    /// Where the transaction commits at the earliest.
    pub(crate) commit_ts: Timestamp,
    /// For which reign that holds.
    pub(crate) reign: Option<Reign>,
}

/// What a snapshot read looks at.
#[derive(Clone, Copy)]
pub(crate) enum Reading<'a> {
    /// Plain keys.
    Keys(&'a [Bytes]),
    /// All keys of intervals.
    Spans(&'a [KeySpan]),
}

impl MaxTs {
    /// Notes a read at `ts`, before its snapshot is taken. The newest of all moves nothing.
    pub(crate) fn raise(&self, ts: Timestamp) {
        if ts != Timestamp::MAX {
            self.newest.fetch_max(ts.get(), Ordering::SeqCst);
        }
    }

    /// Whether reads by earlier leaders are covered.
    pub(crate) fn covers(&self, range: RangeId, reign: Reign) -> bool {
        self.covered.get(&range).is_some_and(|covered| *covered == reign)
    }

    /// `fresh` was handed out after `reign` began.
    pub(crate) fn cover(&self, range: RangeId, reign: Reign, fresh: Timestamp) {
        self.raise(fresh);
        self.covered.insert(range, reign);
    }

    /// Forgets the coverage of ranges for which `keep` is false. This is always safe: `newest` stays, and
    /// a range without coverage decides no commit until it has fetched a new timestamp.
    pub(crate) fn retain(&self, keep: impl Fn(RangeId) -> bool) {
        self.covered.retain(|range, _| keep(*range));
    }

    /// Begins to commit `keys` (plain, latched) above every snapshot read, and not below `at_least`.
    pub(crate) fn decide(
        self: &Arc<Self>,
        range: RangeId,
        keys: &[Bytes],
        at_least: Timestamp,
    ) -> Decision {
        // First: what is covered then is in the newest snapshot.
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

    /// True if a read at `ts` would miss a commit under way. The newest of all misses nothing: what is not
    /// applied yet has not happened.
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

    /// Waits until a read at `ts`, which was noted, misses nothing. False if that takes too long.
    pub(crate) async fn wait(
        &self,
        runtime: &dyn Runtime,
        reading: Reading<'_>,
        ts: Timestamp,
    ) -> bool {
        let waits = async {
            while let Some(woken) = self.blocker(reading, ts) {
                // The sender is dropped when the commit has ended.
                let _ = woken.await;
            }
        };
        match self.is_blocked(reading, ts) {
            false => true,
            true => runtime.timeout(WAIT_MAX, waits).await.is_ok(),
        }
    }
}

/// A key in `span` that is being committed at or below `ts`.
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
        assert!(!blocks(&["b"], u64::MAX), "the newest of all is what there is");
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
