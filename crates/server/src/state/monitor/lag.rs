//! Detects voters that do not keep up with the leaders on this store. No I/O.
//!
//! A voter lags if it has not acknowledged what its leader had applied three checks ago. This covers a replica that is
//! stuck, and one that is still catching up: the range could not rely on either for a quorum.

use std::collections::{BTreeMap, VecDeque};

use cribwork_multiraft::Replication;
use cribwork_types::{RangeId, StoreId};

/// Number of checks, one per second, for which a voter may be behind.
const CHECKS_BEHIND_MAX: usize = 3;

#[derive(Default)]
pub(crate) struct LagWatch {
    /// By range and term, the leader's applied index at the last checks, oldest first. Quiesced leaders are not
    /// tracked.
    applied: BTreeMap<(RangeId, u64), VecDeque<u64>>,
    lagging: Vec<(RangeId, StoreId)>,
}

impl LagWatch {
    pub(crate) fn check(&mut self, ranges: Vec<Replication>) {
        let mut before = std::mem::take(&mut self.applied);
        self.lagging.clear();
        for Replication { range, term, applied, voters } in ranges {
            let mut history = before.remove(&(range, term)).unwrap_or_default();
            if history.len() == CHECKS_BEHIND_MAX
                && let Some(due) = history.pop_front()
            {
                let behind = voters.into_iter().filter(|(_, acknowledged)| *acknowledged < due);
                self.lagging.extend(behind.map(|(store, _)| (range, store)));
            }
            history.push_back(applied);
            self.applied.insert((range, term), history);
        }
    }

    /// As of the last check, by range.
    pub(crate) fn lagging(&self) -> &[(RangeId, StoreId)] {
        &self.lagging
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For each check of term, applied index and the voter's index: whether the voter lags.
    fn lags<const N: usize>(checks: [(u64, u64, u64); N]) -> [bool; N] {
        let mut watch = LagWatch::default();
        checks.map(|(term, applied, acknowledged)| {
            let voters = vec![(StoreId(2), applied), (StoreId(3), acknowledged)];
            watch.check(vec![Replication { range: RangeId(5), term, applied, voters }]);
            watch.lagging() == [(RangeId(5), StoreId(3))]
        })
    }

    #[test]
    fn a_voter_that_misses_one_entry_lags_until_it_has_it() {
        let stuck = (1, 10, 9);
        let found = lags([stuck, stuck, stuck, stuck, stuck, (1, 10, 10)]);
        assert_eq!(found, [false, false, false, true, true, false]);
    }

    #[test]
    fn a_voter_that_is_always_a_little_behind_keeps_up() {
        assert_eq!(lags([1, 2, 3, 4, 5].map(|at| (1, at * 100, at * 100 - 100))), [false; 5]);
        let far = lags([5, 6, 7, 8, 9].map(|at| (1, at * 100, at * 100 - 400)));
        assert_eq!(far, [false, false, false, true, true]);
    }

    #[test]
    fn a_new_term_resets_the_history_and_a_quiesced_range_is_dropped() {
        assert_eq!(lags([(1, 9, 0), (1, 9, 0), (1, 9, 0), (2, 10, 0)]), [false; 4]);
        let mut watch = LagWatch::default();
        watch.check(vec![Replication { range: RangeId(5), term: 1, applied: 1, voters: vec![] }]);
        watch.check(Vec::new());
        assert!(watch.applied.is_empty());
    }
}
