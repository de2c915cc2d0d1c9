//! Commits a serializable transaction in one Raft round if it writes in one range, whatever it has read elsewhere
//! (docs/decisions/0127).
//!
//! ```text
//!  latches, in-memory locks --> evaluate as a 1PC at c --> every range checks its reads at c --> propose
//!                                                           '--> one declines: release all, and take locks instead
//! ```
//!
//! The in-memory locks keep c valid for the writes. A check that passes keeps it valid for those reads, because it
//! raises the `max_ts` of its store. The proposal takes effect only under the leader that has evaluated it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cribwork_mvcc::ReadSpan;
use cribwork_proto::keyspace::{Scope, scope_of};
use cribwork_proto::kvrpcpb::{self, Context};
use cribwork_proto::read_check::{Checked, ONE_ROUND_SPANS_MAX, RemoteCheck, from_wire};
use cribwork_types::quirk::fires;
use cribwork_types::{FeatureLevel, KeyRange, RuntimeExt, SpanSet, Timestamp, key, mutant};
use futures::future::try_join;

use crate::request::context::Target;
use crate::request::failure::Failure;
use crate::scheduler::Scheduler;
use crate::scheduler::read_check::{Check, LATCHED_CHECK_MAX};
use crate::scheduler::write::Evaluated;
use crate::trace::Stage;

/// With a longer round trip to some store, other ranges are not asked. Readers can push a lock, and so wait less for it.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(25);
/// The longest delay that the simulator adds to a check, in milliseconds.
const HELD_CHECK_MS: u64 = 300;

/// Sends a leader's checks to other ranges.
#[async_trait]
pub trait RemoteReads: Send + Sync {
    /// Runs `check` at the leaders of its spans. The caller limits the time.
    async fn check(&self, check: RemoteCheck) -> Checked;
}

/// What a transaction has read.
#[derive(Clone)]
pub(crate) struct Reads {
    pub(crate) read_ts: Timestamp,
    spans: SpanSet,
}

impl Reads {
    pub(crate) fn new(read_ts: Timestamp, spans: &[kvrpcpb::KeyRange]) -> Self {
        Self { read_ts, spans: spans.iter().map(from_wire).collect() }
    }

    /// The reads of a prewrite, unless it has too many for one round.
    pub(crate) fn of(reads: Option<&kvrpcpb::Reads>) -> Option<Self> {
        let reads =
            reads.filter(|it| it.spans.len() <= ONE_ROUND_SPANS_MAX && !fires("older-store", 6))?;
        Some(Self::new(Timestamp(reads.read_ts), &reads.spans))
    }

    /// The reads that lie in the range of `target`, and the others.
    fn divide(&self, target: &Target) -> (Vec<ReadSpan>, Vec<KeyRange>) {
        let bounds = &target.replica.descriptor().span;
        let own = KeyRange::new(key::user_bound(&bounds.start), key::user_bound(&bounds.end));
        let local = self.spans.clip(&own).map(|keys| ReadSpan { keys, from: self.read_ts });
        let remote = self.spans.without(&SpanSet::from_iter([own.clone()]));
        (local.collect(), remote.spans().to_vec())
    }
}

/// Whether an evaluated 1PC goes on.
pub(crate) enum Round {
    /// It is proposed, or its outcome now says why not.
    GoesOn,
    /// The caller must drop it.
    Declined,
}

/// Why the checks have stopped.
enum Stop {
    Declined,
    Failed(Failure),
}

fn passed(checked: Checked) -> Result<(), Stop> {
    match checked {
        Checked::Unchanged => Ok(()),
        Checked::Declined => Err(Stop::Declined),
        Checked::Changed(conflict) => {
            let error = kvrpcpb::KeyError { conflict: Some(*conflict), ..Default::default() };
            Err(Stop::Failed(Failure::Key(Box::new(error))))
        }
    }
}

impl Scheduler {
    /// Checks the `reads` of the transaction `start_ts`, which `evaluated` would commit at `commit_ts`.
    pub(crate) async fn check_before_proposal<A>(
        &self,
        evaluated: &mut Evaluated<A>,
        context: Option<&Context>,
        reads: &Reads,
        start_ts: Timestamp,
        commit_ts: Timestamp,
    ) -> Round {
        if mutant!("one-phase-reads-unchecked") {
            return Round::GoesOn;
        }
        evaluated.guard.begin_check(start_ts, commit_ts);
        let target = &evaluated.target;
        let (local, spans) = reads.divide(target);
        let local = Check { reads: &local, start_ts, to: commit_ts };
        let scope = match scope_of(context) {
            Scope::V1 => Scope::V1,
            // The spans have their prefix, and this range has admitted the keyspace.
            Scope::Keyspace | Scope::All => Scope::All,
        };
        let remote = RemoteCheck { scope, start_ts, read_ts: reads.read_ts, commit_ts, spans };
        // The other ranges are asked first, so that this one is checked while they answer.
        let checked = match reads.read_ts < commit_ts {
            true => try_join(self.check_elsewhere(remote), self.check_here(target, local)).await,
            false => Err(Stop::Declined),
        };
        self.metrics.one_round_checks.inc();
        match checked {
            Ok(_) => Round::GoesOn,
            Err(Stop::Failed(failure)) => {
                evaluated.outcome = Err(failure);
                Round::GoesOn
            }
            Err(Stop::Declined) => {
                self.metrics.one_round_declines.inc();
                Round::Declined
            }
        }
    }

    async fn check_here(&self, target: &Target, check: Check<'_>) -> Result<(), Stop> {
        if check.reads.is_empty() {
            return Ok(());
        }
        passed(self.check_reads_at_once(target, check).await.map_err(Stop::Failed)?)
    }

    async fn check_elsewhere(&self, check: RemoteCheck) -> Result<(), Stop> {
        if check.spans.is_empty() || mutant!("remote-reads-unchecked") {
            return Ok(());
        }
        let others = self.ranges_within_reach().ok_or(Stop::Declined)?;
        let asked = pin!(async {
            self.delay_check().await;
            let checked = others.check(check).await;
            self.delay_check().await;
            checked
        });
        let limit = self.multi.timeout_for(LATCHED_CHECK_MAX, 1);
        let checked = Stage::Replication.wait(pin!(self.runtime.timeout(limit, asked))).await;
        match checked {
            Ok(checked) => passed(checked),
            Err(_) if mutant!("late-check-passes") => Ok(()),
            Err(_) => Err(Stop::Declined),
        }
    }

    /// The way to other ranges, if all stores know the check and are near.
    fn ranges_within_reach(&self) -> Option<&Arc<dyn RemoteReads>> {
        let is_known = self.multi.features() >= Some(FeatureLevel::ONE_ROUND);
        self.remote_reads.get().filter(|_| is_known && self.multi.round_trip() <= ROUND_TRIP_MAX)
    }

    /// Lets the simulator put writes, splits and elections between the steps of a round.
    async fn delay_check(&self) {
        if fires("held-check", 8) {
            let pause = Duration::from_millis(self.runtime.random_u64() % HELD_CHECK_MS);
            self.runtime.sleep(pause).await;
        }
    }
}
