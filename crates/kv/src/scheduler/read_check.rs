//! Checks that the spans which a transaction has read in one range are unchanged at its commit timestamp.

use std::pin::pin;
use std::time::Duration;

use cribwork_multiraft::ReadHandle;
use cribwork_mvcc::{KeyError, KeySpan, MvccError, ReadOptions, ReadSpan, RefreshParams, refresh};
use cribwork_proto::kvrpcpb;
use cribwork_proto::read_check::Checked;
use cribwork_types::quirk::fires;
use cribwork_types::{RuntimeExt, Timestamp, mutant};
use tokio::task::yield_now;

use crate::concurrency::contention::{ConflictKind, has_conflict};
use crate::concurrency::max_ts::ReadSet;
use crate::request::context::{Target, txn_keys_between};
use crate::request::failure::Failure;
use crate::request::key_error::key_error;
use crate::request::load;
use crate::scheduler::Scheduler;
use crate::scheduler::commit_wait::locked_keys;
use crate::scheduler::disk_reads::StepKind;
use crate::scheduler::snapshot::RangeSnapshot;
use crate::trace::Stage;

/// Keys that are checked before the task yields.
const STEP_KEYS: usize = 256;
/// A check ends after this many locks. A retry reports the others.
const LOCKS_MAX: usize = 256;
/// How long a transaction may check its reads while it holds the latches of its writes.
pub(super) const LATCHED_CHECK_MAX: Duration = Duration::from_millis(200);
/// How many steps such a check may take in one range. More would hold up the readers of those writes.
const LATCHED_STEPS_MAX: usize = 16;

/// What a transaction asks about its reads in one range.
#[derive(Clone, Copy)]
pub(crate) struct Check<'c> {
    pub(crate) reads: &'c [ReadSpan],
    /// Identifies the transaction.
    pub(crate) start_ts: Timestamp,
    /// The timestamp at which it wants to commit.
    pub(crate) to: Timestamp,
}

/// What a check has found, apart from a change.
struct Found {
    /// The locks of transactions that may still commit a change.
    locks: Vec<kvrpcpb::KeyError>,
    /// False if it has stopped before the last key.
    is_complete: bool,
}

impl Check<'_> {
    fn spans(&self) -> Vec<KeySpan> {
        self.reads.iter().map(|read| KeySpan::of(&read.keys)).collect()
    }

    /// The timestamp above which the check keeps later commits.
    fn noted_ts(&self) -> Timestamp {
        if mutant!("refresh-unnoted") { Timestamp::MAX } else { self.to }
    }

    /// Fails unless `snapshot` has every record that the check needs.
    pub(crate) fn require_history(&self, snapshot: &RangeSnapshot<'_>) -> Result<(), Failure> {
        for read in self.reads {
            txn_keys_between(snapshot.range, &read.keys)?;
            // GC never deletes records above the safe point.
            snapshot.check_read(read.from)?;
            if !mutant!("refresh-passes-destroyed") {
                snapshot.destroyed.check_span(&read.keys, &snapshot.range.span, read.from)?;
            }
        }
        Ok(())
    }

    /// The parameters of its first step.
    pub(crate) fn params<'p>(&'p self, options: &'p ReadOptions) -> RefreshParams<'p> {
        let Self { reads, start_ts, to } = *self;
        RefreshParams { reads, start_ts, to, options, resume: None, keys_max: STEP_KEYS }
    }
}

/// How a response says that a check was declined.
pub(crate) fn declined() -> Failure {
    let why = "its reads cannot be checked in one phase".to_owned();
    MvccError::from(KeyError::Retryable(why)).into()
}

