//! `move-replica`, `merge`, `scatter`, `drain` and `decommission`: commands that start placement operators and poll
//! until they finish.

use std::time::Duration;

use cribwork_client::ClientError;
use cribwork_proto::cribwork::admin::Progress;
use cribwork_types::{RangeId, StoreId};
use serde::Serialize;

use crate::args::Format;
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{line, print_fields};

/// The timeout hint for commands that resume waiting when they are repeated.
const REPEAT_HINT: &str = "run the same command again to keep waiting, or see `cribwork explain`";
/// The timeout hint for `merge`. Repeating it could merge the next neighbour too.
const MERGE_HINT: &str =
    "check `cribwork ranges`, or run `cribwork explain range` on the right-hand range";

/// How a placement leader of any release says that it does not know an order. Orders are not replicated.
const ORDER_UNKNOWN: &str = "its operator no longer exists";

/// Interval between progress polls.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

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
struct StoreState {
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
    let ask = |watch| admin.move_replica(ids.0, ids.1, ids.2, watch);
    let poll = async |watch| match ask(watch).await {
        // A new placement leader does not know the order, and refuses it until it has repaired a partial move.
        Err(error) if error.to_string().contains(ORDER_UNKNOWN) => {
            let waiting =
                |why: ClientError| Progress { text: why.to_string(), ..Progress::default() };
            Ok(ask(false).await.unwrap_or_else(waiting))
        }
        polled => polled,
    };
    poll_until_done(context, REPEAT_HINT, &poll).await?;
    print_fields(context.global.output, &Moved { range, from, to })
}

pub(crate) async fn merge(context: &Context, range: u64) -> Result<(), Failure> {
    let admin = &context.admin();
    let started = admin.merge(RangeId(range), None).await?;
    let absorbed = started.other_range;
    poll_until_done(context, MERGE_HINT, |_| admin.merge(RangeId(range), Some(RangeId(absorbed))))
        .await?;
    print_fields(context.global.output, &Merged { range, absorbed })
}

/// Scatters all ranges if `ranges` is empty.
pub(crate) async fn scatter(context: &Context, ranges: Vec<u64>) -> Result<(), Failure> {
    let admin = &context.admin();
    let ids: &Vec<RangeId> = &ranges.iter().copied().map(RangeId).collect();
    poll_until_done(context, REPEAT_HINT, |watch| admin.scatter(ids, watch)).await?;
    if ranges.is_empty() && context.global.output == Format::Table {
        return line(b" ranges  all");
    }
    print_fields(context.global.output, &Scattered { ranges })
}

pub(crate) async fn drain(context: &Context, store: u64, undo: bool) -> Result<(), Failure> {
    let admin = &context.admin();
    poll_until_done(context, REPEAT_HINT, |_| admin.drain(StoreId(store), undo)).await?;
    let state = if undo { "up" } else { "draining" };
    print_fields(context.global.output, &StoreState { store, state })
}

pub(crate) async fn decommission(context: &Context, store: u64) -> Result<(), Failure> {
    let admin = &context.admin();
    poll_until_done(context, REPEAT_HINT, |_| admin.decommission(StoreId(store))).await?;
    print_fields(context.global.output, &StoreState { store, state: "decommissioned" })
}

/// Polls until the operation is done. `poll` receives `false` on the first call and `true` afterwards.
async fn poll_until_done<F>(
    context: &Context,
    hint: &'static str,
    poll: impl Fn(bool) -> F,
) -> Result<(), Failure>
where
    F: Future<Output = Result<Progress, ClientError>>,
{
    let is_late = || context.time_left(POLL_INTERVAL) < POLL_INTERVAL;
    let mut last = None;
    let text = loop {
        let progress = match (poll(last.is_some()).await, last) {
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
        context.runtime.sleep(POLL_INTERVAL).await;
    };
    let message = format!("timed out; the operation is still in progress: {text}");
    Err(Failure { retryable: true, ..Failure::new("CW-CLI-UNDER-WAY", message, hint) })
}
