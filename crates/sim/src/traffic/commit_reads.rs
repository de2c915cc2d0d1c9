//! Reads at the commit timestamps that clients are given.
//!
//! A store may have chosen such a timestamp, and not the oracle. The read must find the transaction's write, and it
//! moves later commits of that store above itself.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_checker::{Blob, Op, Step};
use cribwork_client::Client;
use cribwork_types::Timestamp;

use super::{Phase, Shared, Worker};

/// If `op` is a transaction that has committed, starts a read of its last write.
pub(super) fn after(worker: &Worker, op: &Op) {
    let Op::Txn(txn) = op else { return };
    let written = txn.steps.iter().rev().find_map(|step| match step {
        Step::Put { key, value } => Some((key, Some(value))),
        Step::Delete { key } => Some((key, None)),
        _ => None,
    });
    if let (Some(commit_ts), Some((key, value))) = (txn.commit_ts, written) {
        start(&worker.shared, &worker.client, commit_ts, key, value);
    }
}

/// Starts a read of `key` at `commit_ts`, which must find `value`.
pub(super) fn start(
    shared: &Arc<Shared>,
    client: &Client,
    commit_ts: u64,
    key: &Blob,
    value: Option<&Blob>,
) {
    if shared.phase() != Phase::Load {
        return;
    }
    let (shared, snapshot) = (shared.clone(), client.snapshot(Timestamp(commit_ts)));
    let (key, written) = (Bytes::copy_from_slice(key), value.cloned());
    tokio::spawn(async move {
        let Ok(found) = snapshot.get(key.clone()).await else { return };
        let (found, mut results) = (found.map(Blob::from), shared.rows.lock());
        results.count("commit-reads", 1);
        if found != written {
            let what = format!("{key:?} is {found:?} at {commit_ts}, the commit of {written:?}");
            results.violation("acknowledged", what);
        }
    });
}
