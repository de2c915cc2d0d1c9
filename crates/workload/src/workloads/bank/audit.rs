//! Reads the ledger: totals at snapshots while the load runs, everything at one timestamp after it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use cribwork_client::bulk::Retry;
use cribwork_client::{Client, ClientError, Snapshot};
use cribwork_types::{Runtime, Timestamp};
use futures::{StreamExt, stream};

use super::checker::{Checker, Findings};
use super::ledger::{Ledger, Row};
use super::worker::Record;

/// Delay between snapshots.
const SNAPSHOT_PERIOD: Duration = Duration::from_millis(500);
/// Number of accounts read per batch.
const READ_BATCH: u32 = 4096;
/// Number of accounts scanned concurrently.
const SCAN_CONCURRENCY: usize = 16;
/// How long to retry the final read of the ledger.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of wrong totals to keep.
const WRONG_MAX: usize = 5;

/// The results of the snapshot reads during the load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SnapshotTotals {
    /// Number of snapshots read.
    pub(super) read: u64,
    /// The first few snapshots with a wrong total.
    pub(super) wrong: Vec<(Timestamp, i64)>,
}

impl SnapshotTotals {
    fn add(&mut self, ts: Timestamp, total: i64, expected: i64) {
        self.read += 1;
        if total != expected && self.wrong.len() < WRONG_MAX {
            self.wrong.push((ts, total));
        }
    }
}

/// Periodically reads the total at a new snapshot, until the future is dropped.
pub(super) async fn watch_totals(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    ledger: &Ledger,
    totals: &mut SnapshotTotals,
) -> Infallible {
    loop {
        match total(client, ledger).await {
            Ok((ts, total)) => totals.add(ts, total, ledger.total()),
            // The cluster may be temporarily unavailable; the next snapshot may succeed.
            Err(error) => tracing::debug!(%error, "a snapshot could not be read"),
        }
        runtime.sleep(SNAPSHOT_PERIOD).await;
    }
}

/// Reads the sum of all balances at a new snapshot.
pub(super) async fn total(
    client: &Client,
    ledger: &Ledger,
) -> Result<(Timestamp, i64), ClientError> {
    let ts = client.timestamp().await?;
    let snapshot = client.snapshot(ts);
    let mut total = 0;
    for first in (0..ledger.accounts()).step_by(READ_BATCH as usize) {
        let last = (first + READ_BATCH).min(ledger.accounts());
        let keys = (first..last).map(|account| ledger.account_key(account));
        for (key, value) in snapshot.batch_get(keys).await? {
            if let Some(Row::Balance(balance)) = ledger.parse(&key, &value) {
                total += balance;
            }
        }
    }
    Ok((ts, total))
}

/// Reads all balances and receipts at one timestamp and checks them.
///
/// # Errors
/// [`ClientError`] if they could not be read within a minute.
pub(super) async fn audit(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    ledger: &Ledger,
    records: &[Record],
    receipts: bool,
) -> Result<Findings, ClientError> {
    let deadline = runtime.now() + AUDIT_TIMEOUT;
    // Each retry starts over, because a partial ledger cannot be checked.
    Retry::until(&**runtime, deadline)
        .run(|| async {
            let snapshot = client.snapshot(client.timestamp().await?);
            let mut checker = Checker::new(ledger, records, receipts);
            let mut accounts = stream::iter(0..ledger.accounts())
                .map(|account| read_account(&snapshot, ledger, account))
                .buffer_unordered(SCAN_CONCURRENCY);
            while let Some(outcome) = accounts.next().await {
                let (account, rows) = outcome?;
                rows.into_iter().for_each(|row| checker.row(account, row));
            }
            Ok(checker.finish())
        })
        .await
}

async fn read_account(
    snapshot: &Snapshot,
    ledger: &Ledger,
    account: u32,
) -> Result<(u32, Vec<Option<Row>>), ClientError> {
    let (mut rows, mut walk) = (Vec::new(), snapshot.scan_pages(ledger.account_span(account)));
    while let Some(page) = walk.next().await? {
        rows.extend(page.iter().map(|(key, value)| ledger.parse(key, value)));
    }
    Ok((account, rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_total_is_kept() {
        let mut totals = SnapshotTotals::default();
        totals.add(Timestamp(1), 3000, 3000);
        totals.add(Timestamp(2), 2995, 3000);
        assert_eq!(totals, SnapshotTotals { read: 2, wrong: vec![(Timestamp(2), 2995)] });
    }
}
