//! `move-replica`, `merge`, `scatter`, `drain` and `decommission`: commands that start placement operators and poll
//! until they finish.

use std::time::Duration;

use cribwork_client::ClientError;
use cribwork_proto::cribwork::admin::Progress;
use cribwork_types::{RangeId, StoreId};
use serde::Serialize;

use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::print_fields;

/// The timeout hint for commands that resume waiting when they are repeated.
const AGAIN: &str = "run the same command again to keep waiting, or see `cribwork explain`";
/// The timeout hint for `merge`. Repeating it could merge the next neighbour too.
const LOOK: &str = "check progress with `cribwork ranges`, or `cribwork explain range` and the right-hand range's ID";

/// Interval between progress polls.
const PAUSE: Duration = Duration::from_millis(200);

/// The output of `move-replica`.
#[derive(Debug, Serialize)]
struct Moved {
    range: u64,
    from: u64,
    to: u64,
}

/// The output of `merge`.
#[derive(Debug, Serialize)]
struct Merged {
    range: u64,
    absorbed: u64,
}

/// The output of `scatter`.
#[derive(Debug, Serialize)]
struct Scattered {
    ranges: Vec<u64>,
}

/// The output of `drain` and `decommission`.
#[derive(Debug, Serialize)]
struct Told {
    store: u64,
    state: &'static str,
}

pub(crate) async fn replica(
    context: &Context,
    range: u64,
    from: u64,
    to: u64,
) -> Result<(), Failure> {
    let admin = &context.admin();
    let ids = (RangeId(range), StoreId(from), StoreId(to));
    until_done(context, AGAIN, |watch| admin.move_replica(ids.0, ids.1, ids.2, watch)).await?;
    print_fields(context.global.output, &Moved { range, from, to })
}

pub(crate) async fn merge(context: &Context, range: u64) -> Result<(), Failure> {
    let admin = &context.admin();
    let begun = admin.merge(RangeId(range), None).await?;
    let absorbed = begun.other_range;
    until_done(context, LOOK, |_| admin.merge(RangeId(range), Some(RangeId(absorbed)))).await?;
    print_fields(context.global.output, &Merged { range, absorbed })
}

/// Scatters all ranges if `ranges` is empty.
pub(crate) async fn scatter(context: &Context, ranges: Vec<u64>) -> Result<(), Failure> {
    let admin = &context.admin();
    let ids: &Vec<RangeId> = &ranges.iter().copied().map(RangeId).collect();
    until_done(context, AGAIN, |watch| admin.scatter(ids, watch)).await?;
    print_fields(context.global.output, &Scattered { ranges })
}

pub(crate) async fn drain(context: &Context, store: u64, undo: bool) -> Result<(), Failure> {
    let admin = &context.admin();
    until_done(context, AGAIN, |_| admin.drain(StoreId(store), undo)).await?;
    let state = if undo { "up" } else { "draining" };
    print_fields(context.global.output, &Told { store, state })
}

pub(crate) async fn decommission(context: &Context, store: u64) -> Result<(), Failure> {
    let admin = &context.admin();
    until_done(context, AGAIN, |_| admin.decommission(StoreId(store))).await?;
    print_fields(context.global.output, &Told { store, state: "decommissioned" })
}

/// Polls until the operation is done. `poll` receives `false` on the first call and `true` afterwards.
async fn until_done<F>(
    context: &Context,
    hint: &'static str,
    ask: impl Fn(bool) -> F,
) -> Result<(), Failure>
where
    F: Future<Output = Result<Progress, ClientError>>,
{
    let is_late = || context.time_left(PAUSE) < PAUSE;
    let mut last = None;
    let text = loop {
        let progress = match (ask(last.is_some()).await, last) {
            (Ok(progress), _) => progress,
            // The deadline cut the last request short.
            (Err(ClientError::Timeout { .. } | ClientError::Unknown { .. }), Some(text))
                if is_late() =>
            {
                break text;
            }
            (Err(error), _) => return Err(error.into()),
        };
        if progress.done {
            return Ok(());
        }
        if is_late() {
            break progress.text;
        }
        tracing::info!("{}", progress.text);
        last = Some(progress.text);
        context.runtime.sleep(PAUSE).await;
    };
    let message = format!("timed out; the operation is still in progress: {text}");
    Err(Failure { retryable: true, ..Failure::new("CW-CLI-UNDER-WAY", message, hint) })
}
