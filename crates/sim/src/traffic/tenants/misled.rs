//! A client of Alice's that a borrowed timestamp has misled. It passes on made-up outcomes for her own transactions, on
//! all of whose keys it has rights. The checks of the history and of the total show whether a node believed one.

use cribwork_proto::kvrpcpb::ResolveLockRequest;

use super::layout::ALICE;
use super::misuse::foreign_lock;
use crate::traffic::{Phase, Worker};

/// Resolves the transaction that has locked a random key, if there is one. Returns true if the cluster has responded.
pub(super) async fn once(worker: &mut Worker) -> bool {
    let Some(client) = worker.go.clone() else { return false };
    let key = worker.random.pick(&ALICE.readable()).clone();
    let Ok(lock) = foreign_lock(&client, &key).await else { return false };
    let Some(lock) = lock.filter(|_| worker.shared.phase() == Phase::Load) else { return true };
    let Ok(now) = client.new_timestamp().await else { return false };
    let request = ResolveLockRequest {
        start_version: lock.lock_version,
        commit_version: *worker.random.pick(&[0, now]),
        ..Default::default()
    };
    worker.shared.tenants.lock().count("tenant-misled-resolutions", 1);
    client.request(&key, &request).await.is_ok()
}
