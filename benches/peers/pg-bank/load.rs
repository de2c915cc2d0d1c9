//! The closed loop: workers, their measurements, and the report.

use std::time::{Duration, Instant};

use anyhow::Context;
use hdrhistogram::Histogram;
use rand::RngExt;
use rand::rngs::SmallRng;
use serde::Serialize;
use tokio::task::JoinSet;

use crate::Options;
use crate::ledger::Ledger;
use crate::teller::{Teller, Transfer, is_conflict};

/// How long one transfer is tried before it counts as an error.
const TRANSFER_LIMIT: Duration = Duration::from_secs(10);
/// Latencies are kept in microseconds up to this, with three significant digits.
const LATENCY_US_MAX: u64 = 60_000_000;

/// What the run did, named as in the report of `cribwork workload bank`.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    workload: &'static str,
    isolation: &'static str,
    workers: u32,
    /// Until the last transfer that had begun in time was over.
    duration_s: f64,
    /// Transfers that were acknowledged.
    ops: u64,
    ops_per_s: f64,
    /// Transfers that were given up.
    errors: u64,
    /// Latencies of acknowledged transfers, retries included.
    p50_ms: f64,
    p95_ms: f64,
    p99_ms: f64,
    max_ms: f64,
    /// Attempts that lost to another transaction.
    conflicts: u64,
    total_expected: i64,
    total_observed: i64,
    /// Whether something was committed and no money came or went.
    pub(crate) ok: bool,
}

/// Opens the accounts, moves money for the time asked for, and adds up.
pub(crate) async fn run(options: &Options) -> anyhow::Result<Report> {
    let ledger = Ledger::open(&options.connect, options.accounts).await?;
    let mut tellers = Vec::new();
    for _ in 0..options.workers {
        tellers.push(Teller::connect(&options.connect).await?);
    }
    eprintln!("pg-bank: {} accounts, {} workers", options.accounts, options.workers);
    let start = Instant::now();
    let mut workers = JoinSet::new();
    for teller in tellers {
        let until = start + options.duration;
        let worker = Worker { teller, rng: rand::make_rng(), tally: Tally::new()? };
        workers.spawn(worker.run(options.accounts, until));
    }
    let tally = tokio::select! {
        tally = finish(workers) => tally?,
        Err(error) = ledger.watch() => return Err(error),
    };
    let elapsed = start.elapsed();
    eprintln!("pg-bank: the load is over; checking");
    let totals = (ledger.total_expected(), ledger.total().await?);
    Ok(tally.report(options.workers, elapsed, totals))
}

/// Waits for all workers. Any error ends the run, because this benchmark injects no faults.
async fn finish(mut workers: JoinSet<anyhow::Result<Tally>>) -> anyhow::Result<Tally> {
    let mut total = Tally::new()?;
    while let Some(tally) = workers.join_next().await {
        total.merge(&tally.context("a worker panicked")??)?;
    }
    Ok(total)
}

struct Worker {
    teller: Teller,
    rng: SmallRng,
    tally: Tally,
}

impl Worker {
    async fn run(mut self, accounts: i32, until: Instant) -> anyhow::Result<Tally> {
        loop {
            let begun = Instant::now();
            if begun >= until {
                return Ok(self.tally);
            }
            let wanted = Transfer::random(&mut self.rng, accounts);
            if self.carry_out(wanted, begun + TRANSFER_LIMIT).await? {
                self.tally.record(begun.elapsed());
            } else {
                self.tally.errors += 1;
            }
        }
    }

    /// Retries a transfer while it conflicts. Returns false on timeout.
    async fn carry_out(&mut self, wanted: Transfer, deadline: Instant) -> anyhow::Result<bool> {
        let mut retries = 0;
        while let Err(error) = self.teller.attempt(wanted).await {
            if !is_conflict(&error) {
                return Err(error);
            }
            self.tally.conflicts += 1;
            if Instant::now() >= deadline {
                return Ok(false);
            }
            let longest = longest_pause_us(retries);
            let pause_us = self.rng.random_range(longest / 2..=longest);
            tokio::time::sleep(Duration::from_micros(pause_us)).await;
            retries += 1;
        }
        Ok(true)
    }
}

/// Grows up to 64 ms; the pauses of Cribwork's bank.
fn longest_pause_us(retries: u32) -> u64 {
    1000 << retries.min(6)
}

/// Counts of one worker, or of all.
struct Tally {
    latency_us: Histogram<u64>,
    conflicts: u64,
    errors: u64,
}

impl Tally {
    fn new() -> anyhow::Result<Tally> {
        let latency_us = Histogram::new_with_bounds(1, LATENCY_US_MAX, 3)?;
        Ok(Tally { latency_us, conflicts: 0, errors: 0 })
    }

    fn record(&mut self, latency: Duration) {
        self.latency_us.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
    }

    fn merge(&mut self, other: &Tally) -> anyhow::Result<()> {
        self.latency_us.add(&other.latency_us)?;
        self.conflicts += other.conflicts;
        self.errors += other.errors;
        Ok(())
    }

    fn report(&self, workers: u32, elapsed: Duration, (expected, observed): (i64, i64)) -> Report {
        let ms = |quantile: f64| self.latency_us.value_at_quantile(quantile) as f64 / 1e3;
        let ops = self.latency_us.len();
        Report {
            workload: "bank",
            isolation: "serializable",
            workers,
            duration_s: elapsed.as_secs_f64(),
            ops,
            ops_per_s: ops as f64 / elapsed.as_secs_f64(),
            errors: self.errors,
            p50_ms: ms(0.50),
            p95_ms: ms(0.95),
            p99_ms: ms(0.99),
            max_ms: self.latency_us.max() as f64 / 1e3,
            conflicts: self.conflicts,
            total_expected: expected,
            total_observed: observed,
            ok: ops > 0 && observed == expected,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_64_ms() {
        let pauses: Vec<_> = [0, 1, 6, 7, 1000].into_iter().map(longest_pause_us).collect();
        assert_eq!(pauses, [1000, 2000, 64_000, 64_000, 64_000]);
    }

    #[test]
    fn tallies_add_up() {
        let mut total = Tally::new().expect("valid bounds");
        for latency_ms in [1, 2, 3, 100] {
            let mut one = Tally::new().expect("valid bounds");
            one.record(Duration::from_millis(latency_ms));
            (one.conflicts, one.errors) = (2, 1);
            total.merge(&one).expect("equal bounds");
        }
        let report = total.report(4, Duration::from_secs(2), (3000, 3000));
        assert_eq!((report.ops, report.conflicts, report.errors), (4, 8, 4));
        assert_eq!((report.ops_per_s, report.ok), (2.0, true));
        assert!((1.9..2.1).contains(&report.p50_ms) && report.p99_ms > 99.0, "{report:?}");
    }

    #[test]
    fn a_wrong_total_or_an_idle_run_proves_nothing() {
        let mut tally = Tally::new().expect("valid bounds");
        assert!(!tally.report(1, Duration::from_secs(1), (3000, 3000)).ok);
        tally.record(Duration::from_millis(1));
        assert!(!tally.report(1, Duration::from_secs(1), (3000, 2999)).ok);
    }
}
