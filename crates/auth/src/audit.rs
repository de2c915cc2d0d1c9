//! The events of the audit log. They hold no values and no secrets.

/// Who makes a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The user's name.
    pub user: String,
    /// The serial number of its certificate; empty without one.
    pub serial: String,
    /// The remote address of its connection.
    pub address: String,
}

/// What became of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// A connection has made its first admitted call.
    Allowed,
    /// The call was refused.
    Refused,
    /// The call lacks a right, and runs because the mode is `trial`.
    WouldRefuse,
    /// The call is about to run.
    Started,
    /// A range delete is about to run. Any writer can send these at a high rate.
    Deleting,
    /// The call has returned a response.
    Finished,
    /// The call has returned an error.
    Failed,
    /// The call was cancelled before it returned, and may still take effect.
    Cancelled,
}

impl Outcome {
    /// Its name in the log.
    pub const fn name(self) -> &'static str {
        match self {
            Outcome::Allowed => "allowed",
            Outcome::Refused => "refused",
            Outcome::WouldRefuse => "would-refuse",
            Outcome::Started | Outcome::Deleting => "started",
            Outcome::Finished => "finished",
            Outcome::Failed => "failed",
            Outcome::Cancelled => "cancelled",
        }
    }
}

/// One line of the audit log.
#[derive(Clone, Copy, Debug)]
pub struct Event<'e> {
    /// The caller.
    pub identity: &'e Identity,
    /// The method, route or command.
    pub call: &'e str,
    /// What the call acts on, or why it was refused.
    pub target: &'e str,
    /// What became of it.
    pub outcome: Outcome,
}

/// The audit log could not be written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: the call was not run, because the audit log cannot be written: {}", Self::CODE, .0)]
pub struct AuditFailed(pub String);

impl AuditFailed {
    /// The stable code of this error.
    pub const CODE: &str = "CW-AUDIT-FAILED";
    /// What to do about it.
    pub const HINT: &str = "free the disk of the audit log, use another node, or restart this one with another --audit-log";
}

/// Receives a node's events.
pub trait Auditor: Send + Sync + 'static {
    /// Records an event.
    ///
    /// # Errors
    /// [`AuditFailed`], which the auditor has already logged and counted.
    fn record(&self, event: Event<'_>) -> Result<(), AuditFailed>;

    /// Counts a call that a quota has refused.
    fn count_throttled(&self);
}
