//! Takes and ends reservations, and makes younger writers wait for them ([`crate::concurrency::reservations`]).

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_auth::{Access, Space};
use cribwork_mvcc::{KeyError, MvccError};
use cribwork_proto::kvrpcpb::{BatchGetResponse, Context};
use cribwork_proto::read_check::from_wire;
use cribwork_types::limits::KEYS_RESERVED;
use cribwork_types::{RangeId, RuntimeExt, SpanSet, Timestamp, mutant};

use crate::concurrency::contention::ConflictKind;
use crate::concurrency::reservations::{Holder, Obstacle, Writer};
use crate::request::carried::ReserveRequest;
use crate::request::checks;
use crate::request::context::txn_keys_between;
use crate::request::failure::Failure;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::lock_wait::queue_too_long;
use crate::trace::Stage;

/// How long one request waits. It is then refused as busy, and its client repeats it.
const WAIT_MAX: Duration = Duration::from_secs(1);

impl Command for ReserveRequest {
    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<BatchGetResponse, Failure> {
        let context = self.0.context.as_ref();
        let reservation = self.0.reservation.unwrap_or_default();
        checks::count(reservation.spans.len())?;
        let target = scheduler.target(context)?;
        // Only the leader's reservations have an effect, so any other replica sends the client there.
        let term = Stage::Replication.wait(pin!(target.replica.token())).await?.term();
        let range = target.replica.descriptor();
        target.check(&scheduler.multi, term, &range)?;
        let first_run_ts = Timestamp(context.map_or(0, |it| it.first_run_ts));
        if reservation.waiter_ts != 0 {
            let keys = reservation.spans.iter().map(|span| &span.start_key);
            yield_to_older(scheduler, context, origin, Timestamp(reservation.waiter_ts), keys)
                .await?;
            return Ok(BatchGetResponse::default());
        }
        if reservation.life_ms == 0 {
            scheduler.reservations.release(first_run_ts);
            return Ok(BatchGetResponse::default());
        }
        let mut spans: SpanSet = reservation.spans.iter().map(from_wire).collect();
        spans.spans().iter().try_for_each(|span| txn_keys_between(&range, span))?;
        if target.hides_keyspaces {
            spans = spans.without(&scheduler.keyspaces.reserved().plain);
        }
        let may_write = origin.restriction().is_none_or(|rights| {
            let mut spans = spans.spans().iter();
            spans.all(|it| rights.check_span(Access::Write, Space::Txn, &it.start, &it.end).is_ok())
        });
        let is_reader = reservation.is_read_only || !may_write;
        let holder = Holder { range: range.id, first_run_ts, is_reader };
        let since = Timestamp(reservation.since);
        let life = Duration::from_millis(reservation.life_ms.into());
        scheduler.reservations.reserve(holder, &spans, since, life, scheduler.runtime.now());
        Ok(BatchGetResponse::default())
    }
}

/// A write that may meet a reservation.
struct Write {
    writer: Writer,
    range: RangeId,
    /// Plain.
    keys: Vec<Bytes>,
}

impl Write {
    /// `None` if the transaction `start_ts` cannot meet one.
    fn of<'k>(
        scheduler: &Scheduler,
        context: Option<&Context>,
        start_ts: Timestamp,
        keys: impl Iterator<Item = &'k Bytes>,
    ) -> Option<Self> {
        if !scheduler.reservations.has_any(scheduler.runtime.now())
            || mutant!("reservation-ignored")
        {
            return None;
        }
        // Any other replica sends the client on, and never learns that its reservation has ended.
        let target = scheduler.target(context).ok().filter(|it| it.replica.leads())?;
        let first_run_ts = match Timestamp(context?.first_run_ts) {
            Timestamp::ZERO => start_ts,
            ts => ts,
        };
        let writer = Writer { start_ts, first_run_ts };
        Some(Self { writer, range: target.replica.range_id(), keys: keys.cloned().collect() })
    }

    fn obstacle(&self, scheduler: &Scheduler) -> Option<Obstacle> {
        scheduler.reservations.obstacle(self.writer, &self.keys, scheduler.runtime.now())
    }
}

/// Waits until no older transaction has a reservation on `keys` (plain), which the transaction `start_ts` is about to
/// lock or write.
pub(super) async fn yield_to_older<'k>(
    scheduler: &Scheduler,
    context: Option<&Context>,
    origin: &Origin,
    start_ts: Timestamp,
    keys: impl Iterator<Item = &'k Bytes>,
) -> Result<(), Failure> {
    match Write::of(scheduler, context, start_ts, keys) {
        Some(write) => Box::pin(wait(scheduler, write, origin.requester.deadline)).await,
        None => Ok(()),
    }
}

/// Fails where [`yield_to_older`] would wait. The transaction has locks in other ranges, which would hold up their
/// readers during that wait, and perhaps the holder of the reservation.
pub(super) fn give_way_to_older<'k>(
    scheduler: &Scheduler,
    context: Option<&Context>,
    start_ts: Timestamp,
    keys: impl Iterator<Item = &'k Bytes>,
) -> Result<(), Failure> {
    match Write::of(scheduler, context, start_ts, keys).and_then(|it| it.obstacle(scheduler)) {
        Some(_) => Err(MvccError::from(KeyError::Retryable(KEYS_RESERVED.to_owned())).into()),
        None => Ok(()),
    }
}

async fn wait(
    scheduler: &Scheduler,
    write: Write,
    deadline: Option<Duration>,
) -> Result<(), Failure> {
    let runtime = &*scheduler.runtime;
    let begun = runtime.now();
    // Half of the client's time is left for the rest of the command.
    let end = begun + deadline.map_or(WAIT_MAX, |it| WAIT_MAX.min(it.saturating_sub(begun) / 2));
    let mut has_waited = false;
    while let Some(obstacle) = write.obstacle(scheduler) {
        if !std::mem::replace(&mut has_waited, true) {
            scheduler.metrics.reservation_waits.inc();
            scheduler.metrics.contention.record(write.range, ConflictKind::Wait);
        }
        let now = runtime.now();
        if now >= end {
            return Err(queue_too_long());
        }
        let limit = obstacle.until.min(end).saturating_sub(now);
        let _ = Stage::LockWait.wait(pin!(runtime.timeout(limit, obstacle.ended))).await;
    }
    Ok(())
}
