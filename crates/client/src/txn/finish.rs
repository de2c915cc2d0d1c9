//! Background cleanup once a transaction's outcome is decided: commits the secondaries, or rolls back the locks. The
//! caller does not wait, because a reader that encounters a lock first resolves it itself.

use std::sync::Arc;

use cribwork_proto::kvrpcpb::{self, CommandPri};
use cribwork_types::Timestamp;
use cribwork_types::quirk::{Quirk, strikes};

use crate::routing::core::Core;
use crate::routing::request::Effect;
use crate::routing::send::TxnKey;

/// Writes the commit records of `keys`. Set `urgent` if other transactions are likely to be waiting for the locks.
/// Otherwise the stores treat the requests as background work.
pub(super) async fn commit(
    core: &Arc<Core>,
    start_ts: Timestamp,
    commit_ts: Timestamp,
    mut keys: Vec<TxnKey>,
    urgent: bool,
) {
    if strikes(Quirk::LeaveLocks) {
        keys.pop();
    }
    if keys.is_empty() {
        return;
    }
    let shared = core.with_deadline(None);
    let work = async move {
        let mut call = shared.call("commit secondaries", Effect::Idempotent);
        let priority = if urgent { CommandPri::Normal } else { CommandPri::Low }.into();
        let context = kvrpcpb::Context { priority, ..Default::default() };
        let outcome = shared
            .send_grouped(&mut call, keys, |group| kvrpcpb::CommitRequest {
                start_version: start_ts.get(),
                keys: group.iter().map(|key| key.0.clone()).collect(),
                commit_version: commit_ts.get(),
                context: Some(context.clone()),
            })
            .await;
        if let Err(error) = outcome {
            tracing::debug!(%start_ts, %error, "commit of secondaries failed; readers will resolve them");
        }
    };
    core.background(Box::pin(work)).await;
}

/// Rolls back `keys` in the background: removes their locks and makes the stores reject late prewrites.
pub(super) async fn roll_back(core: &Arc<Core>, start_ts: Timestamp, keys: Vec<TxnKey>) {
    if keys.is_empty() {
        return;
    }
    let shared = core.clone();
    core.background(Box::pin(async move { unlock(&shared, start_ts, keys).await })).await;
}

/// As [`roll_back`], but waits for completion.
pub(super) async fn unlock(core: &Core, start_ts: Timestamp, keys: Vec<TxnKey>) {
    let core = core.with_deadline(None);
    let mut call = core.call("rollback", Effect::Idempotent);
    let outcome = core
        .send_grouped(&mut call, keys, |group| kvrpcpb::BatchRollbackRequest {
            start_version: start_ts.get(),
            keys: group.iter().map(|key| key.0.clone()).collect(),
            context: None,
        })
        .await;
    if let Err(error) = outcome {
        tracing::debug!(%start_ts, %error, "rollback failed; the locks will expire");
    }
}
