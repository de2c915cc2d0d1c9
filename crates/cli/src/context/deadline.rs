//! `--timeout` as one deadline for a whole command.
//!
//! Every request of the command ends shortly before the deadline, with an error that says what it was waiting for.
//! If the command is still running at the deadline itself, it is cancelled.

use std::pin::pin;
use std::time::Duration;

use cribwork_client::ClientError;
use futures::future::{Either, select};

use super::{Context, DEADLINE, preflight};
use crate::output::failure::Failure;

/// Requests end up to this much earlier, so that the command can report and exit before the deadline.
const RESERVE_MAX: Duration = Duration::from_millis(50);

/// What a command does to the cluster, which decides its default limit and how it reports a cancellation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Read,
    Write,
    Init,
    /// Waits for replicas or leaders to move.
    Move,
    /// Takes time proportional to the amount of data. Without `--timeout`, only individual requests are limited.
    BulkRead,
    /// Like `BulkRead`, but writes.
    BulkWrite,
    /// Runs as long as its input, its output or its `--duration` lasts. `--timeout` limits each request.
    Stream,
}

/// Checks that a cluster is reachable, then runs `work`, both within the command's deadline.
pub(crate) async fn within<T>(
    context: &Context,
    kind: Kind,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let (global, runtime) = (&context.global, &context.runtime);
    let limit = match kind {
        Kind::Read | Kind::Write => Some(global.timeout()),
        Kind::Init => Some(global.init_timeout()),
        Kind::Move => Some(global.move_timeout()),
        Kind::BulkRead | Kind::BulkWrite => global.timeout,
        Kind::Stream => None,
    };
    let for_requests = |limit: Duration| limit - RESERVE_MAX.min(limit / 10);
    let deadline = limit.map(|limit| runtime.now().saturating_add(for_requests(limit)));
    let work = pin!(DEADLINE.scope(deadline, async {
        preflight::wait_for_cluster(context, kind == Kind::Init).await?;
        work.await
    }));
    let Some(limit) = limit else {
        return work.await;
    };
    match select(work, runtime.sleep(limit)).await {
        Either::Left((outcome, _)) => outcome,
        Either::Right(_) => {
            let (what, why) = ("the command", format!("it did not finish within {limit:?}"));
            Err(Failure::from(match kind {
                Kind::Read | Kind::BulkRead => ClientError::Timeout { what, why },
                _ => ClientError::Unknown { what, why },
            }))
        }
    }
}
