//! The load of `cribwork workload bank --receipts off`, for other systems.
//!
//! Each worker keeps one transfer in flight, and retries conflicts with the backoff of `Client::transact`. The total is
//! checked during the load and at its end.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use anyhow::ensure;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::tally::{Summary, Tally};

/// The initial balance of every account.
pub const OPENING_BALANCE: i64 = 1000;
/// The largest amount of a transfer.
const AMOUNT_MAX: i64 = 100;
/// How long a transfer is retried before it counts as an error.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks of the total during the load.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The size of the load.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Load {
    /// Concurrent transfers.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub workers: u32,
    /// Load time, without setup and the final check.
    #[arg(long, default_value = "10s", value_parser = humantime::parse_duration)]
    pub duration: Duration,
    /// Number of accounts.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(i32).range(2..=1_000_000))]
    pub accounts: i32,
}

/// A transfer between two different accounts.
#[derive(Clone, Copy, Debug)]
pub struct Transfer {
    /// The account that pays.
    pub from: i32,
    /// The account that receives.
    pub to: i32,
    /// The amount to move.
    pub amount: i64,
}

impl Transfer {
    fn random(rng: &mut impl Rng, accounts: i32) -> Self {
        let from = rng.random_range(0..accounts);
        let other = rng.random_range(0..accounts - 1);
        let to = other + i32::from(other >= from);
        Self { from, to, amount: rng.random_range(1..=AMOUNT_MAX) }
    }

    /// The balances after the transfer. An empty account pays nothing, but its transaction counts like any other.
    pub fn apply(self, from: i64, to: i64) -> (i64, i64) {
        let amount = self.amount.min(from).max(0);
        (from - amount, to + amount)
    }
}

/// The outcome of one attempt at a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// The transfer is durable.
    Committed,
    /// The transaction lost a conflict and changed nothing.
    Conflict,
    /// The payer lacks the amount, so a transfer without a read changed nothing. It is complete, and not retried.
    Declined,
}

/// A connection to a system whose accounts exist.
pub trait Session: Send + 'static {
    /// Runs the transfer as one transaction, isolated from the other transfers.
    fn attempt(&mut self, wanted: Transfer)
    -> impl Future<Output = anyhow::Result<Attempt>> + Send;

    /// Adds up all balances at one snapshot.
    fn total(&mut self) -> impl Future<Output = anyhow::Result<i64>>;
}

/// The result of a run whose checks passed.
#[derive(Debug, Serialize)]
pub struct Report {
    workload: &'static str,
    isolation: &'static str,
    workers: usize,
    #[serde(flatten)]
    summary: Summary,
    committed: u64,
    conflicts: u64,
    total_expected: i64,
    total_observed: i64,
    ok: bool,
}

/// Runs one worker on each of `sessions`, and checks the total through `checker`.
///
/// # Errors
/// If the total is wrong, nothing was committed, or a request failed: this benchmark injects no faults.
pub async fn run<S: Session>(
    load: Load,
    sessions: Vec<S>,
    mut checker: S,
) -> anyhow::Result<Report> {
    let (start, workers) = (Instant::now(), sessions.len());
    let total_expected = i64::from(load.accounts) * OPENING_BALANCE;
    let until = start + load.duration;
    let tasks: JoinSet<_> = sessions.into_iter().map(|it| work(it, load.accounts, until)).collect();
    let tally = tokio::select! {
        tally = Tally::collect(tasks) => tally?,
        Err(error) = watch_total(&mut checker, total_expected) => return Err(error),
    };
    let summary = tally.summary(start.elapsed());
    let committed = summary.ops - tally.declined;
    ensure!(committed > 0, "no transfer was committed");
    Ok(Report {
        workload: "bank",
        isolation: "serializable",
        workers,
        summary,
        committed,
        conflicts: tally.conflicts,
        total_expected,
        total_observed: check_total(&mut checker, total_expected).await?,
        ok: true,
    })
}

