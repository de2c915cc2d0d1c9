//! The nearest deadlines of the ranges that a store leads, and when each range needs a scan. Pure.
//!
//! Invariant: each live value of a known range has its deadline in the queue, or is being deleted, or will be read by
//! the running scan, or expires at or after the range's *horizon*. Times are Unix milliseconds.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use cribwork_types::{RangeId, mutant};

/// What a deadline takes in memory beside the bytes of its key.
const ENTRY_BYTES: usize = 128;
/// A range is scanned at most this long before its horizon.
pub(super) const LEAD_MS: u64 = 30_000;
/// The wait before a deletion is tried again. It doubles with each try, up to the maximum.
const RETRY_MS_MIN: u64 = 500;
const RETRY_MS_MAX: u64 = 30_000;
/// The horizon of a range whose deadlines are all in the queue.
const NEVER: u64 = u64::MAX;

/// A key that may have expired once its deadline has passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) range: RangeId,
    pub(super) encoded: Bytes,
    pub(super) deadline_ms: u64,
    tries: u32,
}

impl Candidate {
    pub(super) fn new(range: RangeId, encoded: Bytes, deadline_ms: u64) -> Self {
        Self { range, encoded, deadline_ms, tries: 0 }
    }
}

/// While it lasts, a range keeps its keys, and this store applies each of its writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leadership {
    pub(super) term: u64,
    pub(super) version: u64,
}

struct Known {
    leadership: Leadership,
    /// A lower bound on the deadlines that the queue lacks.
    horizon_ms: u64,
    scanned_ms: u64,
}

impl Known {
    /// A scan is due ahead of the horizon, but only in the second half of the time that the last one has gained.
    fn needs_scan(&self, now_ms: u64) -> bool {
        let gained_ms = self.horizon_ms.saturating_sub(self.scanned_ms);
        self.horizon_ms.saturating_sub(LEAD_MS.min(gained_ms / 2)) <= now_ms
    }
}

pub(super) struct Queue {
    /// By the time of the next try, and the encoded key. The values are a candidate's range, deadline and tries.
    entries: BTreeMap<(u64, Bytes), (RangeId, u64, u32)>,
    bytes: usize,
    bytes_max: usize,
    /// Its order decides nothing.
    ranges: HashMap<RangeId, Known>,
}

impl Queue {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { entries: BTreeMap::new(), bytes: 0, bytes_max, ranges: HashMap::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Takes the ranges that the store leads, ordered by id. Returns those that need a scan, the most urgent first.
    pub(super) fn lead(&mut self, led: &[(RangeId, Leadership)], now_ms: u64) -> Vec<RangeId> {
        self.ranges.retain(|range, _| led.binary_search_by_key(range, |it| it.0).is_ok());
        let mut due = Vec::new();
        for &(range, leadership) in led {
            let unscanned = || Known { leadership, horizon_ms: 0, scanned_ms: 0 };
            let known = self.ranges.entry(range).or_insert_with(unscanned);
            if known.leadership != leadership && !mutant!("new-leader-keeps-deadlines") {
                *known = unscanned();
            }
            if known.needs_scan(now_ms) {
                due.push((known.horizon_ms, range));
            }
        }
        due.sort_unstable();
        due.into_iter().map(|(_, range)| range).collect()
    }

    /// Returns the horizon of `range`. The caller must [add](Self::add) or [omit](Self::omit) every deadline from there
    /// on, as read from snapshots that it takes after this call.
    pub(super) fn begin_scan(&mut self, range: RangeId, now_ms: u64) -> Option<u64> {
        let known = self.ranges.get_mut(&range)?;
        known.scanned_ms = now_ms;
        Some(std::mem::replace(&mut known.horizon_ms, NEVER))
    }

    /// Leaves the deadlines of `range` from `deadline_ms` on to a later scan.
    pub(super) fn omit(&mut self, range: RangeId, deadline_ms: u64) {
        if let Some(known) = self.ranges.get_mut(&range) {
            known.horizon_ms = known.horizon_ms.min(deadline_ms);
        }
    }

    /// The same for all ranges.
    pub(super) fn omit_everywhere(&mut self, deadline_ms: u64) {
        self.ranges.values_mut().for_each(|it| it.horizon_ms = it.horizon_ms.min(deadline_ms));
    }

    pub(super) fn add(&mut self, candidate: Candidate) {
        self.insert(candidate.deadline_ms, candidate);
    }

    /// Puts back a candidate that could not be deleted at `now_ms`.
    pub(super) fn retry(&mut self, candidate: Candidate, now_ms: u64) {
        let wait_ms = RETRY_MS_MIN.saturating_mul(2_u64.saturating_pow(candidate.tries));
        let tries = candidate.tries.saturating_add(1);
        self.insert(now_ms + wait_ms.min(RETRY_MS_MAX), Candidate { tries, ..candidate });
    }

