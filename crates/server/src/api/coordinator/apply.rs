//! Converts the messages of `Apply`.

use bytes::Bytes;
use cribwork_client::{Applied, KeyState, OneShot, Unmet};
use cribwork_proto::cribwork::coordinator::apply_response::Outcome;
use cribwork_proto::cribwork::coordinator::change::Action;
use cribwork_proto::cribwork::coordinator::condition::Test;
use cribwork_proto::cribwork::coordinator::{
    self as wire, ApplyRequest, ApplyResponse, ReadRequest, ReadResponse,
};
use cribwork_rpc::ServerError;
use cribwork_types::Timestamp;
use cribwork_types::limits::{ONE_SHOT_KEYS_MAX, ONE_SHOT_OPERATIONS_MAX};

/// The read that serves a request with only gets. `None` for any other request, or one past a limit.
pub(super) fn as_read(request: &ApplyRequest) -> Option<ReadRequest> {
    let ApplyRequest { conditions, changes, gets, receipt, keyspace } = request;
    let only_gets = conditions.is_empty() && changes.is_empty() && receipt.is_empty();
    if !only_gets || !(1..=ONE_SHOT_OPERATIONS_MAX).contains(&gets.len()) {
        return None;
    }
    let mut keys = gets.clone();
    keys.sort_unstable();
    keys.dedup();
    let read = ReadRequest { keyspace: keyspace.clone(), keys, ..Default::default() };
    Some(read).filter(|it| it.keys.len() <= ONE_SHOT_KEYS_MAX)
}

/// The response to such a request.
pub(super) fn read_response(ReadResponse { read_ts, keys, .. }: ReadResponse) -> ApplyResponse {
    let outcome = Some(Outcome::Applied(wire::Applied { commit_ts: read_ts, keys }));
    ApplyResponse { outcome, repeated: false }
}

pub(super) fn one_shot_of(request: ApplyRequest) -> Result<OneShot, ServerError> {
    // The client counts distinct keys, which takes memory for each.
    if request.gets.len() > ONE_SHOT_OPERATIONS_MAX {
        let why = format!("{} gets; the maximum is {ONE_SHOT_KEYS_MAX} keys", request.gets.len());
        return Err(ServerError::Invalid(why));
    }
    let mut one_shot = OneShot::new();
    for (index, wire::Condition { key, test }) in request.conditions.into_iter().enumerate() {
        one_shot = match test {
            Some(Test::Equals(value)) => one_shot.expect(key, value),
            Some(Test::Absent(true)) => one_shot.expect_absent(key),
            Some(Test::Version(version)) => one_shot.expect_version(key, Timestamp(version)),
            Some(Test::AtLeast(bound)) => one_shot.expect_at_least(key, bound),
            Some(Test::AtMost(bound)) => one_shot.expect_at_most(key, bound),
            Some(Test::Absent(false)) | None => {
                let fields = "equals, absent (true), version, at_least or at_most";
                return Err(ServerError::Invalid(format!("condition {index} needs {fields}")));
            }
        };
    }
    for (index, wire::Change { key, action }) in request.changes.into_iter().enumerate() {
        one_shot = match action {
            Some(Action::Put(value)) => one_shot.put(key, value),
            Some(Action::Delete(true)) => one_shot.delete(key),
            Some(Action::Add(amount)) => one_shot.add(key, amount),
            Some(Action::Min(number)) => one_shot.min(key, number),
            Some(Action::Max(number)) => one_shot.max(key, number),
            Some(Action::Delete(false)) | None => {
                let fields = "put, delete (true), add, min or max";
                return Err(ServerError::Invalid(format!("change {index} needs {fields}")));
            }
        };
    }
    let one_shot = request.gets.into_iter().fold(one_shot, OneShot::get);
    let receipt: Option<Bytes> = Some(request.receipt).filter(|key| !key.is_empty());
    Ok(receipt.into_iter().fold(one_shot, OneShot::receipt))
}

pub(super) fn response_of(outcome: Result<Applied, Unmet>) -> ApplyResponse {
    let state =
        |it: KeyState| wire::KeyState { key: it.key, value: it.value, version: it.version.get() };
    let (outcome, repeated) = match outcome {
        Ok(Applied { commit_ts, keys, repeated, .. }) => {
            let keys = keys.into_iter().map(state).collect();
            (Outcome::Applied(wire::Applied { commit_ts: commit_ts.get(), keys }), repeated)
        }
        Err(Unmet { condition, found, repeated, .. }) => {
            let unmet = wire::Unmet { condition: condition as u32, found: Some(state(found)) };
            (Outcome::Unmet(unmet), repeated)
        }
    };
    ApplyResponse { outcome: Some(outcome), repeated }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gets_are_limited() {
        let request = ApplyRequest { gets: vec!["k".into(); 100_000], ..Default::default() };
        assert_eq!(as_read(&request), None);
        let refusal = one_shot_of(request).err().map(|error| error.to_string());
        assert!(refusal.is_some_and(|text| text.contains("100000 gets")));
    }
}
