//! Async commit and one-phase commit: what a prewrite is asked for, and who finishes what its client left.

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
use cribwork_types::seeded::{Bug, has};

use crate::call::Command;
use crate::checks;
use crate::core::Core;
use crate::failure::Failure;
use crate::key_error::lock_info;
use crate::txn_write::{all_inside, txn_keys};
use cribwork_rpc::dialect::Dialect;

/// Most abandoned transactions that are finished at a time.
const FINISHING_MAX: usize = 64;

/// How the client wants the transaction committed.
pub(crate) fn commit_mode(async_commit: bool, one_phase: bool, others: Vec<Bytes>) -> CommitMode {
    match (async_commit, one_phase) {
        (_, true) => CommitMode::OnePhase,
        (true, false) => CommitMode::Async { secondaries: others },
        (false, false) => CommitMode::TwoPhase,
    }
}

/// Above all that the transaction itself has read.
pub(crate) fn earliest_commit(params: &PrewriteParams) -> Timestamp {
    params.min_commit_ts.max(params.start_ts.next()).max(params.for_update_ts.next())
}

/// What a prewrite asked for, beside what it is evaluated with.
pub(crate) struct Wanted {
    /// The answer is to name the commit timestamp of a single phase.
    pub(crate) one_phase: bool,
    /// All keys of the transaction are certainly in this prewrite.
    whole: bool,
    /// Not to be committed above this by itself; zero for no limit.
    pub(crate) max_commit_ts: Timestamp,
}

impl Wanted {
    pub(crate) fn of(request: &PrewriteRequest) -> Self {
        let mut keys = request.mutations.iter().map(|mutation| &mutation.key);
        Self {
            one_phase: request.try_one_pc,
            // Not every key has to be named that is only checked. TiKV's Go client leaves them out, and always sets a
            // limit: of its transactions, another request may refuse what this one would commit.
            whole: request.max_commit_ts == 0
                && request.secondaries.len() + 1 == request.mutations.len()
                && keys.any(|key| *key == request.primary_lock),
            max_commit_ts: Timestamp(request.max_commit_ts),
        }
    }

    /// Fixes where and how the transaction commits, given the earliest `commit_ts`.
    ///
    /// An async commit that is whole is committed at once: there is nobody else to wait for, and nothing is left
    /// for others to finish if the client dies. Its client commits it again, which changes nothing.
    pub(crate) fn settle(&self, params: &mut PrewriteParams, commit_ts: Timestamp) {
        if params.mode == CommitMode::TwoPhase {
            return;
        }
        // client-go commits at the largest minimum that it is told, and resolvers at the largest one among the locks.
        // So a prewrite that takes no lock must not raise it.
        let only_checks = params.mutations.iter().all(|it| it.op == PrewriteOp::CheckNotExists)
            && self.max_commit_ts != Timestamp::ZERO
            && !has(Bug::CheckedKeyLocked);
        params.min_commit_ts = if only_checks { earliest_commit(params) } else { commit_ts };
        if self.whole {
            params.mode = CommitMode::OnePhase;
        }
    }
}

/// The keys that decide about an async commit: the primary is one of them. Clients ask for the locks on
/// those that are named here, and some would forget it.
pub(crate) fn name_all_keys(mut lock: LockInfo) -> LockInfo {
    if lock.use_async_commit {
        lock.secondaries.push(lock.primary.clone());
    }
    lock
}

impl Core {
    /// Has the transaction of `primary`, the lock of an async commit, finished if that has expired: its client is
    /// dead, and who met its locks may not know how. Whoever asks again finds it done.
    pub(crate) fn finish_abandoned(self: &Arc<Self>, primary: &kvrpcpb::LockInfo) {
        let start_ts = Timestamp(primary.lock_version);
        let end_ms = start_ts.physical_ms().saturating_add(primary.lock_ttl);
        if !primary.use_async_commit || end_ms >= self.clock.now_ms() {
            return;
        }
        let mut finishing = self.finishing.lock();
        if finishing.len() >= FINISHING_MAX || !finishing.insert(start_ts) {
            return;
        }
        let (core, primary) = (self.clone(), primary.clone());
        self.runtime.spawn(Box::pin(async move {
            if let Err(error) = core.ranges.finish(primary).await {
                tracing::warn!(%start_ts, %error, "cannot finish an abandoned async commit yet");
            }
            core.finishing.lock().remove(&start_ts);
        }));
    }
}

impl Command for CheckSecondaryLocksRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        core: &Arc<Core>,
        _: Dialect,
    ) -> Result<CheckSecondaryLocksResponse, Failure> {
        checks::keys(&self.keys)?;
        let start_ts = Timestamp(self.start_version);
        core.check_written_ts(start_ts)?;
        let write = core.write(self.context.as_ref(), txn_keys(self.keys.iter()), |at| {
            all_inside(at.range, &self.keys)?;
            let outcome = check_secondary_locks(&at.view, &self.keys, start_ts)?;
            Ok((outcome.batch, secondaries_answer(outcome.status, start_ts, &self.keys)))
        });
        write.await
    }
}

/// Fewer locks than keys mean that the transaction is rolled back, but not every client counts them. So one is
/// named that is not of an async commit: that sends all of them to the primary, which then decides.
fn secondaries_answer(
    status: SecondariesStatus,
    start_ts: Timestamp,
    keys: &[Bytes],
) -> CheckSecondaryLocksResponse {
    let mut answer = CheckSecondaryLocksResponse::default();
    match status {
        SecondariesStatus::Committed(commit_ts) => answer.commit_ts = commit_ts.get(),
        SecondariesStatus::Locked(locks) => {
            answer.locks = locks.into_iter().map(lock_info).collect();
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
            answer.locks.push(lock_info(missing));
        }
    }
    answer
}
