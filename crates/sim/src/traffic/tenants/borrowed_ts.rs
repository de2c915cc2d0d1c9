//! Bob's transactions that use the start timestamp of one of Alice's.
//!
//! He ends his own transaction, and has a node resolve one of its locks. He then has the same node meet Alice's lock. The
//! checks of the history and of the total show whether the node has taken one transaction for the other.

use bytes::Bytes;
use cribwork_proto::kvrpcpb::{
    BatchRollbackRequest, CommitRequest, LockInfo, Mutation, Op, PrewriteRequest,
};

use super::layout::{BOB, SHARED};
use super::misuse::foreign_lock;
use crate::client_go::{GoClient, GoError};
use crate::traffic::{Phase, Worker, one_shot};

/// Two of Bob's keys that are no accounts. They are adjacent, so that no split parts them.
fn own_keys() -> [Bytes; 2] {
    ["", "\0"]
        .map(|end| [&BOB.private.span().start[..], b"borrowed", end.as_bytes()].concat().into())
}

/// Borrows the timestamp of each lock of Alice's that Bob can see. Returns true if no lock of his own is left.
pub(super) async fn once(worker: &mut Worker) -> bool {
    let Some(client) = worker.go.clone() else { return false };
    let node = 1 + worker.random.below(worker.shared.nodes as u64) as usize;
    if worker.shared.phase() != Phase::Load {
        return one_shot::read_through(worker, node, &own_keys()).await;
    }
    for key in SHARED.accounts() {
        let Ok(Some(lock)) = foreign_lock(&client, &key).await else { continue };
        if lock.lock_type() != Op::PessimisticLock
            && end_own(&client, &lock, worker.random.chance(50)).await.is_ok()
        {
            worker.shared.tenants.lock().count("tenant-borrowed-timestamps", 1);
            one_shot::read_through(worker, node, &[own_keys()[1].clone(), key]).await;
        }
    }
    false
}

/// Locks both keys with the start timestamp of `lock`, and commits or rolls back only the first.
async fn end_own(client: &GoClient, lock: &LockInfo, commits: bool) -> Result<(), GoError> {
    let (start_version, [primary, secondary]) = (lock.lock_version, own_keys());
    let locking = |key| Mutation { op: Op::Lock.into(), key, ..Default::default() };
    let prewrite = PrewriteRequest {
        mutations: vec![locking(primary.clone()), locking(secondary)],
        primary_lock: primary.clone(),
        start_version,
        lock_ttl: 1,
        ..Default::default()
    };
    if let Some(error) = client.request(&primary, &prewrite).await?.errors.first() {
        return Err(GoError::Failed(format!("{error:?}")));
    }
    let keys = vec![primary.clone()];
    if commits {
        let commit_version = client.new_timestamp().await?;
        let commit = CommitRequest { context: None, start_version, keys, commit_version };
        return client.request(&primary, &commit).await.map(drop);
    }
    let rollback = BatchRollbackRequest { context: None, start_version, keys };
    client.request(&primary, &rollback).await.map(drop)
}
