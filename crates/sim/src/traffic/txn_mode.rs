//! Transaction modes, and how transactions are recorded in the history.

use bytes::Bytes;
use cribwork_checker::{self as checker, Blob, Op, Step, Txn};
use cribwork_client::{ClientError, Isolation, KvPair, Mode, Transaction, TransactionOptions};
use cribwork_types::Timestamp;

use crate::plan::Modes;
use crate::random::Random;

/// The mode of one transaction.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TxnMode {
    pub(super) options: TransactionOptions,
    /// Percentage of reads that lock their key.
    locked: u64,
    /// Whether those keys are first locked in one batch.
    batches: bool,
}

impl TxnMode {
    /// An optimistic, serializable transaction that locks none of its reads.
    pub(super) fn serializable() -> Self {
        let options =
            TransactionOptions { isolation: Isolation::Serializable, ..Default::default() };
        Self { options, ..Self::default() }
    }

    /// Draws a mode from the run's mix.
    pub(super) fn draw(modes: Modes, random: &mut Random) -> Self {
        let mode = match random.chance(modes.pessimistic) {
            true => Mode::Pessimistic,
            false => Mode::Optimistic,
        };
        let isolation = match random.chance(modes.serializable) {
            true => Isolation::Serializable,
            false => Isolation::Snapshot,
        };
        let locked = match (mode, isolation) {
            // Plain reads see the start timestamp and locking reads the newest value. A mix is not a snapshot.
            (Mode::Pessimistic, Isolation::Snapshot) => *random.pick(&[0, 100]),
            _ => *random.pick(&[0, 50]),
        };
        let batches = mode == Mode::Pessimistic && random.chance(60);
        let options = TransactionOptions { mode, isolation, ..Default::default() };
        Self { options, locked, batches }
    }

    /// Whether the next read locks its key.
    pub(super) fn locks(self, random: &mut Random) -> bool {
        random.chance(self.locked)
    }

    /// If the mode has a batch lock, takes it on the keys of `reads` that are marked as locked. Returns each of those
    /// keys with its value.
    pub(super) async fn lock_batch(
        self,
        transaction: &Transaction,
        reads: impl Iterator<Item = (Bytes, bool)>,
    ) -> Result<Vec<(Bytes, Option<Bytes>)>, ClientError> {
        let keys: Vec<Bytes> = reads.filter_map(|(key, locks)| locks.then_some(key)).collect();
        if !self.batches || keys.is_empty() {
            return Ok(Vec::new());
        }
        let rows = transaction.batch_get_for_update(keys.clone()).await?;
        Ok(keys.into_iter().map(|key| (key.clone(), value_of(&key, &rows))).collect())
    }

    /// The record of a transaction.
    pub(super) fn record(
        self,
        start_ts: Timestamp,
        commit_ts: Option<Timestamp>,
        steps: Vec<Step>,
    ) -> Op {
        Op::Txn(Txn {
            start_ts: start_ts.get(),
            commit_ts: commit_ts.map(Timestamp::get),
            steps,
            isolation: match self.options.isolation {
                Isolation::Snapshot => checker::Isolation::Snapshot,
                Isolation::Serializable => checker::Isolation::Serializable,
            },
            pessimistic: self.options.mode == Mode::Pessimistic,
        })
    }
}

fn value_of(key: &Bytes, rows: &[KvPair]) -> Option<Bytes> {
    rows.iter().find(|(found, _)| found == key).map(|(_, value)| value.clone())
}

/// The steps of a read of `keys` that found `rows`.
pub(super) fn read_steps(keys: Vec<Bytes>, rows: &[KvPair]) -> Vec<Step> {
    let step = |key| Step::Get { value: value_of(&key, rows).map(Blob::from), key: key.into() };
    keys.into_iter().map(step).collect()
}

/// Reads a key, with a lock or without.
pub(super) async fn read(
    transaction: &Transaction,
    key: &Bytes,
    locks: bool,
) -> Result<Option<Bytes>, ClientError> {
    match locks {
        true => transaction.get_for_update(key.clone()).await,
        false => transaction.get(key.clone()).await,
    }
}

/// Commits. Returns the commit timestamp if anything was written or locked.
pub(super) async fn commit(transaction: &Transaction) -> Result<Option<Timestamp>, ClientError> {
    let writes = transaction.writes() > 0;
    let commit_ts = transaction.commit().await?;
    Ok(writes.then_some(commit_ts))
}
