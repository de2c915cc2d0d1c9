//! The write path: evaluates a command against a snapshot, and proposes the resulting batch.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_multiraft::{RaftError, Replica, WriteToken};
use cribwork_proto::kvrpcpb::Context;
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, hold_up};
use cribwork_types::{RangeDescriptor, WriteBatch};

use crate::request::context::Target;
use crate::request::failure::{self, Failure};
use crate::request::load;
use crate::scheduler::Scheduler;
use crate::scheduler::disk_reads::StepKind;
use crate::scheduler::latching::{LatchGuard, Locking};
use crate::scheduler::snapshot::RangeSnapshot;
use crate::trace::{Stage, note_applied};

/// Pause between two probes for the outcome of an undetermined write.
const PROBE_PAUSE: Duration = Duration::from_millis(50);

/// When a write is proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// At once, because the client waits for it.
    Immediate,
    /// With the next proposal or after a delay, because the client does not wait for it. A command that waits for its
    /// latches flushes it.
    Deferred,
}

/// A command that is evaluated and not yet proposed.
pub(crate) struct Evaluated<A> {
    pub(super) target: Target,
    pub(super) token: WriteToken,
    pub(super) guard: LatchGuard,
    /// The batch to write, which may be empty, and the response once it is applied.
    pub(crate) outcome: Result<(WriteBatch, A), Failure>,
}