async fn check_total(session: &mut impl Session, expected: i64) -> anyhow::Result<i64> {
    let total = session.total().await?;
    ensure!(total == expected, "the total is {total}, not {expected}");
    Ok(total)
}

async fn watch_total(session: &mut impl Session, expected: i64) -> anyhow::Result<Infallible> {
    loop {
        check_total(session, expected).await?;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn work(mut session: impl Session, accounts: i32, until: Instant) -> anyhow::Result<Tally> {
    let (mut rng, mut tally): (SmallRng, _) = (rand::make_rng(), Tally::default());
    'transfers: while Instant::now() < until {
        let (wanted, begun) = (Transfer::random(&mut rng, accounts), Instant::now());
        let mut retries = 0;
        loop {
            let attempt = session.attempt(wanted).await?;
            if attempt != Attempt::Conflict {
                tally.declined += u64::from(attempt == Attempt::Declined);
                break;
            }
            tally.conflicts += 1;
            if begun.elapsed() >= TRANSFER_TIMEOUT {
                tally.errors += 1;
                continue 'transfers;
            }
            let longest = longest_pause_us(retries);
            let pause = Duration::from_micros(rng.random_range(longest / 2..=longest));
            tokio::time::sleep(pause).await;
            retries += 1;
        }
        tally.record(begun.elapsed());
    }
    Ok(tally)
}

/// Doubles from 2 ms, up to 50 ms.
fn longest_pause_us(retries: u32) -> u64 {
    (2000 << retries.min(5)).min(50_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Commits and declines transfers in turn, each after a conflict, and reports a fixed total.
    struct Fake {
        total: i64,
        attempts: u64,
    }

    impl Session for Fake {
        async fn attempt(&mut self, _: Transfer) -> anyhow::Result<Attempt> {
            self.attempts += 1;
            Ok(match self.attempts % 4 {
                2 => Attempt::Committed,
                0 => Attempt::Declined,
                _ => Attempt::Conflict,
            })
        }

        async fn total(&mut self) -> anyhow::Result<i64> {
            Ok(self.total)
        }
    }

    async fn run_fake(total: i64, duration: Duration) -> anyhow::Result<Report> {
        let fake = || Fake { total, attempts: 0 };
        run(Load { workers: 2, duration, accounts: 3 }, vec![fake(), fake()], fake()).await
    }

    #[tokio::test]
    async fn conflicts_are_retried_and_counted() {
        let report = run_fake(3000, Duration::from_secs(1)).await.unwrap();
        assert_eq!(report.conflicts, report.summary.ops);
        // Each of the two workers may end between a commit and a decline.
        assert!(report.committed * 2 - report.summary.ops <= 2, "{report:?}");
    }

    #[tokio::test]
    async fn a_wrong_total_or_an_idle_run_fails() {
        let wrong = run_fake(2999, Duration::from_secs(1)).await.unwrap_err();
        assert_eq!(wrong.to_string(), "the total is 2999, not 3000");
        let idle = run_fake(3000, Duration::ZERO).await.unwrap_err();
        assert_eq!(idle.to_string(), "no transfer was committed");
    }

    #[test]
    fn pauses_grow_up_to_50_ms() {
        assert_eq!([0, 1, 4, 5, 1000].map(longest_pause_us), [2000, 4000, 32_000, 50_000, 50_000]);
    }

    #[test]
    fn a_transfer_is_between_two_accounts() {
        let mut rng: SmallRng = rand::make_rng();
        for accounts in [2, 3, 1000] {
            for _ in 0..1000 {
                let Transfer { from, to, amount } = Transfer::random(&mut rng, accounts);
                assert!(from != to && (0..accounts).contains(&from) && (0..accounts).contains(&to));
                assert!((1..=AMOUNT_MAX).contains(&amount));
            }
        }
    }

    #[test]
    fn an_account_is_not_overdrawn() {
        let transfer = Transfer { from: 0, to: 1, amount: 70 };
        assert_eq!([100, 30, 0].map(|from| transfer.apply(from, 5)), [(30, 75), (0, 35), (0, 5)]);
    }
}
