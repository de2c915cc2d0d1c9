//! Checks that the spans which a transaction has read are unchanged at its commit timestamp.

use std::time::Duration;

use cribwork_mvcc::{KeyError, KeySpan, MvccError, ReadOptions, ReadSpan, RefreshParams, refresh};
use cribwork_proto::kvrpcpb;
use cribwork_types::{RuntimeExt, Timestamp, mutant};
use tokio::task::yield_now;

use crate::concurrency::contention::{ConflictKind, has_conflict};
use crate::concurrency::max_ts::ReadSet;
use crate::request::context::{Target, txn_keys_between};
use crate::request::failure::Failure;
use crate::request::key_error::key_error;
use crate::request::load;
use crate::scheduler::Scheduler;
use crate::scheduler::disk_reads::StepKind;

/// Keys that are checked before the task yields.
const STEP_KEYS: usize = 256;
/// A check ends after this many locks. A retry reports the others.
const LOCKS_MAX: usize = 256;
/// How long a 1PC may check its reads, while it holds the latches of its writes.
const LATCHED_CHECK_MAX: Duration = Duration::from_millis(200);

fn spans_of(reads: &[ReadSpan]) -> Vec<KeySpan> {
    reads.iter().map(|read| KeySpan::of(&read.keys)).collect()
}

impl Scheduler {
    /// Fails if a transaction other than `start_ts` has changed `reads` at or below `to`. Returns the locks of those that
    /// still may.
    pub(crate) async fn check_reads(
        &self,
        target: &Target,
        reads: &[ReadSpan],
        start_ts: Timestamp,
        to: Timestamp,
        options: &ReadOptions,
    ) -> Result<Vec<kvrpcpb::KeyError>, Failure> {
        let read_ts = if mutant!("refresh-unnoted") { Timestamp::MAX } else { to };
        let handle = self.read_at(target, ReadSet::Spans(&spans_of(reads)), read_ts).await?;
        let snapshot = self.open(target, &handle)?;
        for read in reads {
            txn_keys_between(snapshot.range, &read.keys)?;
            // GC never deletes records above the safe point.
            snapshot.check_read(read.from)?;
            if !mutant!("refresh-passes-destroyed") {
                snapshot.destroyed.check_span(&read.keys, &snapshot.range.span, read.from)?;
            }
        }
        target.replica.load().count(0, || load::txn(reads.iter().map(|read| &read.keys.start)));
        let mut params =
            RefreshParams { reads, start_ts, to, options, resume: None, keys_max: STEP_KEYS };
        let mut errors = Vec::new();
        loop {
            let step = self.disk.step(StepKind::Scan, || refresh(&snapshot.view, &params));
            let outcome = step.await.inspect_err(|error| {
                if has_conflict(error) {
                    self.metrics.conflict(snapshot.range.id, ConflictKind::Refresh);
                }
            })?;
            let locks = outcome.locks.into_iter().map(|lock| KeyError::Locked(Box::new(lock)));
            errors.extend(locks.map(key_error));
            params.resume = outcome.resume;
            if params.resume.is_none() || errors.len() >= LOCKS_MAX {
                return Ok(errors);
            }
            yield_now().await;
        }
    }

    /// As [`Self::check_reads`], for a 1PC that holds the in-memory locks of its writes. It waits for no other
    /// transaction, because that may be waiting for those locks.
    pub(super) async fn check_reads_at_once(
        &self,
        target: &Target,
        reads: &[ReadSpan],
        start_ts: Timestamp,
        to: Timestamp,
    ) -> Result<(), Failure> {
        let check = async {
            self.raise_max_ts(to).await?;
            if self.max_ts.is_blocked(ReadSet::Spans(&spans_of(reads)), to) {
                return Ok(false);
            }
            let locks =
                self.check_reads(target, reads, start_ts, to, &ReadOptions::default()).await;
            locks.map(|locks| locks.is_empty() || mutant!("one-phase-reads-through-locks"))
        };
        match self.runtime.timeout(self.multi.timeout_for(LATCHED_CHECK_MAX, 1), check).await {
            Ok(Ok(true)) => Ok(()),
            Ok(Err(failure)) => Err(failure),
            Ok(Ok(false)) | Err(_) => {
                let why = "its reads cannot be checked in one phase".to_owned();
                Err(MvccError::from(KeyError::Retryable(why)).into())
            }
        }
    }
}