impl Scheduler {
    /// Fails if another transaction has changed the reads. Returns the locks of those that still may, after a short wait
    /// for the commits in flight.
    pub(crate) async fn check_reads(
        &self,
        target: &Target,
        check: Check<'_>,
        options: &ReadOptions,
    ) -> Result<Vec<kvrpcpb::KeyError>, Failure> {
        let spans = check.spans();
        let find_locks = || async {
            let handle = self.read_at(target, ReadSet::Spans(&spans), check.noted_ts()).await?;
            let found = self.find_changes(target, &handle, check, options, usize::MAX).await?;
            Ok::<_, Failure>(found.locks)
        };
        let locks = find_locks().await?;
        match self.wait_for_commits(&target.replica, &locked_keys(locks.iter())).await {
            true => find_locks().await,
            false => Ok(locks),
        }
    }

    /// As [`Self::check_reads`], for a transaction that holds the in-memory locks of its writes, here or elsewhere.
    pub(crate) async fn check_reads_at_once(
        &self,
        target: &Target,
        check: Check<'_>,
    ) -> Result<Checked, Failure> {
        let limit = self.multi.timeout_for(LATCHED_CHECK_MAX, 1);
        match self.runtime.timeout(limit, pin!(self.is_unchanged(target, check))).await {
            Ok(Ok(true)) => Ok(Checked::Unchanged),
            Ok(Ok(false)) | Err(_) => Ok(Checked::Declined),
            Ok(Err(Failure::Key(error))) => match error.conflict {
                Some(conflict) => Ok(Checked::Changed(Box::new(conflict))),
                None => Err(Failure::Key(error)),
            },
            Ok(Err(failure)) => Err(failure),
        }
    }

    /// False if a lock or the number of keys keeps the check from telling.
    async fn is_unchanged(&self, target: &Target, check: Check<'_>) -> Result<bool, Failure> {
        let spans = check.spans();
        let read_set = ReadSet::Spans(&spans);
        self.raise_max_ts(check.noted_ts()).await?;
        let wait = pin!(self.max_ts.wait_as_checker(read_set, check.start_ts, check.to));
        if !Stage::LockWait.wait(wait).await {
            return Ok(false);
        }
        let options = ReadOptions::default();
        let find = || async {
            let handle = self.read_prepared(target, read_set, check.noted_ts()).await?;
            self.find_changes(target, &handle, check, &options, LATCHED_STEPS_MAX).await
        };
        let mut found = find().await?;
        if self.wait_for_commits(&target.replica, &locked_keys(found.locks.iter())).await {
            found = find().await?;
        }
        let has_locks = !found.locks.is_empty() && !mutant!("one-phase-reads-through-locks");
        Ok(found.is_complete && !has_locks)
    }

    /// Looks for changes and locks in a snapshot, in at most `steps_max` steps.
    async fn find_changes(
        &self,
        target: &Target,
        handle: &ReadHandle,
        check: Check<'_>,
        options: &ReadOptions,
        mut steps_max: usize,
    ) -> Result<Found, Failure> {
        let snapshot = self.open(target, handle)?;
        check.require_history(&snapshot)?;
        let starts = check.reads.iter().map(|read| &read.keys.start);
        target.replica.load().count(0, || load::txn(starts));
        let mut params = check.params(options);
        // The simulator has too few keys to reach the limit.
        if steps_max < usize::MAX && fires("short-check", 4) {
            params.keys_max = 1;
            steps_max = 1;
        }
        let mut locks = Vec::new();
        for _ in 0..steps_max {
            let step = self.disk.step(StepKind::Scan, || refresh(&snapshot.view, &params));
            let outcome = step.await.inspect_err(|error| {
                if has_conflict(error) {
                    self.metrics.conflict(snapshot.range.id, ConflictKind::Refresh);
                }
            })?;
            let met = outcome.locks.into_iter().map(|lock| KeyError::Locked(Box::new(lock)));
            locks.extend(met.map(key_error));
            params.resume = outcome.resume;
            if params.resume.is_none() || locks.len() >= LOCKS_MAX {
                break;
            }
            yield_now().await;
        }
        let is_complete = params.resume.is_none() || mutant!("check-ends-early");
        Ok(Found { locks, is_complete })
    }
}
