//! `txn abort`: asks every node to roll a transaction back, and to release its locks there.

use cribwork_proto::cribwork::inspect::{AbortTransactionRequest, AbortTransactionResponse};
use serde::Serialize;

use crate::args::Consent;
use crate::context::Context;
use crate::context::consent::{Plan, counted};
use crate::context::deadline::Kind;
use crate::context::nodes::{Answers, Nodes};
use crate::output::failure::Failure;
use crate::output::{note, print_fields, warn};

/// What the abort has proved about the transaction.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum State {
    RolledBack,
    /// Locks were removed, but none is sure to have named its final primary.
    Released,
    /// No lock could be removed yet.
    Unknown,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Aborted {
    start_ts: u64,
    state: State,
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
    if aborted.state == State::Released {
        let text = format!(
            "the transaction cannot commit if it still needs the released locks, but it may have \
             committed without them; `cribwork txn show {start_ts}` shows its status"
        );
        note(&context.global, &text);
    }
    print_fields(context.global.output, &aborted)
}

fn outcome(start_ts: u64, answers: &Answers<AbortTransactionResponse>) -> Result<Aborted, Failure> {
    let Answers { responses, failures } = answers;
    let hint = format!("`cribwork txn show {start_ts}` shows its status");
    let released_locks: u64 = responses.iter().map(|it| it.released).sum();
    let is_truncated = responses.iter().any(|it| it.truncated);
    if let Some(it) = responses.iter().find(|it| it.commit_ts != 0) {
        let mut message = format!("transaction {start_ts} has committed at {}", it.commit_ts);
        if released_locks > 0 {
            let locks = counted(released_locks, "lock");
            message += &format!("; released {locks} that named another primary key");
        }
        return Err(Failure::new("CW-CLI-COMMITTED", message, &hint));
    }
    if released_locks > 0 || is_truncated {
        let is_rolled_back = responses.iter().any(|it| it.aborted);
        let state = match (is_rolled_back, released_locks) {
            (true, _) => State::RolledBack,
            (false, 0) => State::Unknown,
            (false, _) => State::Released,
        };
        let complete = failures.is_empty() && !is_truncated;
        return Ok(Aborted { start_ts, state, released_locks, complete });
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
        let done = |state, released_locks, complete| {
            Ok(Aborted { start_ts: 1, state, released_locks, complete })
        };
        assert_eq!(with(vec![aborted, nothing, aborted], 0), done(State::RolledBack, 4, true));
        assert_eq!(with(vec![aborted], 1), done(State::RolledBack, 2, false));
        let released = AbortTransactionResponse { released: 1, ..nothing };
        assert_eq!(with(vec![released, nothing], 0), done(State::Released, 1, true));
        let undecided = AbortTransactionResponse { truncated: true, ..nothing };
        assert_eq!(with(vec![undecided], 0), done(State::Unknown, 0, false));
        assert_eq!(with(vec![aborted, committed], 1).unwrap_err(), "CW-CLI-COMMITTED");
        assert_eq!(with(vec![nothing], 1).unwrap_err(), "failed");
        assert_eq!(with(vec![nothing], 0).unwrap_err(), "CW-CLI-NOT-FOUND");
    }
}
