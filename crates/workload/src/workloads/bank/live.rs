//! A bank that runs without end, slowly enough for a person to follow the Raft log of its busiest range.
//!
//! It writes no receipts and keeps only counters, so its memory is constant and garbage collection bounds its data.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use cribwork_client::Client;
use cribwork_types::{KeyRange, RangeId, Runtime, Timestamp, key};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::ledger::{Ledger, Transfer};
use super::worker::TransferWorker;
use super::{ACCOUNTS_MAX, BankMethod, BankOptions, TAG, audit, open_accounts};
use crate::WorkloadError;
use crate::drive::{Outcome, Worker};
use crate::keyspace::KeySpace;
use crate::options::check_bounds;
use crate::setup::run_number;

/// Time between the starts of two transfers.
const TRANSFER_PERIOD: Duration = Duration::from_millis(100);
/// One in this many transfers is between any two accounts. The others stay in the busiest range.
const WIDE_EVERY: u64 = 5;
/// Transfers that [`LiveBank::burst`] starts.
const BURST: usize = 4;
/// No transfer starts while this many wait for the cluster.
const IN_FLIGHT_MAX: usize = 64;
/// Every audit reads all accounts, so a live bank has at most this many.
const LIVE_ACCOUNTS_MAX: u32 = 10_000;
/// Delay between audits.
const AUDIT_PERIOD: Duration = Duration::from_secs(1);
/// The period over which the rate is measured.
const RATE_PERIOD: Duration = Duration::from_secs(2);

/// What a [`LiveBank`] has done so far.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct LiveBankStatus {
    /// Number of accounts.
    pub accounts: u32,
    /// The sum of the opening balances.
    pub expected_total: i64,
    /// The sum that the last audit read.
    pub total: Option<i64>,
    /// When that audit ended, on the runtime's monotonic clock.
    pub audited_at: Option<Duration>,
    /// Number of completed audits.
    pub audits: u64,
    /// Number of acknowledged transfers.
    pub transfers: u64,
    /// Their recent rate.
    pub transfers_per_second: f64,
    /// Number of transfers that failed or have an unknown outcome.
    pub errors: u64,
    /// Number of audits that read a wrong total.
    pub violations: u64,
    /// A description of the last of those.
    pub last_violation: Option<String>,
    /// The range that gets most of the transfers.
    pub busiest_range: Option<RangeId>,
}

impl LiveBankStatus {
    fn add_audit(&mut self, ts: Timestamp, total: i64, now: Duration) {
        self.audits += 1;
        (self.total, self.audited_at) = (Some(total), Some(now));
        if total != self.expected_total {
            self.violations += 1;
            self.last_violation = Some(format!(
                "the total at timestamp {ts} is {total}, not {}",
                self.expected_total
            ));
        }
    }
}

/// A bank with about ten transfers and one audit per second.
pub struct LiveBank {
    client: Client,
    runtime: Arc<dyn Runtime>,
    ledger: Arc<Ledger>,
    options: BankOptions,
    status: Mutex<LiveBankStatus>,
    burst: Notify,
}

impl LiveBank {
    /// Creates up to 10,000 accounts. It splits no range: the accounts lie in those that [`super::run_bank`] creates
    /// for the same options.
    ///
    /// # Errors
    /// [`WorkloadError`] if an option is invalid or the accounts cannot be written.
    pub async fn open(
        client: &Client,
        runtime: &Arc<dyn Runtime>,
        options: &BankOptions,
    ) -> Result<Self, WorkloadError> {
        options.common.check()?;
        check_bounds("accounts", options.accounts, 2, ACCOUNTS_MAX)?;
        let accounts = options.accounts.min(LIVE_ACCOUNTS_MAX);
        let space = KeySpace::new(TAG, options.common.ranges);
        let ledger = Arc::new(Ledger::new(space, run_number(client, runtime).await?, accounts));
        open_accounts(client, runtime, &ledger).await?;
        let status =
            LiveBankStatus { accounts, expected_total: ledger.total(), ..Default::default() };
        Ok(Self {
            client: client.clone(),
            runtime: runtime.clone(),
            ledger,
            options: BankOptions { accounts, receipts: false, ..options.clone() },
            status: Mutex::new(status),
            burst: Notify::new(),
        })
    }

    /// The counters and the last audit.
    pub fn status(&self) -> LiveBankStatus {
        self.status.lock().clone()
    }

    /// Starts a few extra transfers in the busiest range now.
    pub fn burst(&self) {
        self.burst.notify_one();
    }

