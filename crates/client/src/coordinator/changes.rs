//! Converts the parts that several calls share: changes, conditions, reads and the states of keys.

use bytes::Bytes;
use cribwork_proto::cribwork::coordinator::change::Action;
use cribwork_proto::cribwork::coordinator::condition::Test;
use cribwork_proto::cribwork::coordinator::{self as wire, Expiring, expiring};
use cribwork_proto::cribwork::steps::change::Kind;
use cribwork_proto::cribwork::steps::{Change, condition};
use cribwork_types::KeyRange;
use cribwork_types::limits::COORDINATED_KEYS_MAX;

use crate::txn::one_shot::Operation;
use crate::txn::read_set::point;
use crate::validate::{check_at_most, checked_key, checked_span};
use crate::{ClientError, KeyState};

/// Converts the action of the change at `index`. The error says what the change lacks.
pub(super) fn operation_of(index: usize, action: Option<Action>) -> Result<Operation, String> {
    let lacks = || format!("change {index} needs put, delete (true), add, min, max or append");
    let (kind, ttl_ms) = match action.ok_or_else(lacks)? {
        Action::Put(value) => (Kind::Put(value), None),
        Action::Delete(true) => (Kind::Delete(true), None),
        Action::Delete(false) => return Err(lacks()),
        Action::Add(amount) => (Kind::Add(amount), None),
        Action::Min(number) => (Kind::Min(number), None),
        Action::Max(number) => (Kind::Max(number), None),
        Action::Append(value) => (Kind::Append(value), None),
        Action::Expiring(Expiring { ttl_ms, action }) => {
            (expiring_kind(action.ok_or_else(lacks)?), Some(ttl_ms))
        }
        Action::Expect(it) => return condition_of(index, it.test).map(Operation::Expect),
    };
    Ok(Operation::Change(Change::of(kind, ttl_ms)))
}

fn expiring_kind(action: expiring::Action) -> Kind {
    match action {
        expiring::Action::Put(value) => Kind::Put(value),
        expiring::Action::Add(amount) => Kind::Add(amount),
        expiring::Action::Min(number) => Kind::Min(number),
        expiring::Action::Max(number) => Kind::Max(number),
        expiring::Action::Append(value) => Kind::Append(value),
    }
}

/// Converts the test of the condition at `index`. The error says what the condition lacks.
pub(super) fn condition_of(index: usize, test: Option<Test>) -> Result<condition::Kind, String> {
    match test {
        Some(Test::Equals(value)) => Ok(condition::Kind::Equals(value)),
        Some(Test::Absent(true)) => Ok(condition::Kind::Exists(false)),
        Some(Test::Version(version)) => Ok(condition::Kind::Version(version)),
        Some(Test::AtLeast(bound)) => Ok(condition::Kind::AtLeast(bound)),
        Some(Test::AtMost(bound)) => Ok(condition::Kind::AtMost(bound)),
        Some(Test::Absent(false)) | None => {
            let fields = "equals, absent (true), version, at_least or at_most";
            Err(format!("condition {index} needs {fields}"))
        }
    }
}

/// Checks what the call `what` says that its transaction has read.
pub(super) fn read_spans(
    what: &'static str,
    keys: Vec<Bytes>,
    spans: Vec<wire::Span>,
) -> Result<Vec<KeyRange>, ClientError> {
    check_at_most(what, keys.len() + spans.len(), COORDINATED_KEYS_MAX, "read keys and spans")?;
    let keys = keys.into_iter().map(|key| checked_key(key).map(point));
    keys.chain(spans.into_iter().map(checked_span)).collect()
}

pub(super) fn wire_state(state: KeyState) -> wire::KeyState {
    let deadline_ms = state.deadline_ms();
    wire::KeyState { key: state.key, value: state.value, version: state.version.get(), deadline_ms }
}
