//! Takes and ends reservations, and makes younger writers wait for them ([`crate::concurrency::reservations`]).

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_auth::{Access, Space};
use cribwork_proto::kvrpcpb::{BatchGetResponse, Context};
use cribwork_proto::read_check::from_wire;
use cribwork_types::{RangeId, RuntimeExt, SpanSet, Timestamp, mutant};

use crate::concurrency::contention::ConflictKind;
use crate::concurrency::reservations::{Holder, Writer};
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
        if reservation.life_ms == 0 {
            scheduler.reservations.release(range.id, first_run_ts);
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

/// Waits until no older transaction has a reservation on `keys` (plain), which the transaction `start_ts` is about to
/// lock or write.
pub(super) async fn yield_to_older<'k>(
    scheduler: &Scheduler,
    context: Option<&Context>,
    origin: &Origin,
    start_ts: Timestamp,
    keys: impl Iterator<Item = &'k Bytes>,
) -> Result<(), Failure> {
    let has_any = scheduler.reservations.has_any(scheduler.runtime.now());
    let Some(context) = context.filter(|_| has_any && !mutant!("reservation-ignored")) else {
        return Ok(());
    };
    let first_run_ts = match Timestamp(context.first_run_ts) {
        Timestamp::ZERO => start_ts,
        ts => ts,
    };
    let writer = Writer { range: RangeId(context.region_id), start_ts, first_run_ts };
    let keys = keys.cloned().collect();
    Box::pin(wait(scheduler, writer, keys, origin.requester.deadline)).await
}

async fn wait(
    scheduler: &Scheduler,
    writer: Writer,
    keys: Vec<Bytes>,
    deadline: Option<Duration>,
) -> Result<(), Failure> {
    let runtime = &*scheduler.runtime;
    let begun = runtime.now();
    // Half of the client's time is left for the rest of the command.
    let end = begun + deadline.map_or(WAIT_MAX, |it| WAIT_MAX.min(it.saturating_sub(begun) / 2));
    let mut has_waited = false;
    while let Some(obstacle) = scheduler.reservations.obstacle(writer, &keys, runtime.now()) {
        if !std::mem::replace(&mut has_waited, true) {
            scheduler.metrics.reservation_waits.inc();
            scheduler.metrics.contention.record(writer.range, ConflictKind::Wait);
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
