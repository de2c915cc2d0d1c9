//! Counts and latencies of a closed-loop load.

use std::time::Duration;

use anyhow::Context;
use hdrhistogram::Histogram;
use serde::Serialize;
use tokio::task::JoinSet;

/// Latencies are kept in microseconds up to this, with three significant digits.
const LATENCY_US_MAX: u64 = 60_000_000;

/// The counts of one worker, or of all.
pub struct Tally {
    latency_us: Histogram<u64>,
    /// Failed operations.
    pub errors: u64,
    /// Attempts that lost a conflict.
    pub conflicts: u64,
    /// Transfers that were complete without a commit.
    pub declined: u64,
    /// Gets that found a value.
    pub found: u64,
}

/// The fields of every report. Latencies are those of successful operations, including retries.
#[derive(Debug, Serialize)]
pub struct Summary {
    duration_s: f64,
    pub(crate) ops: u64,
    ops_per_s: f64,
    errors: u64,
    p50_ms: f64,
    p95_ms: f64,
    p99_ms: f64,
    max_ms: f64,
}

impl Default for Tally {
    fn default() -> Self {
        let latency_us =
            Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the bounds are valid");
        Self { latency_us, errors: 0, conflicts: 0, declined: 0, found: 0 }
    }
}

impl Tally {
    /// Counts a successful operation.
    pub fn record(&mut self, latency: Duration) {
        self.latency_us.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
    }

    /// Waits for all workers, and adds up their tallies.
    ///
    /// # Errors
    /// The first error of a worker.
    pub async fn collect(mut workers: JoinSet<anyhow::Result<Self>>) -> anyhow::Result<Self> {
        let mut total = Self::default();
        while let Some(tally) = workers.join_next().await {
            let tally = tally.context("a worker panicked")??;
            total.latency_us.add(&tally.latency_us)?;
            total.errors += tally.errors;
            total.conflicts += tally.conflicts;
            total.declined += tally.declined;
            total.found += tally.found;
        }
        Ok(total)
    }

    /// Summarises a load that took `elapsed`, until its last operation ended.
    pub fn summary(&self, elapsed: Duration) -> Summary {
        let ms = |quantile: f64| self.latency_us.value_at_quantile(quantile) as f64 / 1e3;
        let ops = self.latency_us.len();
        Summary {
            duration_s: elapsed.as_secs_f64(),
            ops,
            ops_per_s: ops as f64 / elapsed.as_secs_f64(),
            errors: self.errors,
            p50_ms: ms(0.50),
            p95_ms: ms(0.95),
            p99_ms: ms(0.99),
            max_ms: self.latency_us.max() as f64 / 1e3,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tallies_add_up() {
        let mut workers = JoinSet::new();
        for latency_ms in [1, 2, 3, 100] {
            let mut one = Tally { errors: 1, conflicts: 2, found: 3, ..Tally::default() };
            one.record(Duration::from_millis(latency_ms));
            workers.spawn(async { Ok(one) });
        }
        let total = Tally::collect(workers).await.unwrap();
        assert_eq!((total.conflicts, total.found), (8, 12));
        let summary = total.summary(Duration::from_secs(2));
        assert_eq!((summary.ops, summary.errors, summary.ops_per_s), (4, 4, 2.0));
        assert!((1.9..2.1).contains(&summary.p50_ms) && summary.p99_ms > 99.0, "{summary:?}");
    }
}