    fn insert(&mut self, due_ms: u64, candidate: Candidate) {
        let Candidate { range, encoded, deadline_ms, tries } = candidate;
        if self.ranges.get(&range).is_none_or(|known| deadline_ms >= known.horizon_ms) {
            return;
        }
        let bytes = ENTRY_BYTES + encoded.len();
        if self.entries.insert((due_ms, encoded), (range, deadline_ms, tries)).is_none() {
            self.bytes += bytes;
        }
        while self.bytes > self.bytes_max
            && let Some(((_, encoded), (range, deadline_ms, _))) = self.entries.pop_last()
        {
            self.bytes -= ENTRY_BYTES + encoded.len();
            if !mutant!("evicted-deadline-forgotten") {
                self.omit(range, deadline_ms);
            }
        }
    }

    /// True if at least `count` candidates are due at `now_ms`.
    pub(super) fn has_due(&self, count: usize, now_ms: u64) -> bool {
        self.entries.keys().take_while(|it| it.0 <= now_ms).take(count).count() == count
    }

    /// Removes up to `count` candidates that are due at `now_ms`.
    pub(super) fn take_due(&mut self, count: usize, now_ms: u64) -> Vec<Candidate> {
        let mut due = Vec::new();
        while due.len() < count
            && let Some(first) = self.entries.first_entry().filter(|it| it.key().0 <= now_ms)
        {
            let ((_, encoded), (range, deadline_ms, tries)) = first.remove_entry();
            self.bytes -= ENTRY_BYTES + encoded.len();
            due.push(Candidate { range, encoded, deadline_ms, tries });
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RANGE: RangeId = RangeId(7);
    const FIRST: Leadership = Leadership { term: 1, version: 1 };
    const LED: [(RangeId, Leadership); 1] = [(RANGE, FIRST)];

    /// A queue for two keys, whose range was scanned at time 0.
    fn scanned() -> Queue {
        let mut queue = Queue::new(2 * (ENTRY_BYTES + 1));
        assert_eq!(queue.lead(&LED, 0), [RANGE]);
        assert_eq!(queue.begin_scan(RANGE, 0), Some(0));
        queue
    }

    fn candidate(name: &'static str, deadline_ms: u64) -> Candidate {
        Candidate::new(RANGE, name.into(), deadline_ms)
    }

    #[test]
    fn a_full_queue_keeps_the_nearest_deadlines_and_scans_for_the_rest_in_time() {
        let mut queue = scanned();
        for (name, deadline_ms) in [("c", 300_000), ("a", 100), ("a", 100), ("b", 200)] {
            queue.add(candidate(name, deadline_ms));
        }
        assert_eq!(queue.take_due(9, 199), [candidate("a", 100)]);
        assert_eq!(queue.take_due(9, 300_000), [candidate("b", 200)]);
        assert_eq!(queue.lead(&LED, 300_000 - LEAD_MS - 1), []);
        let due = queue.lead(&LED, 300_000 - LEAD_MS);
        assert_eq!(due, [RANGE], "an expired key would never be deleted");
        assert_eq!(queue.begin_scan(RANGE, 280_000), Some(300_000));
        queue.omit_everywhere(290_000);
        assert_eq!([284_999, 285_000].map(|now_ms| queue.lead(&LED, now_ms).len()), [0, 1]);
    }

    #[test]
    fn a_new_term_or_new_bounds_need_a_scan() {
        for changed in [Leadership { term: 3, ..FIRST }, Leadership { version: 2, ..FIRST }] {
            let mut queue = scanned();
            assert_eq!(queue.lead(&LED, 1 << 50), []);
            let due = queue.lead(&[(RANGE, changed)], 1);
            assert_eq!(due, [RANGE], "the deadlines that another leader wrote were missed");
        }
    }

    #[test]
    fn retries_back_off_and_an_evicted_one_is_sought_at_its_deadline() {
        let mut queue = scanned();
        let mut locked = candidate("a", 100);
        for wait_ms in [500, 1000, 2000, 4000, 8000, 16_000, RETRY_MS_MAX, RETRY_MS_MAX] {
            queue.retry(locked, 1000);
            assert!(!queue.has_due(1, 999 + wait_ms));
            locked = queue.take_due(1, 1000 + wait_ms).remove(0);
        }
        queue.retry(locked, 1000);
        queue.add(candidate("b", 200));
        queue.add(candidate("c", 300));
        assert_eq!(queue.begin_scan(RANGE, 1000), Some(100));
    }
}
