//! Tells a snapshot whether the engine's locks and commit records are still those that it sees.
//!
//! This is a sequence lock. A snapshot notes the generation before it is taken. It consults a cache first, and checks
//! the generation afterwards.

use std::sync::atomic::Ordering;

use cribwork_types::mutant;

use crate::sync::AtomicU64;

/// The bits below this one count the changes in progress, and the others the completed ones.
const COMPLETED: u64 = 1 << 16;

/// Counts the changes to the engine's `lock` and `write` column families.
#[derive(Default)]
pub(super) struct Generations(AtomicU64);

/// A period without changes.
#[derive(Clone, Copy)]
pub(super) struct Generation(u64);

impl Generations {
    /// The current generation; `None` during a change.
    pub(super) fn current(&self) -> Option<Generation> {
        let now = self.0.load(Ordering::SeqCst);
        now.is_multiple_of(COMPLETED).then_some(Generation(now))
    }

    /// True if no change has begun since `generation`.
    pub(super) fn is_current(&self, generation: Generation) -> bool {
        self.0.load(Ordering::SeqCst) == generation.0 || mutant!("cache-serves-old-snapshot")
    }

    /// Runs `change`, which must update both the engine and the caches. After an error the engine's contents are
    /// unknown, so no generation follows.
    pub(super) fn change<E>(&self, change: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        self.0.fetch_add(1, Ordering::SeqCst);
        change()?;
        self.0.fetch_add(COMPLETED - 1, Ordering::SeqCst);
        Ok(())
    }
}
