//! Waiting transactions at a store: registers a waiter, and returns the wake-ups of a client's waiters
//! (docs/contributing/design/waiting.md).
//!
//! A request registers its waiter first, and then looks for changes. So a change is in its snapshot, or is applied
//! later and wakes the waiter.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cribwork_mvcc::{KeyError, KeySpan, ReadOptions, ReadSpan, RefreshParams, refresh_at};
use cribwork_proto::kvrpcpb::{self, BatchGetResponse, Poll, Subscription};
use cribwork_rpc::admission::SenderName;
use cribwork_types::{FeatureLevel, RuntimeExt, StoreId, Timestamp, mutant};
use tokio::task::yield_now;

use super::refresh::{checked, reads_of};
use crate::concurrency::max_ts::ReadSet;
use crate::concurrency::waiters::{Led, NewWaiter, WaiterId};
use crate::request::call::Call;
use crate::request::carried::WaitRequest;
use crate::request::context::Target;
use crate::request::failure::Failure;
use crate::request::key_error::key_error;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::commit_wait::locked_keys;
use crate::scheduler::disk_reads::StepKind;
use crate::scheduler::read_check::Check;

/// The longest wait of a poll. It is well below the time after which a client suspects a silent store.
const POLL_MAX: Duration = Duration::from_millis(500);
/// Most locks that a registration reports.
const LOCKS_MAX: usize = 16;

/// What the keys of a waiter have, apart from a change.
#[derive(Default)]
struct Found {
    locks: Vec<kvrpcpb::KeyError>,
    deadline: Option<Timestamp>,
}

/// Fails with a conflict if the reads have a change at any timestamp, or a value that has expired at `now`.
async fn look(
    scheduler: &Scheduler,
    target: &Target,
    reads: &[ReadSpan],
    spans: &[KeySpan],
    now: Timestamp,
) -> Result<Found, Failure> {
    let handle = scheduler.read_at(target, ReadSet::Spans(spans), now).await?;
    let snapshot = scheduler.open(target, &handle)?;
    // A commit above `now` may have been applied before the registration. At `MAX`, primary locks would not count.
    let to = if mutant!("wait-checks-up-to-now") { now } else { Timestamp::MAX.prev() };
    let check = Check { reads, start_ts: Timestamp::ZERO, to };
    check.require_history(&snapshot)?;
    let options = ReadOptions::default();
    let mut params: RefreshParams<'_> = check.params(&options);
    let mut found = Found::default();
    loop {
        let step = || refresh_at(&snapshot.view, &params, now);
        let (outcome, deadline) = scheduler.disk.step(StepKind::Scan, step).await?;
        let locks = outcome.locks.into_iter().take(LOCKS_MAX - found.locks.len());
        found.locks.extend(locks.map(|lock| key_error(KeyError::Locked(Box::new(lock)))));
        found.deadline = found.deadline.into_iter().chain(deadline).min();
        params.resume = outcome.resume;
        if params.resume.is_none() {
            return Ok(found);
        }
        yield_now().await;
    }
}

impl Command for WaitRequest {
    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<BatchGetResponse, Failure> {
        scheduler.require_level(FeatureLevel::APPLICATIONS, "waiting transactions")?;
        let reads = reads_of(&self.0)?;
        let waiter = self.0.check.as_ref().and_then(|check| check.waiter).unwrap_or_default();
        let id = WaiterId { subscriber: waiter.subscriber, number: waiter.id };
        let now = Timestamp(self.0.version);
        scheduler.check_written_ts(now).await?;
        let target = scheduler.target(self.context())?;
        let spans: Vec<KeySpan> = reads.iter().map(|read| KeySpan::of(&read.keys)).collect();
        // A quiesced range may elect its leader for this request.
        let term = target.replica.read().await?.token.term();
        let range = target.replica.descriptor();
        let new = NewWaiter {
            spans: spans.iter().map(|span| span.encoded().clone()).collect(),
            futile_runs: waiter.futile_runs,
            led: Led { range: range.id, term, version: range.epoch.version },
            user: Some(origin.requester.sender.name())
                .filter(|name| matches!(name, SenderName::User(_)))
                .cloned(),
        };
        let registered = scheduler.waiters.register(id, new, &*scheduler.runtime);
        let registration =
            registered.ok_or_else(|| scheduler.busy("too many transactions wait"))?;
        let mut found = look(scheduler, &target, &reads, &spans, now).await?;
        if scheduler.wait_for_commits(&target.replica, &locked_keys(found.locks.iter())).await {
            found = look(scheduler, &target, &reads, &spans, now).await?;
        }
        let subscription = Subscription {
            token: registration.keep(),
            store_id: scheduler.store.get(),
            waiter_id: waiter.id,
            deadline_ms: found.deadline.map_or(0, Timestamp::physical_ms),
            wake_ups: Vec::new(),
        };
        Ok(BatchGetResponse { subscription: Some(Box::new(subscription)), ..checked(found.locks) })
    }
}

/// True if every change of the range still passes this store's apply task. It does not wake a quiesced range.
fn still_leads(scheduler: &Scheduler, led: Led) -> bool {
    let Some(replica) = scheduler.multi.replica(led.range) else { return false };
    let (leader, range) = (replica.leader(), replica.descriptor());
    let is_live = |store: StoreId| store == scheduler.store || scheduler.multi.store_is_live(store);
    let live = range.voters().filter(|voter| is_live(voter.store)).count();
    let is_leader = leader.leader.is_some_and(|it| it.store == scheduler.store);
    let is_same = leader.term == led.term && range.epoch.version == led.version;
    (is_leader && is_same && 2 * live > range.voters().count()) || mutant!("waiter-outlives-leader")
}

/// Returns the wake-ups of a subscription, as soon as there are any.
pub(crate) async fn poll(scheduler: &Scheduler, poll: Poll) -> BatchGetResponse {
    let waiters = &scheduler.waiters;
    let still_leads = |led| still_leads(scheduler, led);
    let mut subscription = Subscription::default();
    if let Some(arrived) = waiters.begin_poll(&poll, scheduler.runtime.now(), still_leads) {
        let _ = scheduler.runtime.timeout(POLL_MAX, pin!(arrived.notified())).await;
        subscription.token = poll.token;
        subscription.wake_ups = waiters.take_wake_ups(poll.subscriber);
    }
    BatchGetResponse { subscription: Some(Box::new(subscription)), ..Default::default() }
}
