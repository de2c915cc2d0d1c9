//! Requests that write nothing. They need a lease read of the head, and not the sequencer.

use std::sync::Arc;

use cribwork_engine::cache_only;
use cribwork_multiraft::{ReadHandle, Replica};
use cribwork_namespace::{Answer, Draft, Inputs, Reply, Request, Stop, stored_state};
use cribwork_types::mutant;

use super::context::{Context, INLINE_ROWS_MAX};
use super::counts::Counts;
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
    let view = if mutant!(EtcdStaleRead) { replica.evaluate().await } else { replica.read().await };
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
    Operation { name, request, accounts, .. }: &Operation,
    inputs: &Inputs,
) -> Result<Answer, Stop> {
    let mut inputs = inputs.clone();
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
    }
    let inline = cache_only(|| {
        let mut draft = Draft::open(name, view.snapshot.clone(), context.conditions(name, view))?;
        draft.check_accounts(*accounts)?;
        draft.limit_rows(INLINE_ROWS_MAX);
        draft.evaluate(request, &inputs)
    });
    let mut answer = match inline {
        None | Some(Err(Stop::TooLong)) => {
            let (request, accounts) = (request.clone(), *accounts);
            let evaluate = move |mut draft: Draft| {
                draft.check_accounts(accounts)?;
                draft.evaluate(&request, &inputs)
            };
            Box::pin(context.on_pool(name, view, evaluate)).await?
        }
        Some(result) => result?,
    };
    if let (Request::Range(range), Some(Reply::Range(page))) = (request, &answer.reply) {
        counts.note(name, range, page);
    }
    context.log.fill_cached(name, &*view.snapshot, &mut answer);
    answer.term = view.token.term();
    Ok(answer)
}
