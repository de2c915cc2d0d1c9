//! Frees the keys of a deleted keyspace without destroying their history (decision 0118).
//!
//! Each transactional key gets an ordinary deletion. Chains of backups record it, and garbage collection removes the
//! versions once no cursor needs them. No client of the keyspace can write meanwhile, because its ranges are fenced.

use std::time::Duration;

use bytes::Bytes;
use cribwork_mvcc::{LockInfo, LockKind};
use cribwork_proto::cribwork::keyspaces::Keyspace;
use cribwork_proto::kvrpcpb::{
    self, Mutation, Op, PessimisticRollbackRequest, PrewriteRequest, ResolveLockRequest,
    ScanLockRequest, ScanRequest,
};
use cribwork_rpc::ServerError;
use cribwork_rpc::keyspace_error::find;
use cribwork_types::keyspace::{KeyspaceId, Mode};
use cribwork_types::{KeyRange, RuntimeExt, Timestamp, key, mutant};

use super::steps::{Step, walk};
use crate::api::kv_client::InternalKvClient;
use crate::api::range_leader::RangeLeader;
use crate::api::txn_status::TxnStatus;
use crate::leader::KeyspaceTerm;

/// Keys that one transaction deletes.
const BATCH_KEYS: u32 = 256;
/// The TTL of its locks, should the store decline to commit it in one phase.
const LOCK_TTL_MS: u64 = 1000;
/// How long one batch may take. After a change of leader, its scan passes over a whole range of deleted keys.
const BATCH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long batches may fail in a row. A later attempt starts over.
const FAILING_MAX: Duration = Duration::from_secs(30);
/// Backoff after a batch has failed.
const RETRY: Duration = Duration::from_millis(100);

/// Marks a keyspace as being freed by one task.
struct Freeing<'t> {
    term: &'t KeyspaceTerm,
    id: KeyspaceId,
}

impl<'t> Freeing<'t> {
    /// `None` if another task is freeing it.
    fn begin(term: &'t KeyspaceTerm, id: KeyspaceId) -> Option<Self> {
        let is_first = term.locks.freeing.lock().insert(id.0);
        if !is_first {
            return None;
        }
        Some(Self { term, id })
    }
}

impl Drop for Freeing<'_> {
    fn drop(&mut self) {
        self.term.locks.freeing.lock().remove(&self.id.0);
    }
}

/// Frees the keys of the keyspace `id`, unless it has none or another task is doing so.
pub(super) async fn free(term: KeyspaceTerm, id: KeyspaceId) -> Result<(), ServerError> {
    let Some(_freeing) = Freeing::begin(&term, id) else { return Ok(()) };
    let rows = term.rows().await?;
    let Some(row) = find(&rows, id).filter(|row| row.has_keys).cloned() else { return Ok(()) };
    walk(&term, id, Step::ClearRaw).await?;
    if !mutant!("keyspace-keys-left") {
        delete_all(&term, id.prefix(Mode::Txn).span()).await?;
    }
    tracing::info!(name = row.name, id = row.id, "freed the keys of a deleted keyspace");
    let changed_at = term.now().await?;
    term.store(Keyspace { has_keys: false, changed_at, ..row }).await.map(drop)
}

/// Deletes every transactional key in `rest` (plain).
async fn delete_all(term: &KeyspaceTerm, mut rest: KeyRange) -> Result<(), ServerError> {
    let kv = InternalKvClient::new(term.driver.clone());
    let runtime = kv.runtime();
    let mut deadline = runtime.now() + FAILING_MAX;
    while !rest.is_empty() {
        let now = Timestamp(term.now().await?);
        let batch = runtime.timeout(BATCH_TIMEOUT, Box::pin(delete_batch(&kv, &rest, now))).await;
        match batch.unwrap_or(Err(ServerError::Timeout { what: "deleting keys of a keyspace" })) {
            Ok(next) => {
                rest.start = next;
                deadline = runtime.now() + FAILING_MAX;
            }
            Err(error) if runtime.now() >= deadline => return Err(error),
            Err(_) => runtime.sleep(RETRY).await,
        }
    }
    Ok(())
}

