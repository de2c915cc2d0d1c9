//! The random numbers of the test runtimes.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use cribwork_types::SplitMix64;

thread_local! {
    /// The last default seed used on this thread.
    static LAST_SEED: Cell<u64> = const { Cell::new(0) };
}

/// A [`SplitMix64`] that can be shared between threads.
#[derive(Debug)]
pub(crate) struct SharedRandom(AtomicU64);

impl SharedRandom {
    /// Without a seed, uses the next one of this thread. The nodes of a test then get different numbers, and the
    /// same ones in every run, because each test has its own thread.
    pub(crate) fn new(seed: Option<u64>) -> Self {
        let seed = seed.unwrap_or_else(|| {
            LAST_SEED.set(LAST_SEED.get() + 1);
            LAST_SEED.get()
        });
        Self(AtomicU64::new(seed))
    }

    pub(crate) fn next_u64(&self) -> u64 {
        SplitMix64::new(self.0.fetch_add(SplitMix64::STEP, Ordering::Relaxed)).next_u64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_seeds_differ_within_a_thread_and_repeat_across_threads() {
        let draw_two = || [(); 2].map(|()| SharedRandom::new(None).next_u64());
        let [first, second] = [(); 2].map(|()| std::thread::spawn(draw_two).join().unwrap());
        assert_ne!(first[0], first[1]);
        assert_eq!(first, second);
    }

    #[test]
    fn an_explicit_seed_gives_its_sequence() {
        let (shared, mut plain) = (SharedRandom::new(Some(7)), SplitMix64::new(7));
        assert!((0..3).all(|_| shared.next_u64() == plain.next_u64()));
    }
}
