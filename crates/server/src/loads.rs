//! Requests per second of the ranges that this store leads. The load splitter uses the last second's rate. The
//! placement driver gets an average over half a minute, so that a short spike moves nothing.

use std::sync::Arc;
use std::time::Duration;

use cribwork_multiraft::Replica;
use cribwork_types::RangeId;
use parking_lot::Mutex;

/// Number of one-second samples in the average.
const LOOKS: u64 = 30;
/// Samples after which a new leader's average is better than what the previous leader reported.
const LOOKS_MIN: u64 = 20;
/// The average is reported again once it has changed by both 1/`REPORT_DIVISOR` and `REPORT_MIN`.
const NEWS_PART: u64 = 8;
const NEWS_MIN: u64 = 100;

/// The loads of a store's ranges.
#[derive(Default)]
pub(crate) struct RangeLoads {
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    looked: Option<Duration>,
    /// The ranges that this store leads, ordered by id.
    ranges: Vec<(RangeId, Average)>,
}

/// A range's average load since this store became its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Average {
    /// Number of samples so far, capped at [`SAMPLES`].
    looks: u64,
    /// In thousandths, so that small loads are not rounded away.
    load_milli: u64,
    told: u64,
}

impl Average {
    fn add(&mut self, load: u64) {
        self.looks = (self.looks + 1).min(LOOKS);
        // Cumulative at first, exponential from then on.
        self.load_milli = (self.load_milli * (self.looks - 1) + load * 1000) / self.looks;
    }

    fn load(&self) -> Option<u64> {
        (self.looks >= LOOKS_MIN).then_some(self.load_milli / 1000)
    }

    /// True if the average must be reported again. It then counts as reported.
    fn is_news(&mut self) -> bool {
        let Some(load) = self.load() else { return false };
        // A new leader always reports its first average, which replaces the previous leader's.
        let first = self.looks == LOOKS_MIN;
        let moved = load.abs_diff(self.told);
        let is_news = first || (moved >= NEWS_MIN && moved >= self.told / NEWS_PART);
        if is_news {
            self.told = load;
        }
        is_news
    }
}

/// The result of one sample of all ranges.
pub(crate) struct Looked {
    /// The ranges led by this store that served any requests, with their requests per second.
    pub(crate) served: Vec<(Arc<Replica>, u64)>,
    /// The ranges whose average the next heartbeat must report.
    pub(crate) news: Vec<RangeId>,
}

impl RangeLoads {
    /// The average of a range, in requests a second, once it is known.
    pub(crate) fn of(&self, range: RangeId) -> Option<u64> {
        let known = self.known.lock();
        let at = known.ranges.binary_search_by_key(&range, |(range, _)| *range).ok()?;
        known.ranges[at].1.load()
    }

    /// Samples all `replicas` (ordered by id). A single caller must call this about once a second.
    pub(crate) fn look(&self, replicas: &[Arc<Replica>], now: Duration) -> Looked {
        let mut known = self.known.lock();
        let since = known.looked.replace(now).unwrap_or_default();
        let elapsed_ms = (now.saturating_sub(since).as_millis() as u64).max(1);
        let mut looked = Looked { served: Vec::new(), news: Vec::new() };
        let before = std::mem::take(&mut known.ranges);
        known.ranges.reserve(before.len());
        let mut before = before.into_iter().peekable();
        for replica in replicas {
            let (range, served) = (replica.range_id(), replica.load().take());
            if range == RangeId::PLACEMENT || !replica.leads() {
                continue;
            }
            let load = served.saturating_mul(1000) / elapsed_ms;
            while before.next_if(|(other, _)| *other < range).is_some() {}
            let same = before.next_if(|(other, _)| *other == range);
            let mut average = same.map(|(_, average)| average).unwrap_or_default();
            average.add(load);
            if average.is_news() {
                looked.news.push(range);
            }
            known.ranges.push((range, average));
            if served > 0 {
                looked.served.push((replica.clone(), load));
            }
        }
        looked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_says_nothing_until_it_knows() {
        let mut average = Average::default();
        for _ in 1..LOOKS_MIN {
            average.add(900);
            assert_eq!((average.load(), average.is_news()), (None, false));
        }
        average.add(900);
        assert_eq!((average.load(), average.is_news()), (Some(900), true));
    }

    #[test]
    fn what_passes_moves_the_average_little_and_is_no_news() {
        let mut average = Average::default();
        (0..LOOKS).for_each(|_| average.add(1000));
        assert!(average.is_news());
        average.add(3000);
        assert_eq!((average.load(), average.is_news()), (Some(1066), false));
        (0..2 * LOOKS).for_each(|_| average.add(3000));
        assert!(average.is_news() && !average.is_news());
        (0..20 * LOOKS).for_each(|_| average.add(0));
        assert_eq!((average.load(), average.is_news()), (Some(0), true));
    }
}
