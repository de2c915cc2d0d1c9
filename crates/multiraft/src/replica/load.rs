//! The load on a range, counted at its replica by request handlers.
//!
//! Each request costs one relaxed addition to memory that only this range uses. Keys are sampled only on demand, one
//! per fixed amount of load, so requests are sampled in proportion to their cost.

use std::sync::atomic::{AtomicU64, Ordering};

use cribwork_router::LoadSample;
use parking_lot::Mutex;

/// The number of payload bytes that count as much as one request.
pub const REQUEST_BYTES: u64 = 4096;
/// The maximum number of samples kept between two collections.
const SAMPLES_MAX: usize = 128;

/// The meter of one replica.
#[derive(Debug, Default)]
pub struct LoadMeter {
    /// Bytes since the last [`LoadMeter::take`], including [`REQUEST_BYTES`] for each request.
    work: AtomicU64,
    /// Work after which a sample is kept; 0 for never.
    sample_every: AtomicU64,
    samples: Mutex<Vec<LoadSample>>,
}

impl LoadMeter {
    /// Counts a served request that read or wrote `bytes`. Calls `touched` only if a sample is due.
    #[inline]
    pub fn count(&self, bytes: usize, touched: impl FnOnce() -> Option<LoadSample>) {
        let work = REQUEST_BYTES + bytes as u64;
        let before = self.work.fetch_add(work, Ordering::Relaxed);
        let every = self.sample_every.load(Ordering::Relaxed);
        if every != 0 && before / every != before.wrapping_add(work) / every {
            self.keep(touched());
        }
    }

    #[cold]
    fn keep(&self, sample: Option<LoadSample>) {
        let mut samples = self.samples.lock();
        if samples.len() < SAMPLES_MAX {
            samples.extend(sample);
        }
    }

    /// Returns the load since the last call, in requests.
    pub fn take(&self) -> u64 {
        match self.work.load(Ordering::Relaxed) {
            // Most ranges are idle, so avoid the write.
            0 => 0,
            _ => self.work.swap(0, Ordering::Relaxed) / REQUEST_BYTES,
        }
    }

    /// Returns the keys sampled since the last call, in order. From now on one sample is kept per `every` requests; 0
    /// turns sampling off.
    pub fn take_samples(&self, every: u64) -> Vec<LoadSample> {
        self.sample_every.store(every * REQUEST_BYTES, Ordering::Relaxed);
        std::mem::take(&mut *self.samples.lock())
    }
}

#[cfg(test)]
mod tests {
    use cribwork_router::KeyForm;

    use super::*;

    #[test]
    fn requests_and_bytes_count_and_keys_are_kept_on_demand() {
        let meter = LoadMeter::default();
        let touched = || LoadSample::new([(&b"k"[..], KeyForm::Plain)]);
        (0..100).for_each(|_| meter.count(0, || unreachable!("sampling is off")));
        meter.count(3 * REQUEST_BYTES as usize, touched);
        assert_eq!(meter.take(), 104);
        assert_eq!((meter.take(), meter.take_samples(10).len()), (0, 0));
        (0..100).for_each(|_| meter.count(0, touched));
        assert_eq!(meter.take_samples(1).len(), 10);
        (0..1000).for_each(|_| meter.count(0, touched));
        assert_eq!(meter.take_samples(0).len(), SAMPLES_MAX);
        meter.count(0, || unreachable!("sampling is off again"));
    }
}
