//! Requests per second of the ranges that this store leads. The load splitter uses the last second's rate. The
//! placement driver gets an average over half a minute, so that a short spike moves nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_multiraft::Replica;
use cribwork_proto::cribwork::admin::ServedRequests;
use cribwork_types::RangeId;
use parking_lot::Mutex;

/// Number of one-second samples in the average.
const SAMPLES: u64 = 30;
/// Samples after which a new leader's average is better than what the previous leader reported.
const SAMPLES_MIN: u64 = 20;
/// The average is reported again once it has changed by both 1/`REPORT_DIVISOR` and `REPORT_MIN`.
const REPORT_DIVISOR: u64 = 8;
const REPORT_MIN: u64 = 100;
/// Maximum number of ranges whose request counts wait for a heartbeat.
const SERVED_RANGES_MAX: usize = 16 * 1024;

/// The loads of a store's ranges.
#[derive(Default)]
pub(crate) struct RangeLoads {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    sampled_at: Option<Duration>,
    /// The ranges that this store leads, ordered by id.
    ranges: Vec<(RangeId, Average)>,
    /// Requests since the last heartbeat. The average is too slow and too coarse for the heat map.
    served: BTreeMap<RangeId, u64>,
}

/// A range's average load since this store became its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Average {
    /// Number of samples so far, capped at [`SAMPLES`].
    samples: u64,
    /// In thousandths, so that small loads are not rounded away.
    load_milli: u64,
    reported: u64,
}

impl Average {
    fn add(&mut self, load: u64) {
        self.samples = (self.samples + 1).min(SAMPLES);
        // Cumulative at first, exponential from then on.
        self.load_milli = (self.load_milli * (self.samples - 1) + load * 1000) / self.samples;
    }

    fn load(&self) -> Option<u64> {
        (self.samples >= SAMPLES_MIN).then_some(self.load_milli / 1000)
    }

    /// True if the average must be reported again. It then counts as reported.
    fn take_report(&mut self) -> bool {
        let Some(load) = self.load() else { return false };
        // A new leader always reports its first average, which replaces the previous leader's.
        let first = self.samples == SAMPLES_MIN;
        let moved = load.abs_diff(self.reported);
        let must_report = first || (moved >= REPORT_MIN && moved >= self.reported / REPORT_DIVISOR);
        if must_report {
            self.reported = load;
        }
        must_report
    }
}

/// The result of one sample of all ranges.
pub(crate) struct LoadSamples {
    /// The ranges led by this store that served any requests, with their requests per second.
    pub(crate) served: Vec<(Arc<Replica>, u64)>,
    /// The ranges whose average the next heartbeat must report.
    pub(crate) changed: Vec<RangeId>,
}

impl RangeLoads {
    /// The average of a range, in requests a second, once it is known.
    pub(crate) fn of(&self, range: RangeId) -> Option<u64> {
        let state = self.state.lock();
        let at = state.ranges.binary_search_by_key(&range, |(range, _)| *range).ok()?;
        state.ranges[at].1.load()
    }

    /// The requests that each range has served since the last call.
    pub(crate) fn take_served(&self) -> Vec<ServedRequests> {
        let served = std::mem::take(&mut self.state.lock().served).into_iter();
        served.map(|(range, requests)| ServedRequests { range: range.get(), requests }).collect()
    }

    /// Samples all `replicas` (ordered by id). A single caller must call this about once a second.
    pub(crate) fn sample(&self, replicas: &[Arc<Replica>], now: Duration) -> LoadSamples {
        let mut state = self.state.lock();
        let since = state.sampled_at.replace(now).unwrap_or_default();
        let elapsed_ms = (now.saturating_sub(since).as_millis() as u64).max(1);
        let mut result = LoadSamples { served: Vec::new(), changed: Vec::new() };
        let before = std::mem::take(&mut state.ranges);
        state.ranges.reserve(before.len());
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
            if average.take_report() {
                result.changed.push(range);
            }
            state.ranges.push((range, average));
            if served > 0 {
                result.served.push((replica.clone(), load));
                if state.served.len() < SERVED_RANGES_MAX {
                    *state.served.entry(range).or_default() += served;
                }
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_reports_no_load_until_it_has_enough_samples() {
        let mut average = Average::default();
        for _ in 1..SAMPLES_MIN {
            average.add(900);
            assert_eq!((average.load(), average.take_report()), (None, false));
        }
        average.add(900);
        assert_eq!((average.load(), average.take_report()), (Some(900), true));
    }

    #[test]
    fn a_short_spike_is_not_reported() {
        let mut average = Average::default();
        (0..SAMPLES).for_each(|_| average.add(1000));
        assert!(average.take_report());
        average.add(3000);
        assert_eq!((average.load(), average.take_report()), (Some(1066), false));
        (0..2 * SAMPLES).for_each(|_| average.add(3000));
        assert!(average.take_report() && !average.take_report());
        (0..20 * SAMPLES).for_each(|_| average.add(0));
        assert_eq!((average.load(), average.take_report()), (Some(0), true));
    }
}
