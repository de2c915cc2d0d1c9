//! `txn abort`: asks every node to roll a transaction back, and to release its locks there.

use cribwork_proto::cribwork::inspect::{AbortTransactionRequest, AbortTransactionResponse};
use serde::Serialize;

use crate::args::Consent;
use crate::context::Context;
use crate::context::consent::{Plan, counted};
use crate::context::deadline::Kind;
use crate::context::nodes::{Answers, Nodes};
use crate::output::failure::Failure;
use crate::output::{print_fields, warn};

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Aborted {
    start_ts: u64,
    released_locks: u64,
    /// False if locks may remain.
    complete: bool,
}

pub(super) async fn abort(context: &Context, ts: u64, consent: Consent) -> Result<(), Failure> {
    consent.guard(context, Kind::Write, plan(context, ts, consent), run(context, ts)).await
}

async fn plan(context: &Context, start_ts: u64, consent: Consent) -> Result<Plan, Failure> {
    let mut what = format!("the locks and uncommitted writes of transaction {start_ts}");
    if consent.reviews() {
        let nodes = Nodes::find(context).await?;
        let open = nodes.transactions().await.open(context.runtime.wall_ms());
        if let Some(it) = open.iter().find(|it| it.start_ts == start_ts) {
            let owner = it.owner.as_deref().unwrap_or("unknown");
            what += &format!(" ({}, owner: {owner})", counted(it.locks, "lock"));
        }
    }
    let mut plan = Plan::in_cluster(&context.global);
    plan.delete(what, None);
    Ok(plan)
}

async fn run(context: &Context, start_ts: u64) -> Result<(), Failure> {
    let nodes = Nodes::find(context).await?;
    let answers = nodes.ask(context.global.timeout(), |mut node| async move {
        node.abort_transaction(AbortTransactionRequest { start_ts }).await
    });
    let answers = answers.await;
    let aborted = outcome(start_ts, &answers)?;
    for (store, failure) in &answers.failures {
        warn(&context.global, &format!("locks may remain on store {store}: {}", failure.message));
    }
    if answers.responses.iter().any(|it| it.truncated) {
        warn(&context.global, "the transaction has more locks; run the command again");
    }
    print_fields(context.global.output, &aborted)
}

fn outcome(start_ts: u64, answers: &Answers<AbortTransactionResponse>) -> Result<Aborted, Failure> {
    let Answers { responses, failures } = answers;
    let hint = format!("`cribwork txn show {start_ts}` shows its status");
    if let Some(it) = responses.iter().find(|it| it.commit_ts != 0) {
        let message = format!("transaction {start_ts} has committed at {}", it.commit_ts);
        return Err(Failure::new("CW-CLI-COMMITTED", message, &hint));
    }
    if responses.iter().any(|it| it.aborted) {
        let complete = failures.is_empty() && responses.iter().all(|it| !it.truncated);
        let released_locks = responses.iter().map(|it| it.released).sum();
        return Ok(Aborted { start_ts, released_locks, complete });
    }
    // A node that has failed may hold the locks.
    Err(match failures.first() {
        Some((_, failure)) => failure.clone(),
        None => Failure::new(
            "CW-CLI-NOT-FOUND",
            format!("transaction {start_ts} holds no locks"),
            &hint,
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rollback_at_the_primary_counts_as_an_abort() {
        let nothing = AbortTransactionResponse::default();
        let aborted = AbortTransactionResponse { aborted: true, released: 2, ..nothing };
        let committed = AbortTransactionResponse { commit_ts: 9, ..nothing };
        let with = |responses: Vec<AbortTransactionResponse>, failed: u64| {
            let failures =
                (0..failed).map(|store| (store, Failure::new("failed", "", ""))).collect();
            outcome(1, &Answers { responses, failures }).map_err(|failure| failure.code)
        };
        let done = |released_locks, complete| Ok(Aborted { start_ts: 1, released_locks, complete });
        assert_eq!(with(vec![aborted, nothing, aborted], 0), done(4, true));
        assert_eq!(with(vec![aborted], 1), done(2, false));
        assert_eq!(with(vec![aborted, committed], 1).unwrap_err(), "CW-CLI-COMMITTED");
        assert_eq!(with(vec![nothing], 1).unwrap_err(), "failed");
        assert_eq!(with(vec![nothing], 0).unwrap_err(), "CW-CLI-NOT-FOUND");
    }
}
