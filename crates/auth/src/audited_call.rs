//! [`AuditedCall`]: records the start and the end of a call in the audit log.

use crate::audit::{AuditFailed, Outcome};
use crate::caller::Caller;

/// A call whose start is in the audit log. Dropping it without [`Self::end`] records that the call was cancelled.
#[must_use]
pub struct AuditedCall {
    caller: Caller,
    call: String,
    target: String,
    outcome: Outcome,
}

impl AuditedCall {
    /// Records that `caller` starts `call` on `target`.
    ///
    /// # Errors
    /// [`AuditFailed`]; the call must not run then.
    pub fn start(caller: &Caller, call: &str, target: &str) -> Result<Self, AuditFailed> {
        caller.audit(call, target, Outcome::Started)?;
        let (caller, call, target) = (caller.clone(), call.to_owned(), target.to_owned());
        Ok(Self { caller, call, target, outcome: Outcome::Cancelled })
    }

    /// Records that the call has returned.
    pub fn end(mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for AuditedCall {
    fn drop(&mut self) {
        // The call is over, so a failure here is only logged.
        _ = self.caller.audit(&self.call, &self.target, self.outcome);
    }
}
