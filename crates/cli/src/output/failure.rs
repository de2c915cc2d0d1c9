//! The error type of all commands: a message, a hint, a stable code and an exit status.

use bytes::Bytes;
use cribwork_backup::{BackupError, LocationError};
use cribwork_client::ClientError;
use cribwork_demo::NodeError;
use cribwork_server::ServerError;
use cribwork_tls::TlsError;
use cribwork_transfer::{Cause, TransferError};
use cribwork_types::{CodedError, Timestamp};
use cribwork_workload::WorkloadError;
use serde::Serialize;

use crate::args::Format;
use crate::output::{escaped_lines, hex, shorten, stderr_line};

/// Exit statuses other than 0.
pub(crate) mod exit {
    pub(crate) const FAILED: u8 = 1;
    pub(crate) const VIOLATED: u8 = 2;
    /// `can-stop`: the stop would take a quorum.
    pub(crate) const UNSAFE: u8 = 3;
    /// `EX_USAGE` of sysexits.h.
    pub(crate) const USAGE: u8 = 64;
}

/// Why a command failed. The JSON form has every field except the exit status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Failure {
    #[serde(skip)]
    pub(crate) exit: u8,
    pub(crate) code: String,
    pub(crate) message: String,
    /// True if retrying the same command may succeed without any intervention.
    pub(crate) retryable: bool,
    pub(crate) hint: String,
    /// Null unless the command conflicted with another transaction.
    pub(crate) conflict: Option<Box<ConflictInfo>>,
}

/// The key and the other transaction of a conflict. Unknown fields are null.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ConflictInfo {
    /// Null if it is not UTF-8.
    key: Option<String>,
    key_hex: String,
    other_start_ts: Option<u64>,
    /// Also null if the other transaction has not committed.
    other_commit_ts: Option<u64>,
    /// Time from the other transaction's start to its commit, or until now if it has not committed.
    other_age_ms: Option<u64>,
    other_primary_hex: Option<String>,
}

impl ConflictInfo {
    fn of(error: &ClientError) -> Option<Self> {
        let known = |ts: Timestamp| Some(ts.get()).filter(|ts| *ts > 0);
        let at = |key: &Bytes| Self {
            key: std::str::from_utf8(key).ok().map(str::to_owned),
            key_hex: hex(key),
            other_start_ts: None,
            other_commit_ts: None,
            other_age_ms: None,
            other_primary_hex: None,
        };
        match error {
            ClientError::Conflict(conflict) => {
                let (start, commit) = (conflict.winner_start_ts, conflict.winner_commit_ts);
                let took = commit.physical_ms().saturating_sub(start.physical_ms());
                Some(Self {
                    other_start_ts: known(start),
                    other_commit_ts: known(commit),
                    other_age_ms: known(start).and(known(commit)).map(|_| took),
                    ..at(&conflict.key)
                })
            }
            ClientError::Locked { key, holder, primary, age } => Some(Self {
                other_start_ts: known(*holder),
                other_age_ms: Some(age.as_millis() as u64),
                other_primary_hex: Some(hex(primary)),
                ..at(key)
            }),
            ClientError::Deadlock { waits } => {
                let wait = waits.first()?;
                Some(Self { other_start_ts: known(wait.holder), ..at(&wait.key) })
            }
            _ => None,
        }
    }
}

impl Failure {
    pub(crate) fn new(code: &str, message: impl Into<String>, hint: &str) -> Self {
        Self {
            exit: exit::FAILED,
            code: code.to_owned(),
            message: message.into(),
            retryable: false,
            hint: hint.to_owned(),
            conflict: None,
        }
    }

    pub(crate) fn usage(message: impl Into<String>, hint: &str) -> Self {
        Self { exit: exit::USAGE, ..Self::new("CW-CLI-USAGE", message, hint) }
    }

    /// An operating system error, such as a failure to create a thread or a directory.
    pub(crate) fn system(what: &str, error: &std::io::Error) -> Self {
        let hint = "check resource limits, permissions and disk space";
        Self::new("CW-CLI-SYSTEM", format!("{what}: {error}"), hint)
    }

    /// Adds `how` to go on to the hint of a bulk write that has failed.
    pub(crate) fn resumable(self, how: &str) -> Self {
        let first = match self.code.as_str() {
            "CW-CLIENT-UNKNOWN" => "wait until the cluster is healthy, and keep other writers away",
            _ => &self.hint,
        };
        Self { hint: format!("{first}; {how}"), ..self }
    }

    fn coded(error: &impl CodedError) -> Self {
        let retryable = error.is_retryable();
        Self { retryable, ..Self::new(error.code(), error.to_string(), error.hint()) }
    }

    /// Prints the failure on stderr, as text or as a one-line JSON object.
    pub(crate) fn report(&self, format: Format) {
        let short = Self { message: shorten::message(&self.message), ..self.clone() };
        if format == Format::Json
            && let Ok(json) = super::print::json(&short)
        {
            stderr_line(&json);
            return;
        }
        let hint = match self.hint.is_empty() {
            true => String::new(),
            false => format!(" hint: {}\n", escaped_lines(&self.hint)),
        };
        let message = escaped_lines(&short.message);
        stderr_line(&format!("error: {message}\n{hint} code: {}", self.code));
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let conflict = ConflictInfo::of(&error).map(Box::new);
        let mut failure = Self { conflict, ..Self::coded(&error) };
        match error {
            // The server's code and hint are more specific than the client's.
            ClientError::Refused { server_code, advice, .. } => {
                let given = |given: String, fallback: String| {
                    if given.is_empty() { fallback } else { given }
                };
                failure.code = given(server_code, failure.code);
                failure.hint = given(advice, failure.hint);
            }
            ClientError::Invalid { .. } => failure.exit = exit::USAGE,
            _ => {}
        }
        failure
    }
}

