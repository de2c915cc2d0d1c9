//! Slows writers down while they make dead values in blob files faster than the store frees them.
//!
//! Garbage alone is no reason. After a large deletion it exceeds its bound for hours, but the files only shrink.

use cribwork_types::Cf;
use parking_lot::Mutex;
use rocksdb::properties::LIVE_SST_FILES_SIZE;

use super::blob_gc::{BOUND_DIVISOR, COPIED_FACTOR, garbage_bytes};
use super::database::Database;
use super::separation::FAMILIES;

/// The highest pressure from garbage. At 1, followers would stop applying too.
const PRESSURE_MAX: f64 = 0.9;

/// The bytes of a family's files, and of the garbage in them.
#[derive(Clone, Copy)]
struct Usage {
    all_bytes: u64,
    garbage_bytes: u64,
}

#[derive(Default)]
struct Family {
    /// The usage when the garbage rose above its bound, while it stays there.
    excess_since: Option<Usage>,
    pressure: f64,
}

impl Family {
    /// A pass of the collection holds up to `pass_bytes` twice. The pressure rises over as much growth again.
    fn observe(&mut self, now: Usage, pass_bytes: u64) {
        if now.garbage_bytes <= now.all_bytes / BOUND_DIVISOR {
            *self = Self::default();
            return;
        }
        let then = *self.excess_since.get_or_insert(now);
        let grown_bytes = u64::min(
            now.all_bytes.saturating_sub(then.all_bytes),
            now.garbage_bytes.saturating_sub(then.garbage_bytes),
        );
        let excess = grown_bytes.saturating_sub(pass_bytes) as f64 / pass_bytes.max(1) as f64;
        self.pressure = excess.min(PRESSURE_MAX);
    }
}

/// The state of each of [`FAMILIES`].
#[derive(Default)]
pub(super) struct BlobPressure(Mutex<[Family; FAMILIES.len()]>);

impl BlobPressure {
    /// Looks at the files again. `pass_bytes` is what a pass may always copy in a family.
    pub(super) fn update(&self, database: &Database, pass_bytes: impl Fn(Cf) -> u64) {
        for (at, cf) in FAMILIES.into_iter().enumerate() {
            let table_bytes = database.property(cf, LIVE_SST_FILES_SIZE);
            let all_bytes = table_bytes + database.property(cf, c"rocksdb.live-blob-file-size");
            let usage = Usage { all_bytes, garbage_bytes: garbage_bytes(database, cf) };
            self.0.lock()[at].observe(usage, pass_bytes(cf).max(COPIED_FACTOR * table_bytes));
        }
    }

    pub(super) fn pressure(&self) -> f64 {
        self.0.lock().iter().map(|family| family.pressure).fold(0.0, f64::max)
    }

    /// True if the garbage of a family exceeds its bound.
    pub(super) fn is_over_bound(&self) -> bool {
        self.0.lock().iter().any(|family| family.excess_since.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pressure after each of these sizes of the files and of their garbage.
    fn pressures<const N: usize>(usages: [(u64, u64); N]) -> [f64; N] {
        let mut family = Family::default();
        usages.map(|(all_bytes, garbage_bytes)| {
            family.observe(Usage { all_bytes, garbage_bytes }, 10);
            family.pressure
        })
    }

    #[test]
    fn overwrites_are_paced_while_they_outrun_the_collection() {
        let usages = [(1000, 250), (1010, 260), (1020, 270), (1025, 275), (2000, 1250), (990, 240)];
        assert_eq!(pressures(usages), [0.0, 0.0, 0.0, 0.5, PRESSURE_MAX, 0.0]);
    }

    #[test]
    fn neither_deletions_nor_new_keys_are_paced() {
        assert_eq!(pressures([(1000, 300), (1000, 900)]), [0.0; 2]);
        assert_eq!(pressures([(1000, 600), (2000, 590)]), [0.0; 2]);
    }
}
