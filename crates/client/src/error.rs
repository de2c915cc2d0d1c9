//! The errors that the client returns.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb;
use cribwork_types::limits::{ANSWER_TOO_LARGE, RECORD_GONE, REFUSED};
use cribwork_types::tuple_text::Readable;
use cribwork_types::{CodedError, Timestamp};

use crate::ChannelError;
use crate::channel::DENIED;

/// Prefix of a node's error text when the outcome of a write is unknown: it may have taken effect, or may do so later.
const UNDETERMINED: &str = "undetermined: ";

/// The name of a transaction's wait in [`ClientError::Timeout`].
pub(crate) const WAIT: &str = "wait";

/// Returns [`ClientError::Unknown`] if `message` reports an unknown outcome.
pub(crate) fn undetermined(what: &'static str, message: &str) -> Option<ClientError> {
    let why = message.strip_prefix(UNDETERMINED)?.to_owned();
    Some(ClientError::Unknown { what, why })
}

/// Returns the reason if `error` reports an unknown outcome that a retry may resolve.
pub(crate) fn undetermined_key_error(error: &kvrpcpb::KeyError) -> Option<String> {
    let why = error.abort.strip_prefix(UNDETERMINED)?;
    (why != RECORD_GONE).then(|| why.to_owned())
}

/// Returns [`ClientError::Refused`] if `message` reports a permanent rejection.
pub(crate) fn refused(message: &str) -> Option<ClientError> {
    Some(ClientError::server(message.strip_prefix(REFUSED)?.to_owned()))
}

/// Returns [`ClientError::Refused`] if `message` reports that the user lacks a right.
pub(crate) fn denied(message: &str) -> Option<ClientError> {
    refused(message).filter(ClientError::is_denied)
}

/// Why a call failed. Every variant except [`ClientError::Unknown`] means that a write did not take effect as a whole.
/// A raw batch write that spans ranges may still have been applied in part.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// No endpoint could be reached.
    #[error("no endpoint is reachable: {why}")]
    Connect {
        /// The error from the last endpoint tried.
        why: String,
    },
    /// The call timed out.
    #[error("{what}: timed out: {why}")]
    Timeout {
        /// The name of the call.
        what: &'static str,
        /// Why the last attempt failed.
        why: String,
    },
    /// A write was sent, and the client could not determine whether it took effect.
    #[error("{what}: outcome unknown: {why}")]
    Unknown {
        /// The name of the call.
        what: &'static str,
        /// Why no response was received.
        why: String,
    },
    /// Another transaction committed a key that this one wrote or, under serializable isolation, read.
    #[error("{0}")]
    Conflict(Box<Conflict>),
    /// An inserted key already exists.
    #[error("key {} already exists", Readable(.key))]
    AlreadyExists {
        /// The key.
        key: Bytes,
    },
    /// The key is locked by another live transaction, and the call stopped waiting for it.
    #[error(
        "key {} is locked by transaction {holder}, which began {} ms ago and has the primary key {}",
        Readable(.key), .age.as_millis(), Readable(.primary)
    )]
    Locked {
        /// The key.
        key: Bytes,
        /// Start timestamp of the transaction that holds the lock.
        holder: Timestamp,
        /// The primary key of that transaction.
        primary: Bytes,
        /// How long that transaction has been open, by the local clock.
        age: Duration,
    },
    /// Transactions wait for each other's locks in a cycle.
    #[error("deadlock: {}", describe_waits(.waits))]
    Deadlock {
        /// The wait-for cycle, starting with the transaction that was rejected.
        waits: Vec<Wait>,
    },
    /// The transaction was rolled back.
    #[error("transaction aborted: {why}")]
    Aborted {
        /// The reason.
        why: String,
    },
    /// The transaction has already been committed or rolled back.
    #[error("the transaction has already ended")]
    Finished,
    /// A store has no disk space for writes.
    #[error("disk full: {why}")]
    DiskFull {
        /// The store's error message.
        why: String,
    },
    /// An argument is invalid. No server would accept it.
    #[error("{what}: {why}")]
    Invalid {
        /// The argument.
        what: &'static str,
        /// What is wrong with it.
        why: String,
    },
    /// The server rejected the request.
    #[error("{message}")]
    Refused {
        /// The server's stable error code; may be empty.
        server_code: String,
        /// The server's error message.
        message: String,
        /// The server's hint; may be empty.
        advice: String,
        /// True if the same request may succeed later.
        retryable: bool,
    },
    /// The server's response violates the protocol.
    #[error("{what}: unexpected response: {why}")]
    Protocol {
        /// The name of the call.
        what: &'static str,
        /// What is wrong with the response.
        why: String,
    },
}

/// One edge of a deadlock's wait-for cycle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// Start timestamp of the waiting transaction.
    pub waiter: Timestamp,
    /// Start timestamp of the transaction that holds the lock.
    pub holder: Timestamp,
    /// The locked key.
    pub key: Bytes,
}