/// Deletes the first keys of `rest`, in a transaction that begins at `now`. Returns the key at which to go on.
///
/// A request that arrives late conflicts with every newer write, so it cannot delete a key that was restored since.
async fn delete_batch(
    kv: &InternalKvClient,
    rest: &KeyRange,
    now: Timestamp,
) -> Result<Bytes, ServerError> {
    let leader = kv.leader(&key::encode(&rest.start).into()).await?;
    let scan = ScanRequest {
        start_key: rest.start.clone(),
        end_key: rest.end.clone(),
        limit: BATCH_KEYS,
        version: now.get(),
        key_only: true,
        ..Default::default()
    };
    // A locked key is listed too, and fails the prewrite.
    let keys: Vec<Bytes> = leader.send(scan).await?.pairs.into_iter().map(|it| it.key).collect();
    let (Some(first), Some(last)) = (keys.first(), keys.last()) else {
        let is_last_range = leader.end().is_empty();
        return Ok(if is_last_range { rest.end.clone() } else { key::user_bound(leader.end()) });
    };
    let batch = KeyRange { start: first.clone(), end: KeyRange::single(last).end };
    let delete = |key: Bytes| Mutation { op: Op::Del.into(), key, ..Default::default() };
    let prewrite = PrewriteRequest {
        primary_lock: first.clone(),
        mutations: keys.into_iter().map(delete).collect(),
        start_version: now.get(),
        lock_ttl: LOCK_TTL_MS,
        try_one_pc: true,
        ..Default::default()
    };
    let error = match leader.send(prewrite).await {
        Ok(response) if response.one_pc_commit_ts != 0 => return Ok(batch.end),
        Ok(_) => ServerError::Timeout { what: "deleting keys of a keyspace in one phase" },
        Err(error) => error,
    };
    resolve_locks(kv, &leader, batch, now).await?;
    Err(error)
}

/// Resolves the locks in `keys` whose transactions have ended or expired. Their clients can no longer do that.
async fn resolve_locks(
    kv: &InternalKvClient,
    leader: &RangeLeader,
    keys: KeyRange,
    now: Timestamp,
) -> Result<(), ServerError> {
    let scan = ScanLockRequest {
        start_key: keys.start,
        end_key: keys.end,
        max_version: now.get(),
        limit: BATCH_KEYS,
        ..Default::default()
    };
    for lock in leader.send(scan).await?.locks.into_iter().map(lock_to_check) {
        let TxnStatus::Decided(commit_ts) = kv.check_txn_status(&lock, now, false).await? else {
            continue;
        };
        let start_version = lock.lock_version.get();
        let keys = vec![lock.key];
        if lock.kind == LockKind::Pessimistic {
            let for_update_ts = lock.for_update_ts.get();
            let rollback =
                PessimisticRollbackRequest { context: None, start_version, for_update_ts, keys };
            leader.send(rollback).await?;
        } else {
            let commit_version = commit_ts.unwrap_or_default().get();
            let resolve =
                ResolveLockRequest { start_version, commit_version, keys, ..Default::default() };
            leader.send(resolve).await?;
        }
    }
    Ok(())
}

/// A status check tells only pessimistic locks from all others.
fn lock_to_check(lock: kvrpcpb::LockInfo) -> LockInfo {
    let is_pessimistic = lock.lock_type() == Op::PessimisticLock;
    LockInfo {
        kind: if is_pessimistic { LockKind::Pessimistic } else { LockKind::Put },
        primary: lock.primary_lock,
        lock_version: Timestamp(lock.lock_version),
        key: lock.key,
        ttl_ms: lock.lock_ttl,
        txn_size: lock.txn_size,
        for_update_ts: Timestamp(lock.lock_for_update_ts),
        use_async_commit: lock.use_async_commit,
        min_commit_ts: Timestamp(lock.min_commit_ts),
        secondaries: lock.secondaries,
    }
}
