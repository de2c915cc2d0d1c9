//! How a one-shot transaction ends: [`Applied`], [`Unmet`], or a refusal with a code of its own.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use cribwork_proto::cribwork::steps::State;
use cribwork_proto::cribwork::steps::failure::Reason;
use cribwork_proto::kvrpcpb::{KeyError, LockInfo};
use cribwork_proto::one_shot::{is_too_new, is_unknown_to_node};
use cribwork_types::Timestamp;
use cribwork_types::limits::ONE_SHOT_BYTES_MAX;
use cribwork_types::tuple_text::Readable;

use crate::ClientError;
use crate::txn::resolve::key_failure;

/// A committed one-shot transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied {
    /// Snapshots at or above this timestamp see the changes.
    pub commit_ts: Timestamp,
    /// The state after the transaction of each key of an `add`, `min`, `max` or `get`, in key order. Empty if `repeated`.
    pub keys: Vec<KeyState>,
    /// True if an earlier call with the same receipt committed the transaction.
    pub repeated: bool,
    /// The number of each `append`, in the order of the calls. A repeat has them for the setting `gc_life_time`.
    pub numbers: Vec<u64>,
}

impl Applied {
    /// Returns the entry of `key` in [`Self::keys`].
    pub fn state(&self, key: impl AsRef<[u8]>) -> Option<&KeyState> {
        self.keys.iter().find(|state| state.key == key.as_ref())
    }

    /// Returns the value of `key`; `None` if it is absent or was not returned.
    pub fn value(&self, key: impl AsRef<[u8]>) -> Option<&Bytes> {
        self.state(key)?.value.as_ref()
    }

    /// As [`Self::value`], if that is an integer.
    pub fn integer(&self, key: impl AsRef<[u8]>) -> Option<i64> {
        std::str::from_utf8(self.value(key)?).ok()?.parse().ok()
    }
}

/// A condition that did not hold. The transaction has made no change, and never will.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("condition {condition} does not hold for key {}", Readable(&.found.key))]
#[non_exhaustive]
pub struct Unmet {
    /// Its index among the conditions, in the order in which they were added. Others may not hold either.
    pub condition: usize,
    /// The state of its key. If `repeated`, only the key is set.
    pub found: KeyState,
    /// True if the condition failed in an earlier call with the same receipt.
    pub repeated: bool,
}

/// A key with its value and version.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyState {
    /// The key.
    pub key: Bytes,
    /// `None` if the key is absent.
    pub value: Option<Bytes>,
    /// The commit timestamp of the value; zero if the key is absent.
    pub version: Timestamp,
    /// When the value expires.
    pub deadline: Option<SystemTime>,
}

/// The time of a deadline on the wire, where 0 means none.
pub(crate) fn time_of(deadline_ms: u64) -> Option<SystemTime> {
    (deadline_ms != 0).then(|| SystemTime::UNIX_EPOCH + Duration::from_millis(deadline_ms))
}

impl KeyState {
    pub(super) fn new(key: Bytes, state: State) -> Self {
        let deadline = time_of(state.deadline_ms);
        Self { key, value: state.value, version: Timestamp(state.version), deadline }
    }

    /// The deadline on the wire.
    pub(crate) fn deadline_ms(&self) -> u64 {
        let since_epoch =
            self.deadline.and_then(|it| it.duration_since(SystemTime::UNIX_EPOCH).ok());
        since_epoch.map_or(0, |it| it.as_millis() as u64)
    }
}

fn refusal(code: &str, message: String, advice: &str) -> ClientError {
    let (server_code, advice) = (code.to_owned(), advice.to_owned());
    ClientError::Refused { server_code, message, advice, retryable: false }
}

/// The error for a step on `key` that could not be evaluated.
pub(crate) fn not_evaluated(reason: Reason, key: &[u8]) -> ClientError {
    let key = Readable(key);
    match reason {
        Reason::NotInteger => refusal(
            "CW-ONESHOT-NOT-INTEGER",
            format!("key {key} does not hold an integer"),
            "nothing was changed; add, min, max and bounds need decimal text, such as -12",
        ),
        Reason::Overflow => refusal(
            "CW-ONESHOT-OVERFLOW",
            format!("key {key} would overflow a signed 64-bit integer"),
            "nothing was changed; a bound on the key turns this into a failed condition",
        ),
        Reason::TooLarge => refusal(
            "CW-ONESHOT-TOO-LARGE",
            format!("key {key} takes the returned values over {ONE_SHOT_BYTES_MAX} bytes"),
            "nothing was changed; read large values from a snapshot instead",
        ),
        Reason::BadCounter => refusal(
            "CW-LOG-COUNTER",
            format!("the counter {key} of a log does not hold an integer of at least 0"),
            "nothing was changed; write the number of the log's last entry there, as decimal text",
        ),
        Reason::EntryTaken => refusal(
            "CW-LOG-ENTRY-TAKEN",
            format!("the key of the next entry of the log with the counter {key} is in use"),
            "nothing was changed; delete that key, or raise the counter to the last entry's number",
        ),
        Reason::Unmet
        | Reason::Repeated
        | Reason::Expiring
        | Reason::LogDivided
        | Reason::Unspecified => ClientError::server(format!(
            "key {key} was refused for a reason unknown to this client"
        )),
    }
}

/// The error for a cluster that has older nodes.
fn unsupported() -> ClientError {
    refusal(
        "CW-ONESHOT-UNSUPPORTED",
        "one-shot transactions cannot be used until all nodes support them".to_owned(),
        "nothing was changed; upgrade all nodes, and turn the setting hold_features off",
    )
}

/// The error for a store that has not learnt that all nodes support one-shot transactions.
pub(super) fn level_too_low() -> ClientError {
    let mut error = unsupported();
    if let ClientError::Refused { message, .. } = &mut error {
        message.push_str(", and the feature level is raised");
    }
    error
}

/// The error for a cluster that cannot use expiry, logs and waiting yet.
pub(crate) fn not_agreed() -> ClientError {
    refusal(
        "CW-SERVER-NOT-AGREED",
        "expiry, logs and waiting cannot be used until all nodes support them".to_owned(),
        "nothing was changed; upgrade all nodes, and turn the setting hold_features off",
    )
}

/// As [`key_failure`], with clear errors for a cluster that has older nodes.
pub(super) fn lock_of(error: KeyError) -> Result<LockInfo, ClientError> {
    if is_unknown_to_node(&error.abort) {
        return Err(unsupported());
    }
    if is_too_new(&error.abort) {
        return Err(not_agreed());
    }
    if error.abort.contains("feature level") {
        return Err(level_too_low());
    }
    key_failure(error)
}

pub(super) fn malformed(why: &str) -> ClientError {
    ClientError::Protocol { what: "apply", why: why.to_owned() }
}
