//! Requests that write nothing. They need a lease read of the head, and not the sequencer.

use std::pin::pin;
use std::sync::Arc;

use cribwork_engine::cache_only;
use cribwork_kv::trace::Stage;
use cribwork_multiraft::{ReadHandle, Replica};
use cribwork_namespace::{Answer, Draft, Inputs, Reply, Request, Stop, stored_state};
use cribwork_types::mutant;

use super::context::{Context, INLINE_ROWS_MAX};
use super::counts::Counts;
use crate::admission::{ReadJob, is_scan};
use crate::errors::{no_leader, of_raft};
use crate::route::Operation;

pub(super) async fn serve(
    context: &Context,
    counts: &Counts,
    replica: &Arc<Replica>,
    operation: &Operation,
    inputs: &Inputs,
) -> Result<Answer, Stop> {
    let before = replica.descriptor();
    let view =
        if mutant!("etcd-stale-read") { replica.evaluate().await } else { replica.read().await };
    let view = view.map_err(of_raft)?;
    // A view's descriptor may be newer than its snapshot. An empty snapshot would then look like a lost head.
    if view.descriptor.span.end != before.span.end && !mutant!("etcd-read-ignores-split") {
        return Err(no_leader("the head has split during the read").into());
    }
    in_view(context, counts, &view, operation, inputs).await
}

/// Evaluates a request in a view of any replica of the head.
pub(super) async fn in_view(
    context: &Context,
    counts: &Counts,
    view: &ReadHandle,
    operation: &Operation,
    inputs: &Inputs,
) -> Result<Answer, Stop> {
    let Operation { name, request, accounts, allowance, .. } = operation;
    allowance.check_deadline(|| context.now())?;
    let (mut inputs, mut taken) = (inputs.clone(), None);
    if let Request::Range(range) = request
        && let Some(known) = counts.take(name, range)
    {
        let revision = match range.revision {
            ..=0 => cache_only(|| stored_state(name, &*view.snapshot))
                .transpose()?
                .map(|it| it.revision),
            revision => Some(revision),
        };
        inputs.count = revision.and_then(|it| known.at(it, &context.hubs.of(name)));
        taken = Some(known);
    }
    let inline = cache_only(|| {
        let mut draft = Draft::open(name, view.snapshot.clone(), context.conditions(name, view))?;
        draft.check_accounts(*accounts)?;
        draft.limit_rows(INLINE_ROWS_MAX);
        draft.charge_to(allowance.budget());
        draft.evaluate(request, &inputs)
    });
    let result = match inline {
        None | Some(Err(Stop::TooLong)) => {
            Box::pin(on_pool(context, view, operation, inputs)).await
        }
        Some(result) => result,
    };
    if let Some(known) = taken.filter(|_| result.is_err()) {
        counts.put_back(known);
    }
    let mut answer = result?;
    if let (Request::Range(range), Some(Reply::Range(page))) = (request, &answer.reply) {
        counts.note(name, range, page);
    }
    context.log.fill_cached(name, &*view.snapshot, &mut answer);
    answer.term = view.token.term();
    Ok(answer)
}

/// Evaluates a request in the blocking pool, for as long as its caller waits.
async fn on_pool(
    context: &Context,
    view: &ReadHandle,
    operation: &Operation,
    inputs: Inputs,
) -> Result<Answer, Stop> {
    let Operation { name, request, accounts, allowance, .. } = operation;
    let (is_long, conditions) = (is_scan(request), context.conditions(name, view));
    let (name, request, accounts) = (name.clone(), request.clone(), *accounts);
    let (snapshot, budget) = (view.snapshot.clone(), allowance.budget());
    let evaluate = move |job: &ReadJob| -> Result<Answer, Stop> {
        let (mut draft, job) = (Draft::open(&name, snapshot, conditions)?, job.clone());
        draft.check_accounts(accounts)?;
        draft.charge_to(budget);
        draft.stop_on(move || job.check());
        draft.evaluate(&request, &inputs)
    };
    Stage::Evaluation.wait(pin!(context.log.router.pool.run(is_long, allowance, evaluate))).await
}
