//! Counts conflicts between transactions by range, for metrics.
//!
//! A store may have ten thousand ranges, too many for a time series each. So only the ranges with the most conflicts
//! among roughly the last thousand are exported. Older conflicts decay, so a range that was contended yesterday gives
//! way to one that is contended now.

use std::collections::HashMap;
use std::fmt;

use cribwork_mvcc::{Conflict, ConflictReason, KeyError, MvccError};
use cribwork_proto::cribwork::inspect::ContendedRange;
use cribwork_types::RangeId;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

/// Number of ranges that are exported.
const EXPORTED: usize = 10;
/// Number of ranges that are tracked. The one with the lowest weight is evicted.
const RANGES_MAX: usize = 1024;
/// Each conflict weighs this much more than the previous one.
const GROWTH: f64 = 1.001;
/// Weights are rescaled at this value, before they lose precision.
const WEIGHT_MAX: f64 = 1e100;

/// How two transactions conflicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConflictKind {
    /// A prewrite or lock request found a newer commit.
    Write,
    /// A request waited for another transaction's lock.
    Wait,
    /// A lock wait closed a cycle.
    Deadlock,
    /// A read refresh found a newer commit.
    Refresh,
}

impl ConflictKind {
    const NAMES: [&str; 4] = ["write_conflict", "lock_wait", "deadlock", "refresh_conflict"];
}

/// True if `error` is a write conflict with another transaction.
pub(crate) fn is_conflict(error: &KeyError) -> bool {
    // A transaction that finds its own rollback record conflicts with no other.
    matches!(error, KeyError::Conflict(Conflict { reason, .. }) if *reason != ConflictReason::SelfRolledBack)
}

/// As [`is_conflict`], for the error of a whole command.
pub(crate) fn has_conflict(error: &MvccError) -> bool {
    matches!(error, MvccError::Key(error) if is_conflict(error))
}

/// Conflict counts by range.
#[derive(Debug)]
pub(crate) struct Contention(Mutex<Table>);

#[derive(Debug)]
struct Table {
    ranges: HashMap<RangeId, Tally>,
    /// The weight of the next conflict.
    weight: f64,
    /// Conflicts in all ranges, including evicted ones.
    total: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    counts: [u64; ConflictKind::NAMES.len()],
    weight: f64,
}

impl Default for Contention {
    fn default() -> Self {
        Self(Mutex::new(Table { ranges: HashMap::new(), weight: 1.0, total: 0 }))
    }
}

impl Contention {
    pub(crate) fn record(&self, range: RangeId, conflict: ConflictKind) {
        let Table { ranges, weight, total } = &mut *self.0.lock();
        *total += 1;
        if ranges.len() >= RANGES_MAX && !ranges.contains_key(&range) {
            let least = ranges.iter().min_by(|a, b| a.1.weight.total_cmp(&b.1.weight));
            if let Some(least) = least.map(|(range, _)| *range) {
                ranges.remove(&least);
            }
        }
        let tally = ranges.entry(range).or_default();
        tally.counts[conflict as usize] += 1;
        tally.weight += *weight;
        *weight *= GROWTH;
        if *weight > WEIGHT_MAX {
            ranges.values_mut().for_each(|tally| tally.weight /= *weight);
            *weight = 1.0;
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.lock().total
    }

    /// The `count` ranges with the most recent conflicts, most first.
    pub(crate) fn most_contended(&self, count: usize) -> Vec<ContendedRange> {
        let describe = |(range, tally): (RangeId, Tally)| {
            let [write_conflicts, lock_waits, deadlocks, refresh_conflicts] = tally.counts;
            ContendedRange {
                range: range.get(),
                write_conflicts,
                lock_waits,
                deadlocks,
                refresh_conflicts,
            }
        };
        self.heaviest(count).into_iter().map(describe).collect()
    }

    fn heaviest(&self, count: usize) -> Vec<(RangeId, Tally)> {
        let mut all: Vec<_> = self.0.lock().ranges.iter().map(|(id, it)| (*id, *it)).collect();
        all.sort_by(|a, b| b.1.weight.total_cmp(&a.1.weight).then(a.0.cmp(&b.0)));
        all.truncate(count);
        all
    }

    /// The exported ranges, ordered by id.
    fn exported(&self) -> Vec<(RangeId, Tally)> {
        let mut all = self.heaviest(EXPORTED);
        all.sort_by_key(|(range, _)| *range);
        all
    }
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Labels {
    range: u64,
    kind: &'static str,
}

impl Collector for Contention {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "Conflicts between transactions, in the most contended ranges";
        let name = "cribwork_kv_contention";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (range, tally) in self.exported() {
            for (kind, count) in ConflictKind::NAMES.into_iter().zip(tally.counts) {
                let labels = Labels { range: range.get(), kind };
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
impl Contention {
    /// The counts of one range, in the order of [`ConflictKind`].
    pub(crate) fn counts(&self, range: RangeId) -> [u64; 4] {
        self.0.lock().ranges.get(&range).copied().unwrap_or_default().counts
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;

    use super::*;

    fn exported(contention: &Contention) -> Vec<u64> {
        contention.exported().into_iter().map(|(range, _)| range.get()).collect()
    }

    #[test]
    fn only_the_most_contended_ranges_are_exported() {
        let contention = Contention::default();
        for conflict in 0..50_000 {
            // Half of the conflicts are in ten ranges, the others in a new range each.
            let range = if conflict % 2 == 0 { 1 + conflict / 2 % 10 } else { 100 + conflict };
            contention.record(RangeId(range), ConflictKind::Write);
        }
        assert_eq!(exported(&contention), (1..=10).collect::<Vec<_>>());
        assert!(contention.0.lock().ranges.len() <= RANGES_MAX);
    }

    #[test]
    fn recent_conflicts_outweigh_old_ones() {
        let contention = Contention::default();
        (0..1_000_000).for_each(|_| contention.record(RangeId(1), ConflictKind::Wait));
        assert_eq!(exported(&contention), [1]);
        for range in 2..=11 {
            (0..1000).for_each(|_| contention.record(RangeId(range), ConflictKind::Wait));
        }
        assert_eq!(exported(&contention), (2..=11).collect::<Vec<_>>());
        contention.record(RangeId(1), ConflictKind::Deadlock);
        assert_eq!(contention.counts(RangeId(1)), [0, 1_000_000, 1, 0], "counts do not decay");
        let most = ContendedRange { range: 11, lock_waits: 1000, ..ContendedRange::default() };
        assert_eq!((contention.most_contended(1), contention.total()), (vec![most], 1_010_001));
    }

    #[test]
    fn each_kind_has_its_line() {
        let (contention, mut registry) =
            (std::sync::Arc::new(Contention::default()), Registry::default());
        registry.register_collector(Box::new(contention.clone()));
        contention.record(RangeId(7), ConflictKind::Deadlock);
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        for line in [
            "# TYPE cribwork_kv_contention counter",
            "cribwork_kv_contention_total{range=\"7\",kind=\"deadlock\"} 1",
            "cribwork_kv_contention_total{range=\"7\",kind=\"refresh_conflict\"} 0",
        ] {
            assert!(text.contains(line), "{line}\n{text}");
        }
    }
}
