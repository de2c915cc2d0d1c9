//! The `Apply` call of a node: a one-shot transaction, or a read if it has only gets.

use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::coordinator::apply_response::Outcome;
use cribwork_proto::cribwork::coordinator::{
    self as wire, ApplyRequest, ApplyResponse, ReadRequest, ReadResponse,
};
use cribwork_types::limits::{ONE_SHOT_KEYS_MAX, ONE_SHOT_OPERATIONS_MAX};

use super::changes::{condition_of, operation_of, wire_state};
use crate::txn::one_shot::{OnWait, Operation, apply_to_end};
use crate::{Applied, Client, ClientError, OneShot, Unmet};

/// The read that serves a request with only gets. `None` for any other request, or one past a limit.
pub fn as_read(request: &ApplyRequest) -> Option<ReadRequest> {
    let ApplyRequest { conditions, changes, gets, receipt, keyspace, .. } = request;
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
pub fn read_response(ReadResponse { read_ts, keys, .. }: ReadResponse) -> ApplyResponse {
    let outcome =
        Some(Outcome::Applied(wire::Applied { commit_ts: read_ts, keys, numbers: Vec::new() }));
    ApplyResponse { outcome, repeated: false }
}

/// The transaction of a request. The error says why the request is invalid.
pub fn one_shot_of(request: ApplyRequest) -> Result<OneShot, String> {
    // The client counts distinct keys, which takes memory for each.
    if request.gets.len() > ONE_SHOT_OPERATIONS_MAX {
        let why = format!("{} gets; the maximum is {ONE_SHOT_KEYS_MAX} keys", request.gets.len());
        return Err(why);
    }
    let mut one_shot = OneShot::new();
    for (index, wire::Condition { key, test }) in request.conditions.into_iter().enumerate() {
        one_shot = one_shot.condition(key, condition_of(index, test)?);
    }
    for (index, wire::Change { key, action }) in request.changes.into_iter().enumerate() {
        one_shot = match operation_of(index, action)? {
            Operation::Change(change) => one_shot.with_change(key, change),
            Operation::Expect(_) => return Err(format!("change {index} belongs in `conditions`")),
        };
    }
    if request.receipt_ttl_ms != 0 {
        one_shot = one_shot.receipt_expires_in(Duration::from_millis(request.receipt_ttl_ms));
    }
    let one_shot = request.gets.into_iter().fold(one_shot, OneShot::get);
    let receipt: Option<Bytes> = Some(request.receipt).filter(|key| !key.is_empty());
    Ok(receipt.into_iter().fold(one_shot, OneShot::receipt))
}

/// Runs the transaction of a request. The caller must not drop the future, or locks remain until they expire.
pub async fn apply(
    client: &Client,
    one_shot: &OneShot,
    on_wait: OnWait<'_>,
) -> Result<ApplyResponse, ClientError> {
    apply_to_end(client.core(), one_shot, on_wait).await.map(response_of)
}

fn response_of(outcome: Result<Applied, Unmet>) -> ApplyResponse {
    let (outcome, repeated) = match outcome {
        Ok(Applied { commit_ts, keys, repeated, numbers, .. }) => {
            let keys = keys.into_iter().map(wire_state).collect();
            (
                Outcome::Applied(wire::Applied { commit_ts: commit_ts.get(), keys, numbers }),
                repeated,
            )
        }
        Err(Unmet { condition, found, repeated, .. }) => {
            let unmet = wire::Unmet { condition: condition as u32, found: Some(wire_state(found)) };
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
        let refusal = one_shot_of(request).err();
        assert!(refusal.is_some_and(|text| text.contains("100000 gets")));
    }
}
