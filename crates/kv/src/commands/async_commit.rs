//! Async commit and 1PC: the commit mode of a prewrite, `CheckSecondaryLocks`, and recovery after a client has died.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_mvcc::{
    CommitMode, LockInfo, LockKind, PrewriteOp, PrewriteParams, SecondariesStatus,
    check_secondary_locks,
};
use cribwork_proto::kvrpcpb::{
    self, CheckSecondaryLocksRequest, CheckSecondaryLocksResponse, PrewriteRequest,
};
use cribwork_types::Timestamp;
use cribwork_types::mutant;

use crate::commands::foreign_locks::refuse_foreign;
use crate::request::checks;
use crate::request::context::all_inside;
use crate::request::failure::Failure;
use crate::request::key_error::lock_info;
use crate::request::kind::Kind;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::latching::txn_keys;

/// Maximum number of abandoned transactions that are recovered concurrently.
const RECOVERIES_MAX: usize = 64;

/// The commit mode that the client requests.
pub(crate) fn commit_mode(async_commit: bool, one_phase: bool, others: Vec<Bytes>) -> CommitMode {
    match (async_commit, one_phase) {
        (_, true) => CommitMode::OnePhase,
        (true, false) => CommitMode::Async { secondaries: others },
        (false, false) => CommitMode::TwoPhase,
    }
}

/// The lowest possible commit timestamp: above every read of the transaction itself.
pub(crate) fn earliest_commit(params: &PrewriteParams) -> Timestamp {
    params.min_commit_ts.max(params.start_ts.next()).max(params.for_update_ts.next())
}

/// The commit options of a prewrite that `PrewriteParams` does not hold.
pub(crate) struct CommitOptions {
    /// The response reports the commit timestamp as `one_pc_commit_ts`.
    pub(crate) one_phase: bool,
    /// This prewrite is known to hold all keys of the transaction.
    has_all_keys: bool,
    /// Above this timestamp the prewrite falls back to two-phase commit; zero for no limit.
    pub(crate) max_commit_ts: Timestamp,
}

impl CommitOptions {
    /// For a two-phase prewrite that is tried as a 1PC. With a limit, a repeat that finds its locks commits nothing.
    pub(crate) const ONE_ROUND: Self =
        Self { one_phase: true, has_all_keys: false, max_commit_ts: Timestamp::MAX };

    pub(crate) fn of(request: &PrewriteRequest) -> Self {
        let mut keys = request.mutations.iter().map(|mutation| &mutation.key);
        Self {
            one_phase: request.try_one_pc,
            // `secondaries` need not list keys that are only checked. client-go leaves them out and always sets
            // `max_commit_ts`. In its transactions, another request may still fail, so this one must not commit.
            has_all_keys: request.max_commit_ts == 0
                && request.secondaries.len() + 1 == request.mutations.len()
                && keys.any(|key| *key == request.primary_lock),
            max_commit_ts: Timestamp(request.max_commit_ts),
        }
    }

    /// Sets the commit mode and the minimum commit timestamp, given the earliest allowed `commit_ts`.
    ///
    /// An async commit whose keys are all in this prewrite is committed at once: it depends on no other prewrite, and
    /// leaves nothing to recover if the client dies. The client's later commit request has no effect.
    pub(crate) fn apply(&self, params: &mut PrewriteParams, commit_ts: Timestamp) {
        if params.mode == CommitMode::TwoPhase {
            return;
        }
        // client-go commits at the largest `min_commit_ts` in its responses, and resolvers at the largest among the
        // locks. So a prewrite that takes no lock must not raise it.
        let only_checks = params.mutations.iter().all(|it| it.op == PrewriteOp::CheckNotExists)
            && self.max_commit_ts != Timestamp::ZERO
            && !mutant!("checked-key-locked");
        params.min_commit_ts = if only_checks { earliest_commit(params) } else { commit_ts };
        if self.has_all_keys {
            params.mode = CommitMode::OnePhase;
        }
    }
}

/// Adds the primary to the `secondaries` of an async commit lock. Clients check the locks of the listed keys to
/// determine the outcome, and some would omit the primary.
pub(crate) fn with_primary_listed(mut lock: LockInfo) -> LockInfo {
    if lock.use_async_commit {
        lock.secondaries.push(lock.primary.clone());
    }
    lock
}

/// Starts recovery of the async commit whose primary lock is `primary`, if that lock has expired. Its client is
/// dead, and the client that found its locks may be unable to resolve them. A retry then finds the transaction
/// finished.
pub(crate) fn recover_if_expired(scheduler: &Arc<Scheduler>, primary: &kvrpcpb::LockInfo) {
    let start_ts = Timestamp(primary.lock_version);
    let end_ms = start_ts.physical_ms().saturating_add(primary.lock_ttl);
    if !primary.use_async_commit || end_ms >= scheduler.clock.now_ms() {
        return;
    }
    let (txn, mut recovering) = ((start_ts, primary.key.clone()), scheduler.recovering.lock());
    if recovering.len() >= RECOVERIES_MAX || !recovering.insert(txn.clone()) {
        return;
    }
    let (owned, primary) = (scheduler.clone(), primary.clone());
    scheduler.runtime.spawn_request(Box::pin(async move {
        if let Err(error) = owned.ranges.finish(primary).await {
            tracing::warn!(%start_ts, %error, "cannot finish an abandoned async commit yet");
        }
        owned.recovering.lock().remove(&txn);
    }));
}

impl Command for CheckSecondaryLocksRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<CheckSecondaryLocksResponse, Failure> {
        checks::keys(&self.keys)?;
        let start_ts = Timestamp(self.start_version);
        scheduler.check_written_ts(start_ts).await?;
        let write =
            scheduler.write(self.context.as_ref(), txn_keys(self.keys.iter()), |snapshot| {
                all_inside(snapshot.range, &self.keys)?;
                refuse_foreign(snapshot, origin, Kind::CheckSecondaryLocks, &self.keys, start_ts)?;
                let outcome = check_secondary_locks(&snapshot.view, &self.keys, start_ts)?;
                Ok((outcome.batch, secondaries_response(outcome.status, start_ts, &self.keys)))
            });
        write.await
    }
}

/// Builds the response. Fewer locks than keys mean that the transaction is rolled back, but not every client counts
/// them. So a rollback is reported as a lock without `use_async_commit`, which makes every client fall back to checking
/// the primary.
fn secondaries_response(
    status: SecondariesStatus,
    start_ts: Timestamp,
    keys: &[Bytes],
) -> CheckSecondaryLocksResponse {
    let mut response = CheckSecondaryLocksResponse::default();
    match status {
        SecondariesStatus::Committed(commit_ts) => response.commit_ts = commit_ts.get(),
        SecondariesStatus::Locked(locks) => {
            response.locks = locks.into_iter().map(lock_info).collect();
        }
        SecondariesStatus::RolledBack => {
            let missing = LockInfo {
                primary: Bytes::new(),
                lock_version: start_ts,
                key: keys.first().cloned().unwrap_or_default(),
                ttl_ms: 0,
                kind: LockKind::Lock,
                txn_size: 0,
                for_update_ts: Timestamp::ZERO,
                use_async_commit: false,
                min_commit_ts: Timestamp::ZERO,
                secondaries: Vec::new(),
            };
            response.locks.push(lock_info(missing));
        }
    }
    response
}
