//! Runs a [`OneShot`], and keeps its outcome in its receipt.
//!
//! A receipt is an ordinary key that the transaction requires to be absent, and writes. A transaction that fails writes
//! it too, in a second transaction: an earlier call may still be running, and must not commit once this one has reported
//! a failure. A call that gets no outcome of its own reads the receipt, because an earlier call may have had one.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_proto::cribwork::steps::failure::Reason;
use cribwork_proto::cribwork::steps::{Change, Step, change};
use cribwork_types::mutant;
use cribwork_types::tuple_text::Readable;

use super::attempt::{Failed, OnWait, Verdict};
use super::logs::Appended;
use super::outcome::{Applied, KeyState, Unmet, level_too_low, not_agreed, not_evaluated};
use super::request::OneShot;
use super::retry::run_attempts;
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::request::Effect;
use crate::txn::detached_commit::DetachedCommit;
use crate::txn::limits::Limits;
use crate::txn::read_ts::is_too_old;
use crate::{ClientError, TransactionOptions};

/// The value of the receipt of a committed transaction. That of a failed one is the reason and a number, such as
/// `REASON_UNMET 2`: the index of the condition, or else of the step.
const APPLIED: &str = "applied";

/// The final outcome of a transaction. Every repeat with its receipt gets the same.
enum Decision {
    /// It has made its changes.
    Applied(Applied),
    /// A condition did not hold.
    Unmet(Unmet),
    /// A change could not be computed, or the receipt is not this transaction's.
    Rejected(ClientError),
}

/// The keys that a transaction's outcome refers to.
struct Plan<'w> {
    steps: Vec<Step>,
    condition_keys: Vec<Bytes>,
    receipt: Option<Bytes>,
    receipt_ttl_ms: Option<u64>,
    appended: Appended,
    on_wait: OnWait<'w>,
}

/// Applies `one_shot`. If the caller drops the future, the transaction runs to its end in the background.
pub(crate) async fn apply(
    core: &Arc<Core>,
    one_shot: &OneShot,
) -> Result<Result<Applied, Unmet>, ClientError> {
    let plan = Plan::of(one_shot, &|| {})?;
    let shared = core.clone();
    DetachedCommit::new(core.clone(), Box::pin(async move { plan.run(&shared).await })).await
}

/// As [`apply`], for a caller that never drops the future.
pub(crate) async fn apply_to_end(
    core: &Arc<Core>,
    one_shot: &OneShot,
    on_wait: OnWait<'_>,
) -> Result<Result<Applied, Unmet>, ClientError> {
    Plan::of(one_shot, on_wait)?.run(core).await
}

fn with_receipt(one_shot: OneShot, key: &Bytes, text: String, ttl_ms: Option<u64>) -> OneShot {
    let put = Change::of(change::Kind::Put(text.into()), ttl_ms);
    one_shot.expect_absent(key).with_change(key.clone(), put)
}

fn bad_receipt(key: &[u8], why: &str) -> ClientError {
    ClientError::Invalid { what: "receipt", why: format!("key {} {why}", Readable(key)) }
}

impl<'w> Plan<'w> {
    fn of(one_shot: &OneShot, on_wait: OnWait<'w>) -> Result<Self, ClientError> {
        let receipt = one_shot.receipt_key().cloned();
        let receipt_ttl_ms = one_shot.receipt_ttl_ms();
        let steps = match &receipt {
            None => one_shot.steps()?,
            Some(key) if one_shot.names(key) => {
                return Err(bad_receipt(key, "is also used by the transaction"));
            }
            Some(key) => {
                with_receipt(one_shot.clone(), key, APPLIED.to_owned(), receipt_ttl_ms).steps()?
            }
        };
        Ok(Self {
            steps,
            condition_keys: one_shot.condition_keys().cloned().collect(),
            receipt,
            receipt_ttl_ms,
            appended: one_shot.appended(),
            on_wait,
        })
    }

    async fn run(&self, core: &Arc<Core>) -> Result<Result<Applied, Unmet>, ClientError> {
        let decision = match (self.decide(core).await, &self.receipt) {
            (Ok(decision), _) => decision,
            (Err(error), Some(key)) if !mutant!("repeat-denies-commit") => {
                Box::pin(self.earlier_decision(core, key, error)).await?
            }
            (Err(error), _) => return Err(error),
        };
        match decision {
            Decision::Applied(applied) => Ok(Ok(self.numbered(core, applied).await?)),
            Decision::Unmet(unmet) => Ok(Err(unmet)),
            Decision::Rejected(error) => Err(error),
        }
    }