impl From<WorkloadError> for Failure {
    fn from(error: WorkloadError) -> Self {
        let failure = Self::coded(&error);
        match error {
            WorkloadError::Invalid { .. } => Self { exit: exit::USAGE, ..failure },
            WorkloadError::Setup { source, .. } if source.is_denied() => {
                Self { message: failure.message, ..source.into() }
            }
            WorkloadError::Setup { .. }
            | WorkloadError::WorkerLost
            | WorkloadError::History { .. } => failure,
        }
    }
}

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Self {
        Self::coded(&error)
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Client(error) => error.into(),
            error => Self::coded(&error),
        }
    }
}

impl From<TransferError> for Failure {
    fn from(TransferError { cause, message, hint, resume }: TransferError) -> Self {
        let base = match cause {
            Cause::Usage => Self::usage("", ""),
            Cause::Own { code, retryable } => Self { retryable, ..Self::new(code, "", "") },
            Cause::Cluster(error) => Self::from(*error),
        };
        let failure = Self { message, hint: hint.unwrap_or(base.hint), ..base };
        resume.into_iter().fold(failure, Self::resumable)
    }
}

impl From<NodeError> for Failure {
    fn from(error: NodeError) -> Self {
        match error {
            NodeError::Server(error) => error.into(),
            error => Self::coded(&error),
        }
    }
}

impl From<LocationError> for Failure {
    fn from(error: LocationError) -> Self {
        let failure = Self::coded(&error);
        match error {
            LocationError::Invalid(_) => Self { exit: exit::USAGE, ..failure },
            LocationError::NoCredentials | LocationError::Directory(_) => failure,
        }
    }
}

impl From<ServerError> for Failure {
    fn from(error: ServerError) -> Self {
        let failure = Self::coded(&error);
        match error {
            ServerError::Config(_) => Self { exit: exit::USAGE, ..failure },
            ServerError::Remote { code, hint, .. }
                if code.starts_with("CW-TLS-") || code.starts_with("CW-AUTH-") =>
            {
                Self { code, hint, ..failure }
            }
            _ => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cribwork_client::{Conflict, Wait};
    use cribwork_proto::kvrpcpb::write_conflict::Reason;

    use super::*;

    #[test]
    fn the_servers_code_and_hint_take_precedence() {
        let refused = |code: &str, advice: &str| ClientError::Refused {
            server_code: code.to_owned(),
            message: "already initialised".to_owned(),
            advice: advice.to_owned(),
            retryable: false,
        };
        let failure = Failure::from(refused("CW-SERVER-X", "rest"));
        assert_eq!((failure.code.as_str(), failure.hint.as_str()), ("CW-SERVER-X", "rest"));
        let failure = Failure::from(refused("", ""));
        assert_eq!((failure.code.as_str(), failure.exit), ("CW-CLIENT-REFUSED", exit::FAILED));
        assert!(!failure.hint.is_empty());
    }

    #[test]
    fn failures_have_the_documented_shape() {
        let json = |failure: &Failure| serde_json::to_string(failure).unwrap();
        assert_eq!(
            json(&Failure::new("CW-CLI-X", "no \"a\"", "look")),
            r#"{"code":"CW-CLI-X","message":"no \"a\"","retryable":false,"hint":"look","conflict":null}"#
        );
        let locked = ClientError::Locked {
            key: Bytes::from_static(b"a"),
            holder: Timestamp(7),
            primary: Bytes::from_static(&[0xFF]),
            age: Duration::from_millis(5),
        };
        let failure = Failure::from(locked);
        assert!(failure.retryable);
        let conflict_json = r#""conflict":{"key":"a","key_hex":"61","other_start_ts":7,"other_commit_ts":null,"other_age_ms":5,"other_primary_hex":"ff"}}"#;
        assert!(json(&failure).ends_with(conflict_json), "{}", json(&failure));
        let wait =
            Wait { waiter: Timestamp(8), holder: Timestamp(7), key: Bytes::from_static(b"a") };
        let failure = Failure::from(ClientError::Deadlock { waits: vec![wait] });
        let conflict_json = r#""conflict":{"key":"a","key_hex":"61","other_start_ts":7,"other_commit_ts":null,"other_age_ms":null,"other_primary_hex":null}}"#;
        assert!(json(&failure).ends_with(conflict_json), "{}", json(&failure));
        for (winner_start_ts, age) in [(Timestamp::new(1, 0), "299"), (Timestamp::ZERO, "null")] {
            let conflict = Conflict {
                key: Bytes::from_static(b"a"),
                start_ts: Timestamp::new(200, 0),
                winner_start_ts,
                winner_commit_ts: Timestamp::new(300, 0),
                read_only: false,
                reason: Reason::Optimistic,
            };
            let failure = Failure::from(ClientError::Conflict(Box::new(conflict)));
            let age = format!(r#""other_age_ms":{age},"other_primary_hex":null}}}}"#);
            assert!(json(&failure).ends_with(&age), "{}", json(&failure));
        }
    }

    #[test]
    fn wrong_arguments_are_wrong_usage() {
        let invalid = ClientError::Invalid { what: "key", why: "too long".to_owned() };
        assert_eq!(Failure::from(invalid).exit, exit::USAGE);
        let invalid = WorkloadError::Invalid { what: "workers", why: "0".to_owned() };
        assert_eq!(Failure::from(invalid).exit, exit::USAGE);
        assert_eq!(Failure::from(ServerError::Config("x".to_owned())).exit, exit::USAGE);
        assert_eq!(Failure::from(WorkloadError::WorkerLost).exit, exit::FAILED);
    }
}