    /// Runs transfers and audits until the future is dropped. It continues after an outage of any length.
    pub async fn run(&self) -> Infallible {
        tokio::select! {
            biased;
            never = self.run_transfers() => never,
            never = self.run_audits() => never,
            never = self.measure_rate() => never,
        }
    }

    /// An open loop, so that transfers that wait for a failed node do not delay the others.
    async fn run_transfers(&self) -> Infallible {
        let mut in_flight = FuturesUnordered::new();
        let (mut tick, mut ticks) = (self.runtime.sleep(TRANSFER_PERIOD), 0_u64);
        loop {
            let (count, is_wide) = tokio::select! {
                biased;
                Some(()) = in_flight.next() => continue,
                () = self.burst.notified() => (BURST, false),
                () = &mut tick => {
                    tick = self.runtime.sleep(TRANSFER_PERIOD);
                    ticks += 1;
                    (1, ticks.is_multiple_of(WIDE_EVERY))
                }
            };
            for _ in 0..count.min(IN_FLIGHT_MAX - in_flight.len()) {
                in_flight.push(self.transfer(is_wide));
            }
        }
    }

    async fn transfer(&self, is_wide: bool) {
        let Self { client, runtime, ledger, options, .. } = self;
        // A worker records every attempt, so each transfer gets a new one.
        let (method, seed) = (BankMethod::Interactive, runtime.random_u64());
        let mut worker = TransferWorker::new(client, runtime, ledger, options, method, (seed, 0));
        let (mut transfer, _) = Worker::next(&mut worker);
        if !is_wide {
            transfer = in_first_range(transfer, options.accounts, options.common.ranges);
        }
        match worker.run(transfer).await {
            Outcome::Done => self.status.lock().transfers += 1,
            Outcome::Failed(_) | Outcome::Unknown => self.status.lock().errors += 1,
        }
    }

    async fn run_audits(&self) -> Infallible {
        let from_first = KeyRange::new(key::encode(&self.ledger.account_key(0)), "");
        loop {
            // Splits and merges change which range holds the first accounts.
            if let Ok(ranges) = self.client.ranges(from_first.clone(), 1).await
                && let Some(first) = ranges.first()
            {
                self.status.lock().busiest_range = Some(first.range.id);
            }
            match audit::total(&self.client, &self.ledger).await {
                Ok((ts, total)) => self.status.lock().add_audit(ts, total, self.runtime.now()),
                Err(error) => tracing::debug!(%error, "an audit could not read the accounts"),
            }
            self.runtime.sleep(AUDIT_PERIOD).await;
        }
    }

    async fn measure_rate(&self) -> Infallible {
        loop {
            let (started, before) = (self.runtime.now(), self.status().transfers);
            self.runtime.sleep(RATE_PERIOD).await;
            let elapsed = self.runtime.now().saturating_sub(started).max(RATE_PERIOD);
            let rate = (self.status().transfers - before) as f64 / elapsed.as_secs_f64();
            self.status.lock().transfers_per_second = rate;
        }
    }
}

/// Maps a transfer to two different accounts of the first range, or to the first two if that range has only one.
fn in_first_range(transfer: Transfer, accounts: u32, ranges: u32) -> Transfer {
    let count = (accounts / ranges).max(2);
    let from = transfer.from % count;
    Transfer { from, to: (from + 1 + transfer.to % (count - 1)) % count, ..transfer }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_outlasts_later_audits() {
        let mut status = LiveBankStatus { expected_total: 3000, ..Default::default() };
        for (second, total) in [(1, 3000), (2, 2995), (3, 3000)] {
            status.add_audit(Timestamp(second), total, Duration::from_secs(second));
        }
        assert_eq!((status.audits, status.violations, status.total), (3, 1, Some(3000)));
        assert_eq!(status.audited_at, Some(Duration::from_secs(3)));
        assert!(status.last_violation.unwrap().ends_with("is 2995, not 3000"));
    }

    #[test]
    fn narrow_transfers_use_two_accounts_of_the_first_range() {
        let ledger = Ledger::new(KeySpace::new(TAG, 16), Timestamp(1), 100);
        for pair in 0..10_000 {
            let wide = Transfer { from: pair / 100, to: pair % 100, amount: 7 };
            let Transfer { from, to, amount } = in_first_range(wide, 100, 16);
            assert_ne!(from, to);
            assert_eq!((ledger.slot(from), ledger.slot(to), amount), (0, 0, 7));
            let sparse = in_first_range(wide, 100, 4096);
            assert_eq!(sparse.from + sparse.to, 1);
        }
    }
}