fn describe_waits(waits: &[Wait]) -> String {
    let wait = |Wait { waiter, holder, key }: &Wait| {
        format!("transaction {waiter} waits for {holder} on key {}", Readable(key))
    };
    waits.iter().map(wait).collect::<Vec<_>>().join(", ")
}

/// Details of a conflict: the key, and the transaction that won.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The key.
    pub key: Bytes,
    /// Start timestamp of the transaction that lost.
    pub start_ts: Timestamp,
    /// Start timestamp of the transaction that won; zero if unknown.
    pub winner_start_ts: Timestamp,
    /// Commit timestamp of the transaction that won; zero if unknown.
    pub winner_commit_ts: Timestamp,
    /// True if the losing transaction only read the key, and the value had changed by its commit.
    pub read_only: bool,
    /// The check that detected the conflict.
    pub reason: kvrpcpb::write_conflict::Reason,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = Readable(&self.key);
        let loser = self.start_ts;
        let winner = self.winner_start_ts;
        match self.read_only {
            true => write!(f, "key {key} has changed since transaction {loser} read it: ")?,
            false => write!(f, "write conflict on key {key}: transaction {loser} lost: ")?,
        }
        let commit = self.winner_commit_ts;
        let after = |ts: Timestamp| commit.physical_ms().saturating_sub(ts.physical_ms());
        match winner {
            Timestamp::ZERO => write!(f, "another transaction")?,
            _ => write!(f, "transaction {winner}")?,
        }
        if commit == Timestamp::ZERO {
            return write!(f, " wrote it first");
        }
        if winner != Timestamp::ZERO {
            write!(f, ", open for {} ms,", after(winner))?;
        }
        write!(f, " committed at {commit}, {} ms after {loser} began", after(loser))
    }
}

impl ClientError {
    /// Turns `Unknown` into `Timeout`. For a transaction that is known not to have committed, even if some of its
    /// requests have an unknown outcome.
    pub(crate) fn known_not_committed(self) -> Self {
        match self {
            ClientError::Unknown { what, why } => ClientError::Timeout { what, why },
            error => error,
        }
    }

    /// If this error ends a transaction's last attempt, adds the `obstacle` that an earlier one has met. The last attempt
    /// may have had too little time to meet it again.
    pub(crate) fn after(mut self, obstacle: Option<&ClientError>) -> Self {
        if let Some(obstacle) = obstacle
            && let ClientError::Timeout { why, .. }
            | ClientError::Unknown { why, .. }
            | ClientError::Aborted { why } = &mut self
        {
            *why = format!("{why}; an earlier attempt failed with: {obstacle}");
        }
        self
    }

    /// True if this error names a key that another transaction has changed or locked.
    pub(crate) fn is_obstacle(&self) -> bool {
        matches!(
            self,
            ClientError::Conflict(_) | ClientError::Locked { .. } | ClientError::Deadlock { .. }
        )
    }

    /// Converts a channel error. An unknown outcome stays unknown.
    pub(crate) fn from_channel(what: &'static str, error: ChannelError) -> Self {
        match error {
            ChannelError::Unsent(why) => ClientError::Connect { why },
            full @ ChannelError::Full(_) => ClientError::Timeout { what, why: full.to_string() },
            ChannelError::Unknown(why) => ClientError::Unknown { what, why },
            ChannelError::Refused { code, message, .. }
                if code.is_empty() && message.contains(DENIED) =>
            {
                ClientError::server(message)
            }
            ChannelError::Refused { code, message, hint, retryable } => {
                ClientError::Refused { server_code: code, message, advice: hint, retryable }
            }
        }
    }

    /// Builds a non-retryable rejection from a server's error string.
    pub(crate) fn server(message: String) -> Self {
        // Stores put the code and the hint of these errors into the text.
        if let Some((code, rest)) =
            message.split_once(": ").filter(|it| it.0.starts_with("CW-KEYSPACE-"))
        {
            let (message, advice) = rest.split_once("; ").unwrap_or((rest, ""));
            let [server_code, message, advice] = [code, message, advice].map(str::to_owned);
            return ClientError::Refused { server_code, message, advice, retryable: false };
        }
        let server_code = if message.contains(DENIED) { DENIED.to_owned() } else { String::new() };
        ClientError::Refused { server_code, message, advice: String::new(), retryable: false }
    }

    /// True if the call was refused because its user lacks a right, or does not exist. The code of such an error is
    /// `CW-AUTH-DENIED`.
    pub fn is_denied(&self) -> bool {
        matches!(self, ClientError::Refused { server_code, .. } if server_code == DENIED)
    }

