//! Runs attempts until one has an outcome, and keeps that outcome in the transaction's receipt.
//!
//! A receipt is an ordinary key that the transaction requires to be absent, and writes. A transaction that fails writes
//! it too, in a second transaction: an earlier call may still be running, and must not commit once this one has reported
//! a failure. A call that gets no outcome of its own reads the receipt, because an earlier call may have had one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::steps::Step;
use cribwork_proto::cribwork::steps::failure::Reason;
use cribwork_types::mutant;

use super::attempt::{Attempt, Failed, Verdict, Waits};
use super::outcome::{Applied, KeyState, Unmet, level_too_low, not_evaluated};
use super::reads::Reads;
use super::request::OneShot;
use crate::routing::call::{Call, RetryDelay, RetryReason};
use crate::routing::core::Core;
use crate::routing::key_queues::Turn;
use crate::routing::request::Effect;
use crate::routing::send::txn_route_key;
use crate::txn::detached_commit::DetachedCommit;
use crate::txn::limits::Limits;
use crate::txn::read_ts::{check_issued, is_too_old};
use crate::{ClientError, TransactionOptions};

/// The value of the receipt of a committed transaction. That of a failed one is the reason and a number, such as
/// `REASON_UNMET 2`: the index of the condition, or else of the step.
const APPLIED: &str = "applied";

/// How long to wait for the feature level. In a new or just upgraded cluster, stores learn it within a few heartbeats.
const LEVEL_WAIT: Duration = Duration::from_secs(8);

/// What a call returns.
type Outcome = Result<Result<Applied, Unmet>, ClientError>;

/// The keys that a transaction's outcome refers to.
struct Plan {
    steps: Vec<Step>,
    condition_keys: Vec<Bytes>,
    receipt: Option<Bytes>,
}

/// Applies `one_shot`. If the caller drops the future, the transaction runs to its end in the background.
pub(crate) async fn apply(
    core: &Arc<Core>,
    one_shot: &OneShot,
) -> Result<Result<Applied, Unmet>, ClientError> {
    let (plan, shared) = (Plan::of(one_shot)?, core.clone());
    DetachedCommit::new(core.clone(), Box::pin(async move { plan.run(&shared).await })).await
}

/// Waits for the turn of a transaction across ranges. One in a single range needs none, because its leader runs many
/// of those as one command.
async fn take_turn<'c>(
    core: &'c Core,
    call: &mut Call,
    steps: &[Step],
) -> Result<Option<Turn<'c>>, ClientError> {
    let [first, .., last] = steps else { return Ok(None) };
    let route = core.route(call, &txn_route_key(&first.key)).await?;
    if route.descriptor.span.contains(&txn_route_key(&last.key)) {
        return Ok(None);
    }
    let keys = steps.iter().map(|step| step.key.clone()).collect();
    match core.key_queues.enter(&*core.runtime, keys, call.remaining(&*core.runtime)).await {
        Some(turn) => Ok(Some(turn)),
        None => Err(call.timeout_error("other calls of this client wait for its keys".to_owned())),
    }
}

/// The coordinator retries the transaction until it commits, or ends with a failure that a retry cannot change.
pub(super) async fn decide(
    core: &Arc<Core>,
    call: &mut Call,
    steps: &[Step],
    reads: Option<&Reads>,
) -> Result<Verdict, ClientError> {
    let _turn = take_turn(core, call, steps).await?;
    let mut waits = Waits::new(core.runtime.now());
    let mut obstacle = None;
    loop {
        // Requests under an earlier start timestamp can have no effect.
        call.lost = false;
        let start_ts = core.timestamp(call).await.map_err(|it| it.after(obstacle.as_ref()))?;
        reads.map_or(Ok(()), |it| check_issued(it.read_ts, start_ts))?;
        let mut attempt = Attempt::new(core, steps, reads, &mut waits, start_ts);
        let error = match attempt.run(call).await {
            Ok(verdict) => return Ok(verdict),
            // It has waited until the deadline.
            Err(error @ ClientError::Locked { .. }) if !attempt.holds_locks() => return Err(error),
            Err(error) if reads.is_some() && is_too_old(&error) => return Err(error),
            Err(error) if error.is_transaction_retryable() => error,
            Err(error) if error == level_too_low() => {
                let reason = RetryReason::new(RetryDelay::Grow, error.to_string());
                let is_over = core.runtime.now() >= waits.begun + LEVEL_WAIT;
                match is_over || call.pause(&*core.runtime, vec![reason]).await.is_err() {
                    true => return Err(error),
                    false => continue,
                }
            }
            Err(error) => return Err(error.after(obstacle.as_ref())),
        };
        let reason = RetryReason::new(RetryDelay::None, error.to_string());
        obstacle = Some(error).filter(ClientError::is_obstacle).or(obstacle);
        call.pause(&*core.runtime, vec![reason]).await.map_err(ClientError::known_not_committed)?;
    }
}

fn with_receipt(one_shot: OneShot, key: &Bytes, text: String) -> OneShot {
    one_shot.expect_absent(key).put(key, text)
}

