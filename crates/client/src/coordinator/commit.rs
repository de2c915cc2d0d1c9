//! The `Commit` call of a node: changes that are made only if what their caller has read is unchanged.
//!
//! A conflict comes with a ticket. If the run with that ticket loses too, the node reserves its keys for the next one.

use std::sync::Arc;

use cribwork_proto::cribwork::coordinator::commit_response::Outcome;
use cribwork_proto::cribwork::coordinator::{self as wire, CommitRequest, CommitResponse, Ticket};
use cribwork_types::Timestamp;
use cribwork_types::limits::{COORDINATED_BYTES_MAX, COORDINATED_KEYS_MAX};
use prost::Message;

use super::changes::{operation_of, read_spans, wire_state};
use crate::txn::limits::Limits;
use crate::txn::one_shot::{Ending, OnWait, Plan};
use crate::txn::read_ts::{check_kept, coded};
use crate::txn::reservation::LostRun;
use crate::validate::check_at_most;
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
    let read_ts = Timestamp(request.read_ts);
    let plan = plan(request)?;
    let core = match ticket {
        Some(_) => &Arc::new(client.core().for_rerun(Timestamp(first_read_ts))),
        None => client.core(),
    };
    let ended = core.runtime.now();
    let mut call = Limits::of_commit(&TransactionOptions::default(), core).call(core, WHAT);
    check_kept(core, &mut call, read_ts).await?;
    let mut outcome =
        plan.run(core, &mut call, caller.on_wait).await.map_err(coded).map(outcome_of);
    if let Ok(Outcome::Conflict(conflict)) = &mut outcome {
        let is_read_only = !caller.may_write_reads;
        let run = || LostRun { spans: plan.all_spans(), read_ts, ended, is_read_only };
        let is_reserved = ticket.is_some() && Box::pin(core.reserve(&run())).await;
        conflict.ticket = Some(Ticket { first_read_ts, is_reserved });
    } else if ticket.is_some_and(|it| it.is_reserved) {
        core.release(plan.all_spans());
    }
    Ok(CommitResponse { outcome: Some(outcome?) })
}

fn outcome_of(ending: Ending) -> Outcome {
    match ending {
        Ending::Committed { commit_ts, repeated, numbers } => {
            Outcome::Committed(wire::Committed { commit_ts: commit_ts.get(), repeated, numbers })
        }
        Ending::Conflict(key) => Outcome::Conflict(wire::Conflict { key, ticket: None }),
        Ending::Unmet(index, found) => {
            Outcome::Unmet(wire::Unmet { condition: index as u32, found: Some(wire_state(found)) })
        }
    }
}

fn invalid(why: impl Into<String>) -> ClientError {
    ClientError::Invalid { what: WHAT, why: why.into() }
}

fn plan(request: CommitRequest) -> Result<Plan, ClientError> {
    check_at_most(WHAT, request.encoded_len(), COORDINATED_BYTES_MAX, "bytes")?;
    check_at_most(WHAT, request.changes.len(), COORDINATED_KEYS_MAX, "changes")?;
    let read = read_spans(WHAT, request.read_keys, request.read_spans)?;
    if request.id.len() != ID_BYTES {
        return Err(invalid(format!(
            "the id has {} bytes, and needs {ID_BYTES}",
            request.id.len()
        )));
    }
    if request.read_ts == 0 {
        return Err(invalid("it has no read_ts; a Read without keys returns one"));
    }
    if request.changes.is_empty() {
        return Err(invalid("it has no change; a transaction that only reads needs no Commit"));
    }
    let operations = request.changes.into_iter().enumerate().map(|(index, change)| {
        Ok((change.key, operation_of(index, change.action).map_err(invalid)?))
    });
    let operations = operations.collect::<Result<_, ClientError>>()?;
    Plan::new(operations, read, Timestamp(request.read_ts), request.id)
}
