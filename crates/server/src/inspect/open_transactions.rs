//! The transactions that hold locks in the ranges that this node leads.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_mvcc::{Lock, LockKind};
use cribwork_proto::cribwork::inspect::{OpenTransaction, OpenTransactions};
use cribwork_rpc::ServerError;
use cribwork_types::{Cf, KeyRange, RangeId, Timestamp, key};

use crate::state::{NodeState, RunningStore};

/// A scan ends after this many locks, or this many bytes of them.
const LOCKS_MAX: usize = 50_000;
const LOCK_BYTES_MAX: usize = 16 << 20;
const TRANSACTIONS_MAX: usize = 256;
/// Ranges that are named for one transaction.
const RANGES_MAX: usize = 8;

/// Visits the locks in the ranges that this node leads, in key order, each with its encoded key: all of them, or `only`
/// those of one transaction. Returns true if it stopped at a limit. It may wait for the disk.
pub(super) fn scan(
    node: &NodeState,
    only: Option<Timestamp>,
    mut visit: impl FnMut(&[u8], Lock, RangeId),
) -> Result<bool, ServerError> {
    let (running, snapshot, all) = (node.running()?, node.engine.snapshot(), KeyRange::all());
    let mut cursor = snapshot.cursor(Cf::Lock, &all);
    let (mut more, mut locks, mut bytes) = (cursor.seek_to_first()?, 0, 0);
    while more && locks < LOCKS_MAX && bytes < LOCK_BYTES_MAX {
        let mut is_counted = only.is_none();
        // A follower may still have locks that its leader has removed.
        if let Some(replica) = running.multi.replica_for_key(cursor.key()).filter(|it| it.leads()) {
            let lock = Lock::decode(Bytes::copy_from_slice(cursor.value()))?;
            if only.is_none_or(|start_ts| start_ts == lock.start_ts) {
                is_counted = true;
                visit(cursor.key(), lock, replica.range_id());
            }
        }
        if is_counted {
            (locks, bytes) = (locks + 1, bytes + cursor.key().len() + cursor.value().len());
        }
        more = cursor.next()?;
    }
    Ok(more)
}

/// Lists the oldest transactions. It may wait for the disk.
pub(crate) fn list(
    node: &NodeState,
    running: &RunningStore,
) -> Result<OpenTransactions, ServerError> {
    let mut found = BTreeMap::<u64, OpenTransaction>::new();
    let more = scan(node, None, |encoded_key, lock, range| {
        add(found.entry(lock.start_ts.get()).or_default(), &lock, encoded_key, range.get());
    })?;
    let truncated = more || found.len() > TRANSACTIONS_MAX;
    let with_owner = |it: OpenTransaction| OpenTransaction {
        owner: running.kv.transaction_owner(Timestamp(it.start_ts)).unwrap_or_default(),
        ..it
    };
    let transactions = found.into_values().take(TRANSACTIONS_MAX).map(with_owner).collect();
    Ok(OpenTransactions { transactions, truncated })
}

fn add(transaction: &mut OpenTransaction, lock: &Lock, encoded_key: &[u8], range: u64) {
    transaction.start_ts = lock.start_ts.get();
    transaction.locks += 1;
    transaction.prewritten += u64::from(lock.kind != LockKind::Pessimistic);
    if transaction.ranges.len() < RANGES_MAX && !transaction.ranges.contains(&range) {
        transaction.ranges.push(range);
    }
    // Heartbeats extend only the primary lock.
    if key::encode(&lock.primary) == encoded_key {
        let expires_ms = lock.start_ts.physical_ms().saturating_add(lock.ttl_ms);
        transaction.expires_ms = transaction.expires_ms.max(Some(expires_ms));
    }
}
