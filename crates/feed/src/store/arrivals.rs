//! Upper bounds on the commits that reached a store without passing the apply task: those on disk at the start of the
//! process, and those in snapshots.
//!
//! Finding the newest of them would take a scan. But all of them are at or below a timestamp that was allocated after
//! they arrived, and one timestamp serves all earlier arrivals.

use std::collections::VecDeque;

use cribwork_types::Timestamp;
use parking_lot::Mutex;

/// Maximum number of bounds. Without the oldest one, the next and higher one applies.
const BOUNDS_MAX: usize = 256;

/// Journal generations in increasing order, each with a timestamp that was allocated after it began.
#[derive(Default)]
pub(super) struct Arrivals(Mutex<VecDeque<(u64, Timestamp)>>);

impl Arrivals {
    /// The bound for data that arrived in `generation` or earlier, if there is one yet.
    pub(super) fn bound(&self, generation: u64) -> Option<Timestamp> {
        let bounds = self.0.lock();
        bounds.get(bounds.partition_point(|it| it.0 < generation)).map(|it| it.1)
    }

    pub(super) fn add(&self, generation: u64, fresh: Timestamp) {
        let mut bounds = self.0.lock();
        if bounds.back().is_none_or(|last| last.0 < generation) {
            if bounds.len() == BOUNDS_MAX {
                bounds.pop_front();
            }
            bounds.push_back((generation, fresh));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_timestamp_after_an_arrival_bounds_it() {
        let arrivals = Arrivals::default();
        for (generation, ts) in [(0, 10), (3, 30), (3, 40), (2, 50)] {
            arrivals.add(generation, Timestamp(ts));
        }
        let bounds = [0, 1, 3, 4].map(|generation| arrivals.bound(generation).map(Timestamp::get));
        assert_eq!(bounds, [Some(10), Some(30), Some(30), None]);
    }
}