    /// Adds the numbers of the appends.
    async fn numbered(
        &self,
        core: &Arc<Core>,
        mut applied: Applied,
    ) -> Result<Applied, ClientError> {
        applied.numbers = match applied.repeated {
            false => self.appended.take_numbers(&mut applied.keys),
            true => match self.appended.read_numbers(core, applied.commit_ts).await {
                Ok(numbers) => numbers,
                Err(error) if is_too_old(&error) => Vec::new(),
                Err(error) => {
                    let why = format!("it has committed, but its numbers cannot be read: {error}");
                    return Err(ClientError::Unknown { what: "apply", why });
                }
            },
        };
        Ok(applied)
    }

    /// Returns what the receipt `key` records, after this call has failed with `error`.
    async fn earlier_decision(
        &self,
        core: &Arc<Core>,
        key: &Bytes,
        error: ClientError,
    ) -> Result<Decision, ClientError> {
        if matches!(error, ClientError::Unknown { .. })
            || error == level_too_low()
            || error == not_agreed()
        {
            return Err(error);
        }
        let steps = OneShot::new().expect_absent(key).steps()?;
        let limit = core.before_deadline(core.options.attempt_timeout);
        let mut call = Call::new(&*core.runtime, "apply", Effect::Idempotent, limit);
        match run_attempts(core, &mut call, &steps, None, self.on_wait).await {
            Ok(Verdict::Failed(earlier)) => Ok(self.recorded(&earlier.found)),
            Ok(Verdict::Committed(_)) => Err(error),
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

    /// Runs the transaction, and records a failure in its receipt. After an error, the receipt may hold the decision of
    /// an earlier call.
    async fn decide(&self, core: &Arc<Core>) -> Result<Decision, ClientError> {
        let mut call = Limits::of_commit(&TransactionOptions::default(), core).call(core, "apply");
        let failed = match run_attempts(core, &mut call, &self.steps, None, self.on_wait).await? {
            Verdict::Committed(applied) => return Ok(Decision::Applied(applied)),
            Verdict::Failed(failed) if self.receipt.as_ref() == Some(&failed.found.key) => {
                return Ok(self.recorded(&failed.found));
            }
            Verdict::Failed(failed) => failed,
        };
        let number = self.number_of(&failed)?;
        if let Some(key) = self.receipt.as_ref().filter(|_| !mutant!("receipt-forgets-failure")) {
            let text = format!("{} {number}", failed.reason.as_str_name());
            let steps = with_receipt(OneShot::new(), key, text, self.receipt_ttl_ms).steps()?;
            let written =
                Box::pin(run_attempts(core, &mut call, &steps, None, self.on_wait)).await?;
            if let Verdict::Failed(earlier) = written {
                return Ok(self.recorded(&earlier.found));
            }
        }
        Ok(match failed.reason {
            Reason::Unmet => {
                Decision::Unmet(Unmet { condition: number, found: failed.found, repeated: false })
            }
            reason => Decision::Rejected(not_evaluated(reason, &failed.found.key)),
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

    /// Returns the decision that an earlier call has recorded in `receipt`.
    fn recorded(&self, receipt: &KeyState) -> Decision {
        let text = String::from_utf8_lossy(receipt.value.as_deref().unwrap_or_default());
        if text == APPLIED {
            let commit_ts = receipt.version;
            return Decision::Applied(Applied {
                commit_ts,
                keys: Vec::new(),
                repeated: true,
                numbers: Vec::new(),
            });
        }
        self.recorded_failure(&text).unwrap_or_else(|| {
            let why = "exists, and is no receipt of this transaction";
            Decision::Rejected(bad_receipt(&receipt.key, why))
        })
    }

    /// Parses the receipt of a failure. `None` if this transaction cannot have written `text`.
    fn recorded_failure(&self, text: &str) -> Option<Decision> {
        let (reason, number) = text.split_once(' ')?;
        let number: usize = number.parse().ok()?;
        Some(match Reason::from_str_name(reason)? {
            Reason::Unmet => {
                let key = self.condition_keys.get(number)?;
                let found = KeyState::new(key.clone(), Default::default());
                Decision::Unmet(Unmet { condition: number, found, repeated: true })
            }
            reason => Decision::Rejected(not_evaluated(reason, &self.steps.get(number)?.key)),
        })
    }
}
