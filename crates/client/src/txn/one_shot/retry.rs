//! Runs attempts of a one-shot transaction, each under a new start timestamp, until one has a verdict.

use std::sync::Arc;
use std::time::Duration;

use cribwork_proto::cribwork::steps::Step;
use cribwork_proto::cribwork::steps::failure::Reason;
use cribwork_types::Timestamp;

use super::attempt::{Attempt, Failed, OnWait, Verdict, Waits};
use super::logs::{DividedLogs, Finding};
use super::outcome::{level_too_low, not_agreed};
use super::reads::Reads;
use crate::ClientError;
use crate::routing::call::{Call, RetryDelay, RetryReason};
use crate::routing::core::Core;
use crate::routing::key_queues::Turn;
use crate::routing::send::txn_route_key;
use crate::txn::read_ts::{check_issued, is_too_old};
use crate::txn::reservation::is_reserved;

/// How long to wait for the feature level. In a new or just upgraded cluster, stores learn it within a few heartbeats.
const LEVEL_WAIT: Duration = Duration::from_secs(8);

/// Waits for the turn of a transaction that holds its keys alone. One that has a single range and no read spans needs no
/// turn, because its leader runs many of those as one command.
async fn take_turn<'c>(
    core: &'c Core,
    call: &mut Call,
    steps: &[Step],
    reads: Option<&Reads>,
    on_wait: OnWait<'_>,
) -> Result<Option<Turn<'c>>, ClientError> {
    if !reads.is_some_and(Reads::rules_out_async_commit) {
        let [first, .., last] = steps else { return Ok(None) };
        let route = core.route(call, &txn_route_key(&first.key)).await?;
        if route.descriptor.span.contains(&txn_route_key(&last.key)) {
            return Ok(None);
        }
    }
    let keys = steps.iter().map(|step| step.key.clone()).collect();
    match core.key_queues.enter(&*core.runtime, keys, call.remaining(&*core.runtime), on_wait).await
    {
        Some(turn) => Ok(Some(turn)),
        None => Err(call.timeout_error("other calls of this client wait for its keys".to_owned())),
    }
}

/// Returns `failed` unless another attempt may succeed.
fn final_failure(failed: Failed, steps: &[Step], divided: &mut DividedLogs) -> Option<Failed> {
    match divided.note(steps, (failed.reason, failed.index), &failed.found) {
        Finding::Unrelated => Some(failed).filter(|it| it.reason != Reason::Expiring),
        Finding::Outdated => None,
        Finding::EntryTaken(counter) => {
            Some(Failed::of(Reason::EntryTaken, counter, Timestamp::ZERO))
        }
    }
}

/// Retries the transaction until it commits, or ends with a failure that a retry cannot change.
pub(crate) async fn run_attempts(
    core: &Arc<Core>,
    call: &mut Call,
    steps: &[Step],
    reads: Option<&Reads>,
    on_wait: OnWait<'_>,
) -> Result<Verdict, ClientError> {
    let _turn = take_turn(core, call, steps, reads, on_wait).await?;
    let mut waits = Waits::new(core.runtime.now(), on_wait);
    let mut obstacle = None;
    let mut has_given_way = false;
    let mut divided = DividedLogs::default();
    loop {
        // Requests under an earlier start timestamp can have no effect.
        call.lost = false;
        let start_ts = core.timestamp(call).await.map_err(|it| it.after(obstacle.as_ref()))?;
        reads.map_or(Ok(()), |it| check_issued(it.read_ts, start_ts))?;
        if std::mem::take(&mut has_given_way) {
            on_wait();
            let keys = steps.iter().map(|step| step.key.clone()).collect();
            Box::pin(core.wait_for_reservations(call, start_ts, keys)).await?;
        }
        let with_entries = divided.steps(steps);
        let sent = with_entries.as_deref().unwrap_or(steps);
        let mut attempt = Attempt::new(core, sent, reads, &mut waits, start_ts);
        let error = match attempt.run(call).await {
            Ok(Verdict::Failed(failed)) => match final_failure(failed, steps, &mut divided) {
                Some(failed) => return Ok(Verdict::Failed(failed)),
                None => {
                    let why = "a value has expired, or a log has grown".to_owned();
                    let is_again = std::mem::replace(&mut waits.avoids_async_commit, true);
                    let delay = if is_again { RetryDelay::Grow } else { RetryDelay::None };
                    let pause = call.pause(&*core.runtime, vec![RetryReason::new(delay, why)]);
                    pause.await.map_err(ClientError::known_not_committed)?;
                    continue;
                }
            },
            Ok(verdict) => return Ok(verdict),
            // It has waited until the deadline.
            Err(error @ ClientError::Locked { .. }) if !attempt.holds_locks() => return Err(error),
            Err(error) if reads.is_some() && is_too_old(&error) => return Err(error),
            Err(error) if error.is_transaction_retryable() => error,
            Err(error) if error == level_too_low() || error == not_agreed() => {
                let reason = RetryReason::new(RetryDelay::Grow, error.to_string());
                let is_over = core.runtime.now() >= waits.begun + LEVEL_WAIT;
                match is_over || call.pause(&*core.runtime, vec![reason]).await.is_err() {
                    true => return Err(error),
                    false => continue,
                }
            }
            Err(error) => return Err(error.after(obstacle.as_ref())),
        };
        has_given_way = is_reserved(&error);
        let reason = RetryReason::new(RetryDelay::None, error.to_string());
        obstacle = Some(error).filter(ClientError::is_obstacle).or(obstacle);
        call.pause(&*core.runtime, vec![reason]).await.map_err(ClientError::known_not_committed)?;
    }
}