    /// When keys were destroyed, if that is why a transaction or a snapshot has failed.
    #[doc(hidden)]
    pub fn destroyed_at(&self) -> Option<Timestamp> {
        let ClientError::Aborted { why } = self else { return None };
        why.strip_prefix(cribwork_types::limits::KEYS_DESTROYED)?.parse().ok().map(Timestamp)
    }

    /// True if the response was too large, so that a request for fewer rows may succeed.
    pub(crate) fn is_response_too_large(&self) -> bool {
        matches!(self, ClientError::Refused { message, .. } if message.starts_with(ANSWER_TOO_LARGE))
    }

    /// True if a retry may succeed. This includes an unknown outcome, so the request must be idempotent, or the caller
    /// must handle that case first.
    pub fn is_transient(&self) -> bool {
        self.is_retryable() || matches!(self, ClientError::Unknown { .. })
    }

    /// True if the transaction can be run again from the start: it had no effect, and the cause is transient.
    pub fn is_transaction_retryable(&self) -> bool {
        matches!(
            self,
            ClientError::Conflict(_)
                | ClientError::Locked { .. }
                | ClientError::Deadlock { .. }
                | ClientError::Aborted { .. }
        )
    }
}

impl CodedError for ClientError {
    fn code(&self) -> &'static str {
        match self {
            ClientError::Connect { .. } => "CW-CLIENT-CONNECT",
            ClientError::Timeout { .. } => "CW-CLIENT-TIMEOUT",
            ClientError::Unknown { .. } => "CW-CLIENT-UNKNOWN",
            ClientError::Conflict(_) => "CW-CLIENT-CONFLICT",
            ClientError::AlreadyExists { .. } => "CW-CLIENT-EXISTS",
            ClientError::Locked { .. } => "CW-CLIENT-LOCKED",
            ClientError::Deadlock { .. } => "CW-CLIENT-DEADLOCK",
            ClientError::Aborted { .. } => "CW-CLIENT-ABORTED",
            ClientError::Finished => "CW-CLIENT-FINISHED",
            ClientError::DiskFull { .. } => "CW-CLIENT-DISK-FULL",
            ClientError::Invalid { .. } => "CW-CLIENT-INVALID",
            ClientError::Refused { .. } if self.is_denied() => DENIED,
            ClientError::Refused { .. } => "CW-CLIENT-REFUSED",
            ClientError::Protocol { .. } => "CW-CLIENT-PROTOCOL",
        }
    }

    fn is_retryable(&self) -> bool {
        match self {
            ClientError::Connect { .. } | ClientError::Timeout { .. } => true,
            ClientError::Refused { retryable, .. } => *retryable,
            _ => self.is_transaction_retryable(),
        }
    }

    fn hint(&self) -> &'static str {
        match self {
            ClientError::Connect { .. } => "check the endpoints and that the nodes are running",
            ClientError::Timeout { what: WAIT, .. } => {
                "wait again, or increase the timeout; if a key did change, run `cribwork health`"
            }
            ClientError::Timeout { .. } => {
                "run `cribwork health` to find the cause, or increase the timeout"
            }
            ClientError::Unknown { .. } => {
                "the write may or may not have taken effect: read before writing it again"
            }
            ClientError::Aborted { .. } if self.destroyed_at().is_some() => {
                "begin again at a later timestamp; no earlier one can read these keys"
            }
            ClientError::Conflict(_)
            | ClientError::Deadlock { .. }
            | ClientError::Aborted { .. } => "retry the transaction from the start",
            ClientError::AlreadyExists { .. } => "use put to overwrite",
            ClientError::Locked { .. } => {
                "wait for the other transaction, or for its lock to expire, and try again"
            }
            ClientError::Finished => "begin a new transaction",
            ClientError::DiskFull { .. } => {
                "delete data or add disk space; reads and deletes still work"
            }
            ClientError::Invalid { .. } => "correct the argument",
            ClientError::Refused { .. } if self.is_denied() => {
                "`cribwork whoami` lists your rights; an administrator adds one with \
                 `cribwork role grant` and `cribwork user grant`"
            }
            ClientError::Refused { .. } => "see the error message for the cause",
            ClientError::Protocol { .. } => {
                "check that the client and server versions are compatible"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_shows_a_tuple_key_in_its_notation() {
        let key = crate::tuple::pack(&("user", -48, 1.5_f64, (true, "a\0"))).into();
        let expected = r#"key ("user", -48, 1.5, (True, "a\x00")) already exists"#;
        assert_eq!(ClientError::AlreadyExists { key }.to_string(), expected);
    }

    #[test]
    fn a_wait_without_a_change_does_not_suggest_a_fault() {
        let hint = |what| ClientError::Timeout { what, why: String::new() }.hint();
        assert!(hint(WAIT).starts_with("wait again"), "{}", hint(WAIT));
        assert!(hint("get").starts_with("run `cribwork health`"), "{}", hint("get"));
    }
}