fn bad_receipt(key: &[u8], why: &str) -> ClientError {
    ClientError::Invalid { what: "receipt", why: format!("key {} {why}", key.escape_ascii()) }
}

impl Plan {
    fn of(one_shot: &OneShot) -> Result<Self, ClientError> {
        let receipt = one_shot.receipt_key().cloned();
        let steps = match &receipt {
            None => one_shot.steps()?,
            Some(key) if one_shot.names(key) => {
                return Err(bad_receipt(key, "is also used by the transaction"));
            }
            Some(key) => with_receipt(one_shot.clone(), key, APPLIED.to_owned()).steps()?,
        };
        Ok(Self { steps, condition_keys: one_shot.condition_keys().cloned().collect(), receipt })
    }

    async fn run(&self, core: &Arc<Core>) -> Outcome {
        match (self.decide(core).await, &self.receipt) {
            (Ok(outcome), _) => outcome,
            (Err(error), Some(key)) if !mutant!("repeat-denies-commit") => {
                Box::pin(self.earlier_outcome(core, key, error)).await
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Returns what the receipt `key` records, after this call has failed with `error`.
    async fn earlier_outcome(&self, core: &Arc<Core>, key: &Bytes, error: ClientError) -> Outcome {
        if matches!(error, ClientError::Unknown { .. }) || error == level_too_low() {
            return Err(error);
        }
        let steps = OneShot::new().expect_absent(key).steps()?;
        let limit = core.before_deadline(core.options.attempt_timeout);
        let mut call = Call::new(&*core.runtime, "apply", Effect::Idempotent, limit);
        match decide(core, &mut call, &steps, None).await {
            Ok(Err(earlier)) => self.repeat(&earlier.found),
            Ok(Ok(_)) => Err(error),
            // The cluster refuses every call, as for lack of a right.
            Err(ClientError::Refused { .. }) if matches!(error, ClientError::Refused { .. }) => {
                Err(error)
            }
            Err(_) => {
                let why = format!("the receipt cannot be read, and this call has failed: {error}");
                Err(ClientError::Unknown { what: "apply", why })
            }
        }
    }

    /// Returns the transaction's final outcome. After the outer error, the receipt may record one all the same.
    async fn decide(&self, core: &Arc<Core>) -> Result<Outcome, ClientError> {
        let mut call = Limits::of_commit(&TransactionOptions::default(), core).call(core, "apply");
        let failed = match decide(core, &mut call, &self.steps, None).await? {
            Ok(applied) => return Ok(Ok(Ok(applied))),
            Err(failed) if self.receipt.as_ref() == Some(&failed.found.key) => {
                return Ok(self.repeat(&failed.found));
            }
            Err(failed) => failed,
        };
        let number = self.number_of(&failed)?;
        if let Some(key) = self.receipt.as_ref().filter(|_| !mutant!("receipt-forgets-failure")) {
            let text = format!("{} {number}", failed.reason.as_str_name());
            let steps = with_receipt(OneShot::new(), key, text).steps()?;
            if let Err(earlier) = Box::pin(decide(core, &mut call, &steps, None)).await? {
                return Ok(self.repeat(&earlier.found));
            }
        }
        Ok(match failed.reason {
            Reason::Unmet => {
                Ok(Err(Unmet { condition: number, found: failed.found, repeated: false }))
            }
            reason => Err(not_evaluated(reason, &failed.found.key)),
        })
    }

    /// Returns the index of the condition that `failed`, or else of the step.
    fn number_of(&self, failed: &Failed) -> Result<usize, ClientError> {
        let key = &failed.found.key;
        let mut of_key = self.condition_keys.iter().enumerate().filter(|(_, it)| *it == key);
        let number = match failed.reason {
            Reason::Unmet => of_key.nth(failed.index).map(|(number, _)| number),
            _ => self.steps.iter().position(|step| step.key == key),
        };
        let why = || "it names no condition".to_owned();
        number.ok_or_else(|| ClientError::Protocol { what: "apply", why: why() })
    }

    /// Returns the outcome that an earlier call has recorded in `receipt`.
    fn repeat(&self, receipt: &KeyState) -> Outcome {
        let text = String::from_utf8_lossy(receipt.value.as_deref().unwrap_or_default());
        if text == APPLIED {
            return Ok(Ok(Applied {
                commit_ts: receipt.version,
                keys: Vec::new(),
                repeated: true,
            }));
        }
        let foreign = || bad_receipt(&receipt.key, "exists, and is no receipt of this transaction");
        let (reason, number) = text.split_once(' ').ok_or_else(foreign)?;
        let number: usize = number.parse().map_err(|_| foreign())?;
        match Reason::from_str_name(reason).ok_or_else(foreign)? {
            Reason::Unmet => {
                let key = self.condition_keys.get(number).ok_or_else(foreign)?;
                let found = KeyState::new(key.clone(), Default::default());
                Ok(Err(Unmet { condition: number, found, repeated: true }))
            }
            reason => Err(not_evaluated(reason, &self.steps.get(number).ok_or_else(foreign)?.key)),
        }
    }
}