impl Scheduler {
    /// Evaluates a write against a snapshot and proposes the result. A response that needs no write (already done, a
    /// conflict, a failed comparison) is a read, so leadership is confirmed before it is returned.
    ///
    /// `evaluate` runs again after a cache miss, so it must return a read error at once, and be safe to repeat then.
    pub(crate) async fn write<A: Send>(
        self: &Arc<Self>,
        context: Option<&Context>,
        locking: Locking,
        evaluate: impl FnMut(&RangeSnapshot<'_>) -> Result<(WriteBatch, A), Failure> + Send,
    ) -> Result<A, Failure> {
        let evaluated = self.evaluate(context, locking, evaluate).await?;
        self.complete(evaluated, Urgency::Immediate).await
    }

    /// Proposes a write that depends only on the bounds of the range, without taking a snapshot.
    pub(crate) async fn write_blind(
        self: &Arc<Self>,
        context: Option<&Context>,
        locking: Locking,
        build: impl FnOnce(&RangeDescriptor) -> Result<WriteBatch, Failure> + Send,
    ) -> Result<(), Failure> {
        let target = self.target(context)?;
        let guard =
            Stage::Latches.wait(pin!(self.acquire(target.replica.range_id(), locking))).await?;
        let token = Stage::Replication.wait(pin!(target.replica.token())).await?;
        let range = target.replica.descriptor();
        target.check(&self.multi, token.term(), &range)?;
        // The write takes effect only in the token's epoch, so the bounds checked here still hold when it is applied.
        target.check_version(&self.multi, token.epoch())?;
        let batch = build(&range)?;
        match batch.is_empty() {
            true => self.confirm_leadership(&target, token).await,
            false => self.propose(&target, token, batch, guard, Urgency::Immediate).await,
        }
    }

    /// Acquires the latches, takes a snapshot, adds the keys' parked rows, and runs `evaluate` on it.
    pub(crate) async fn evaluate<A: Send>(
        &self,
        context: Option<&Context>,
        locking: Locking,
        mut evaluate: impl FnMut(&RangeSnapshot<'_>) -> Result<(WriteBatch, A), Failure> + Send,
    ) -> Result<Evaluated<A>, Failure> {
        let target = self.target(context)?;
        let mut guard =
            Stage::Latches.wait(pin!(self.acquire(target.replica.range_id(), locking))).await?;
        let mut handle = Stage::Replication.wait(pin!(target.replica.evaluate())).await?;
        guard.parked.show(target.replica.range_id(), &mut handle);
        handle = self.keyspaces.hide(&target, handle);
        let token = handle.token;
        let snapshot =
            self.open(&target, &handle).and_then(|snapshot| match guard.commit_ts(token) {
                Some(commit_ts) => Ok(RangeSnapshot { commit_ts, ..snapshot }),
                None => Err(failure::not_leader(target.replica.range_id(), None)),
            });
        let outcome = match snapshot {
            Ok(snapshot) => self.disk.step(StepKind::Write, move || evaluate(&snapshot)).await,
            Err(failure) => Err(failure),
        };
        // A snapshot holds back compaction, so it is not kept during replication.
        drop(handle);
        Ok(Evaluated { target, token, guard, outcome })
    }

    /// Proposes an evaluated write, or confirms leadership if there is nothing to write.
    pub(crate) async fn complete<A>(
        self: &Arc<Self>,
        evaluated: Evaluated<A>,
        urgency: Urgency,
    ) -> Result<A, Failure> {
        let Evaluated { target, token, guard, outcome } = evaluated;
        match outcome {
            // The response may say that parked rows are written, as that of a repeated commit does.
            Ok((batch, response)) if !batch.is_empty() || guard.parked.has_rows() => {
                self.propose(&target, token, batch, guard, urgency).await?;
                Ok(response)
            }
            Err(failure @ Failure::Region(_)) => Err(failure),
            outcome => {
                self.confirm_leadership(&target, token).await?;
                outcome.map(|(_, response)| response)
            }
        }
    }

    /// Proposes `batch`, and keeps `guard` until the outcome is known, even if that is after this call returns.
    async fn propose(
        self: &Arc<Self>,
        target: &Target,
        token: WriteToken,
        batch: WriteBatch,
        mut guard: LatchGuard,
        urgency: Urgency,
    ) -> Result<(), Failure> {
        // The commit that parked rows has waited long enough.
        let urgency = if guard.parked.has_rows() { Urgency::Immediate } else { urgency };
        let batch = match target.hides_keyspaces && !mutant!("v1-deletes-keyspace") {
            true => self.keyspaces.reserved().spare(batch),
            false => batch,
        };
        let batch = guard.parked.prepend_to(batch);
        self.metrics.proposals.inc();
        self.rows_written.fetch_add(batch.mutations.len() as u64, Ordering::Relaxed);
        target.replica.load().count(batch.size_bytes(), || load::written(&batch));
        guard.release = self.lock_waits.released(target.replica.range_id(), &batch);
        hold_up(Quirk::HeldWrite, &*self.runtime).await;
        let proposed = match (guard.destroys_at(), urgency) {
            (Some(ts), _) => {
                let write = Box::pin(target.replica.propose_destroy(&token, batch, ts));
                Stage::Replication.wait(write).await
            }
            // A write that releases a lock with waiters is never deferred.
            (None, Urgency::Deferred) if guard.release.is_none() => {
                let write =
                    pin!(target.replica.propose_deferred(&token, batch, || guard.has_waiters()));
                Stage::Replication.wait(write).await
            }
            (None, _) => Stage::Replication.wait(pin!(target.replica.propose(&token, batch))).await,
        };
        match proposed {
            Ok(_) if mutant!("full-after-all") => {
                Ok(self.multi.check_disk_space(target.replica.range_id(), false)?)
            }
            Ok(applied) => {
                note_applied(applied.index);
                guard.parked.applied();
                Ok(())
            }
            Err(RaftError::EpochChanged { .. }) => Err(target.epoch_not_match(&self.multi)),
            Err(error) => {
                let failure = Failure::of_proposal(error);
                let undetermined = matches!(failure, Failure::Undetermined(_));
                if undetermined && !guard.is_empty() && !mutant!("latches-let-go") {
                    let holding =
                        hold_until_decided(self.clone(), target.replica.clone(), token, guard);
                    self.runtime.spawn(Box::pin(holding));
                }
                Err(failure)
            }
        }
    }

    /// Confirms that what was read under `token` was the current state of the range: this replica still leads in the
    /// same term, with the same bounds.
    pub(super) async fn confirm_leadership(
        &self,
        target: &Target,
        token: WriteToken,
    ) -> Result<(), Failure> {
        if mutant!("refusal-unproven") {
            return Ok(());
        }
        let now = Stage::Replication.wait(pin!(target.replica.read())).await?.token;
        if now.term() != token.term() {
            return Err(failure::not_leader(target.replica.range_id(), None));
        }
        target.check_version(&self.multi, now.epoch())
    }
}

/// Holds the latches of an undetermined write until its outcome is known.
///
/// The entry may still be in this leader's log, ahead of all later proposals. So its outcome is known once a later
/// proposal of the same term has one, or once the term is over: in a later term, this replica serves requests only
/// after it has applied its whole log.
async fn hold_until_decided(
    scheduler: Arc<Scheduler>,
    replica: Arc<Replica>,
    token: WriteToken,
    guard: LatchGuard,
) {
    let _permit = scheduler.admission.admit_always();
    loop {
        let decided = match replica.propose(&token, WriteBatch::new()).await {
            Ok(_) => true,
            Err(RaftError::NotLeader { .. }) => !replica.holds_term(token.term()),
            Err(
                RaftError::EpochChanged { .. }
                | RaftError::RangeNotFound { .. }
                | RaftError::Shutdown,
            ) => true,
            Err(_) => false,
        };
        if decided {
            break;
        }
        scheduler.runtime.sleep(PROBE_PAUSE).await;
    }
    drop(guard);
}
