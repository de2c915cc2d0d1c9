//! The `Commit` call of a node: changes that are made only if what their caller has read is unchanged.
//!
//! Each changed key is a step, with a condition if it was read. The other reads remain as spans, so a key that was only
//! read gets no lock and no record.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_proto::cribwork::coordinator::commit_response::Outcome;
use cribwork_proto::cribwork::coordinator::{self as wire, CommitRequest, CommitResponse};
use cribwork_proto::cribwork::steps::failure::Reason;
use cribwork_proto::cribwork::steps::{Change, Condition, Step, change, condition};
use cribwork_proto::cribwork::txn::ReadSpan;
use cribwork_types::limits::{
    COORDINATED_BYTES_MAX, COORDINATED_KEYS_MAX, ONE_SHOT_BYTES_MAX, ONE_SHOT_OPERATIONS_MAX,
};
use cribwork_types::{KeyRange, Timestamp};
use prost::Message;

use super::changes::kind_of;
use crate::routing::pages::successor;
use crate::txn::limits::Limits;
use crate::txn::one_shot::{Failed, Reads, Verdict, fits, not_evaluated, run_attempts};
use crate::txn::read_set::{joined, point};
use crate::txn::read_ts::{check_kept, coded};
use crate::validate::{check_at_most, checked_key, checked_span};
use crate::{Client, ClientError, TransactionOptions};

const WHAT: &str = "commit";
const ID_BYTES: usize = 16;

/// Runs `request`. The caller must not drop the future, or locks remain until they expire.
pub async fn commit(
    client: &Client,
    request: CommitRequest,
) -> Result<CommitResponse, ClientError> {
    let core = client.core();
    let (steps, reads) = plan(request)?;
    let mut call = Limits::of_commit(&TransactionOptions::default(), core).call(core, WHAT);
    check_kept(core, &mut call, reads.read_ts).await?;
    let committed = |ts: Timestamp, repeated| {
        Outcome::Committed(wire::Committed { commit_ts: ts.get(), repeated })
    };
    let outcome = match run_attempts(core, &mut call, &steps, Some(&reads)).await.map_err(coded)? {
        Verdict::Committed(applied) => committed(applied.commit_ts, false),
        Verdict::Failed(Failed { reason, found, .. }) => match reason {
            Reason::Repeated => committed(found.version, true),
            Reason::Unmet => Outcome::Conflict(wire::Conflict { key: found.key }),
            reason => return Err(not_evaluated(reason, &found.key)),
        },
    };
    Ok(CommitResponse { outcome: Some(outcome) })
}

fn invalid(why: impl Into<String>) -> ClientError {
    ClientError::Invalid { what: WHAT, why: why.into() }
}

fn plan(request: CommitRequest) -> Result<(Vec<Step>, Reads), ClientError> {
    let read_count = request.read_keys.len() + request.read_spans.len();
    check_at_most(WHAT, request.encoded_len(), COORDINATED_BYTES_MAX, "bytes")?;
    check_at_most(WHAT, request.changes.len(), COORDINATED_KEYS_MAX, "changes")?;
    check_at_most(WHAT, read_count, COORDINATED_KEYS_MAX, "read keys and spans")?;
    if request.id.len() != ID_BYTES {
        return Err(invalid(format!(
            "the id has {} bytes, and needs {ID_BYTES}",
            request.id.len()
        )));
    }
    if request.read_ts == 0 {
        return Err(invalid("it has no read_ts; a Read without keys returns one"));
    }
    let mut steps = steps_of(request.changes)?;
    let keys = request.read_keys.into_iter().map(|key| checked_key(key).map(point));
    let spans = request.read_spans.into_iter().map(checked_span);
    let mut read: Vec<KeyRange> = keys.chain(spans).collect::<Result<_, _>>()?;
    read.retain(|span| !span.is_empty());
    let span = |it: KeyRange| ReadSpan { start: it.start, end: it.end, from: request.read_ts };
    let spans = guard_steps(&mut steps, joined(read)).into_iter().map(span).collect();
    let read_ts = Timestamp(request.read_ts);
    let is_large = !fits(&steps);
    Ok((steps, Reads { read_ts, receipt: request.id, spans, is_large }))
}

/// One step for each key, in key order.
fn steps_of(changes: Vec<wire::Change>) -> Result<Vec<Step>, ClientError> {
    let mut steps: BTreeMap<Bytes, (Vec<Change>, usize)> = BTreeMap::new();
    for (index, wire::Change { key, action }) in changes.into_iter().enumerate() {
        let key_bytes = key.len();
        let (changes, bytes) = steps.entry(checked_key(key)?).or_insert((Vec::new(), key_bytes));
        let kind = kind_of(index, action).map_err(invalid)?;
        if let change::Kind::Put(value) = &kind {
            *bytes += value.len();
        }
        changes.push(Change { kind: Some(kind) });
        check_at_most(WHAT, *bytes, ONE_SHOT_BYTES_MAX, "bytes in one key and its values")?;
        // The step may also get a condition.
        check_at_most(WHAT, changes.len(), ONE_SHOT_OPERATIONS_MAX - 1, "changes of one key")?;
    }
    if steps.is_empty() {
        return Err(invalid("it has no change; a transaction that only reads needs no Commit"));
    }
    let step = |(key, (changes, _))| Step { key, changes, ..Default::default() };
    Ok(steps.into_iter().map(step).collect())
}

/// Requires the keys of `steps` that lie in `read` to be unchanged, and returns the rest of `read`. Both are sorted.
fn guard_steps(steps: &mut [Step], read: Vec<KeyRange>) -> Vec<KeyRange> {
    let mut steps = steps.iter_mut().peekable();
    let mut rest = Vec::new();
    for KeyRange { mut start, end } in read {
        while let Some(step) = steps.next_if(|step| end.is_empty() || step.key < end) {
            if step.key >= start {
                step.conditions.push(Condition { kind: Some(condition::Kind::Unchanged(true)) });
                let before = std::mem::replace(&mut start, successor(&step.key));
                rest.push(KeyRange { start: before, end: step.key.clone() });
            }
        }
        rest.push(KeyRange { start, end });
    }
    rest.retain(|span| !span.is_empty());
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_key_that_was_read_gets_a_condition_and_leaves_its_span() {
        let step = |key: &'static str| Step { key: key.into(), ..Default::default() };
        let mut steps = ["a", "b", "d", "f", "x"].map(step);
        let read = vec![point("b".into()), KeyRange::new("c", "f"), KeyRange::new("w", "")];
        let rest = guard_steps(&mut steps, read);
        assert_eq!(steps.map(|step| step.conditions.len()), [0, 1, 1, 0, 1]);
        let expected = [("c", "d"), ("d\0", "f"), ("w", "x"), ("x\0", "")];
        assert_eq!(rest, expected.map(|(start, end)| KeyRange::new(start, end)));
    }
}
