//! `Commit`: turns a transaction's locks into commit records.
//!
//! A commit that decides its transaction is replicated before anybody sees it. Any other only records what is already
//! true. If others may be waiting for its keys, its rows are parked, so that the next transaction gets the locks and the
//! new values at once. The response follows replication in either case.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_mvcc::{KeyError, Lock, MvccError, commit_observed};
use cribwork_proto::kvrpcpb::{CommitRequest, CommitResponse};
use cribwork_types::timing::PARK_LONG;
use cribwork_types::{Timestamp, mutant};

use crate::commands::foreign_locks::refuse_foreign;
use crate::concurrency::parked::Parked;
use crate::request::checks;
use crate::request::context::all_inside;
use crate::request::failure::Failure;
use crate::request::kind::Kind;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::latching::txn_keys;
use crate::scheduler::parking::Plan;
use crate::scheduler::relay::is_relayed;
use crate::scheduler::snapshot::RangeSnapshot;
use crate::scheduler::write::Urgency;

/// Most keys of a commit that is parked. Their records enlarge the log entry of another command.
const PARKED_KEYS_MAX: usize = 64;

/// The result of an evaluation.
struct Committed {
    commit_ts: Timestamp,
    /// False if all keys were committed already.
    wrote: bool,
}

/// Keeps readers from pushing a transaction again if `error` says that one has. TiKV's clients only need a new
/// timestamp, so they may be pushed at any time.
fn note_push(scheduler: &Scheduler, origin: &Origin, error: &MvccError) {
    if let MvccError::Key(error) = error
        && let KeyError::CommitTsExpired { start_ts, key, .. } = &**error
        && !origin.dialect.is_tikv()
    {
        scheduler.pushed.record(*start_ts, key, scheduler.runtime.now());
    }
}

/// Evaluates the commit, and either waits until it is applied or, if it `may_park`, returns its parked rows.
async fn try_commit(
    scheduler: &Arc<Scheduler>,
    request: &CommitRequest,
    origin: &Origin,
    may_park: bool,
) -> Result<(Committed, Option<Parked>), Failure> {
    let CommitRequest { context, keys, .. } = request;
    let (start_ts, commit_ts) =
        (Timestamp(request.start_version), Timestamp(request.commit_version));
    // client-go limits its commit timestamp, so another range may have fallen back to two phases. The commit of its
    // primary then decides the transaction, although that lock is marked as an async commit.
    let may_fall_back =
        (origin.dialect.is_tikv() || is_relayed(context.as_ref())) && !mutant!("fallback-parked");
    let evaluate = |snapshot: &RangeSnapshot<'_>| {
        all_inside(snapshot.range, keys)?;
        refuse_foreign(snapshot, origin, Kind::Commit, keys, start_ts)?;
        let (mut has_primary, mut is_pessimistic) = (false, false);
        let mut observe = |key: &Bytes, lock: &Lock| {
            has_primary |= lock.primary == *key;
            is_pessimistic |= lock.for_update_ts != Timestamp::ZERO;
        };
        let outcome = commit_observed(&snapshot.view, keys, start_ts, commit_ts, &mut observe)
            .inspect_err(|error| note_push(scheduler, origin, error))
            .map_err(|error| snapshot.commit_failed(keys, start_ts, error))?;
        let wrote = !outcome.batch.is_empty();
        let is_wanted =
            || is_pessimistic || scheduler.lock_waits.has_waiters(snapshot.range.id, keys);
        let plan = if outcome.decides && !mutant!("deciding-commit-parked") {
            Plan::Propose(Urgency::Immediate)
        } else if may_park && wrote && !(has_primary && may_fall_back) && is_wanted() {
            Plan::Park
        } else {
            // Clients report success once the commit is decided, and commit the remaining keys in the background.
            Plan::Propose(Urgency::Deferred)
        };
        Ok((outcome.batch, (Committed { commit_ts: outcome.commit_ts, wrote }, plan)))
    };
    scheduler.write_or_park(context.as_ref(), txn_keys(keys.iter()), evaluate).await
}

impl Command for CommitRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<CommitResponse, Failure> {
        checks::keys(&self.keys)?;
        scheduler.check_commit_ts(Timestamp(self.commit_version)).await?;
        let mut may_park = self.keys.len() <= PARKED_KEYS_MAX;
        loop {
            let (committed, parked) = try_commit(scheduler, &self, origin, may_park).await?;
            if let Some(parked) = parked
                && !scheduler.write_parked(self.context.as_ref(), parked, PARK_LONG).await?
            {
                // The rows were lost.
                may_park = false;
                continue;
            }
            if committed.wrote {
                scheduler.metrics.commits.inc();
            }
            scheduler.owners.forget(Timestamp(self.start_version));
            let commit_version = committed.commit_ts.get();
            return Ok(CommitResponse { commit_version, ..Default::default() });
        }
    }
}
