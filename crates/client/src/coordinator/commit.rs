//! The `Commit` call of a node: changes that are made only if what their caller has read is unchanged.
//!
//! Each changed key is a step, with a condition if it was read. The other reads remain as spans, so a key that was only
//! read gets no lock and no record.
//!
//! A conflict comes with a ticket. If the run with that ticket loses too, the node reserves its keys for the next one.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_proto::cribwork::coordinator::commit_response::Outcome;
use cribwork_proto::cribwork::coordinator::{self as wire, CommitRequest, CommitResponse, Ticket};
use cribwork_proto::cribwork::steps::failure::Reason;
use cribwork_proto::cribwork::steps::{Change, Condition, Step, change, condition};
use cribwork_proto::cribwork::txn::ReadSpan;
use cribwork_types::limits::{
    COORDINATED_BYTES_MAX, COORDINATED_KEYS_MAX, ONE_SHOT_BYTES_MAX, ONE_SHOT_OPERATIONS_MAX,
};
use cribwork_types::{KeyRange, SpanSet, Timestamp};
use prost::Message;

use super::changes::kind_of;
use crate::routing::pages::successor;
use crate::txn::limits::Limits;
use crate::txn::one_shot::{Failed, OnWait, Reads, Verdict, fits, not_evaluated, run_attempts};
use crate::txn::read_set::{joined, point};
use crate::txn::read_ts::{check_kept, coded};
use crate::txn::reservation::LostRun;
use crate::validate::{check_at_most, checked_key, checked_span};
use crate::{Client, ClientError, TransactionOptions};

const WHAT: &str = "commit";
const ID_BYTES: usize = 16;

/// What a node knows about the caller of a `Commit`.
pub struct Caller<'c> {
    /// False if it may not write everything that it has read.
    pub may_write_reads: bool,
    /// Tells the node that the call waits for other transactions.
    pub on_wait: OnWait<'c>,
}

/// Runs `request`. The caller must not drop the future, or locks remain until they expire.
pub async fn commit(
    client: &Client,
    request: CommitRequest,
    caller: Caller<'_>,
) -> Result<CommitResponse, ClientError> {
    let ticket = request.ticket;
    let first_read_ts = ticket.map_or(request.read_ts, |it| it.first_read_ts);
    if ticket.is_some() && !(1..=request.read_ts).contains(&first_read_ts) {
        return Err(invalid("its ticket is not that of an earlier run's conflict"));
    }
    let (steps, reads) = plan(request)?;
    let core = match ticket {
        Some(_) => &Arc::new(client.core().for_rerun(Timestamp(first_read_ts))),
        None => client.core(),
    };
    let ended = core.runtime.now();
    let mut call = Limits::of_commit(&TransactionOptions::default(), core).call(core, WHAT);
    check_kept(core, &mut call, reads.read_ts).await?;
    let verdict = run_attempts(core, &mut call, &steps, Some(&reads), caller.on_wait).await;
    let mut outcome = verdict.map_err(coded).and_then(outcome_of);
    if let Ok(Outcome::Conflict(conflict)) = &mut outcome {
        let is_read_only = !caller.may_write_reads;
        let run = || LostRun {
            spans: all_spans(&steps, &reads),
            read_ts: reads.read_ts,
            ended,
            is_read_only,
        };
        let is_reserved = ticket.is_some() && Box::pin(core.reserve(&run())).await;
        conflict.ticket = Some(Ticket { first_read_ts, is_reserved });
    } else if ticket.is_some_and(|it| it.is_reserved) {
        core.release(all_spans(&steps, &reads));
    }
    Ok(CommitResponse { outcome: Some(outcome?) })
}

fn outcome_of(verdict: Verdict) -> Result<Outcome, ClientError> {
    let committed = |ts: Timestamp, repeated| {
        Ok(Outcome::Committed(wire::Committed { commit_ts: ts.get(), repeated }))
    };
    match verdict {
        Verdict::Committed(applied) => committed(applied.commit_ts, false),
        Verdict::Failed(Failed { reason, found, .. }) => match reason {
            Reason::Repeated => committed(found.version, true),
            Reason::Unmet => Ok(Outcome::Conflict(wire::Conflict { key: found.key, ticket: None })),
            reason => Err(not_evaluated(reason, &found.key)),
        },
    }
}

/// The keys that a transaction has read or changes.
fn all_spans(steps: &[Step], reads: &Reads) -> SpanSet {
    let read = reads.spans.iter().map(|it| KeyRange::new(it.start.clone(), it.end.clone()));
    read.chain(steps.iter().map(|step| point(step.key.clone()))).collect()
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
