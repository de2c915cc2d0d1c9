//! Waits until something that a transaction has read changes or expires (docs/contributing/design/waiting.md).
//!
//! The waiter registers at the leader of each range, which checks its reads in the same request. It then sleeps, without
//! a request in flight: one poll for each store fetches the wake-ups of all waiters of the client.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cribwork_proto::cribwork::txn::ReadSpan;
use cribwork_proto::kvrpcpb::wake_up::Cause;
use cribwork_proto::kvrpcpb::{self, BatchGetRequest, LockInfo};
use cribwork_router::Route;
use cribwork_types::limits::WAIT_MAX;
use cribwork_types::{KeyRange, RuntimeExt, StoreId, Timestamp, mutant};
use parking_lot::Mutex;

use super::one_shot::not_agreed;
use super::read_set::joined;
use super::read_ts::{check_issued, is_too_old};
use super::refresh::check_request;
use super::resolve::{Waiter, key_failure};
use crate::ClientError;
use crate::routing::backoff::Backoff;
use crate::routing::call::RetryDelay;
use crate::routing::core::Core;
use crate::routing::request::Effect;
use crate::routing::send::txn_route_key;
use crate::routing::subscriptions::{News, Signal, SubscriptionId};

/// How long a waiter first leaves the holder of a lock to commit, before it looks again. The time then grows.
const LOCK_PATIENCE_MIN: Duration = Duration::from_millis(2);
const LOCK_PATIENCE_MAX: Duration = Duration::from_secs(2);
/// How long an outranked waiter stands back after one futile run. Each further one multiplies that by the factor.
const STAND_BACK_MIN: Duration = Duration::from_millis(50);
const STAND_BACK_FACTOR: u32 = 8;
const STAND_BACK_MAX: Duration = Duration::from_secs(1);
/// A change that precedes the registration has no rank. After so many futile runs, the waiter counts as outranked.
const FUTILE_RUNS_UNRANKED: u32 = 3;
/// The mean time between two registrations when many waiters of a client are lost at once.
const REGISTRATION_INTERVAL: Duration = Duration::from_micros(500);
/// Timestamps advance in steps, so one that was taken just after a deadline may still be below it.
const DEADLINE_PAUSE_MIN: Duration = Duration::from_millis(5);

/// How a wait has ended.
pub(crate) enum Waited {
    /// Something may have changed.
    Changed,
    /// The time is over.
    UnchangedUpTo(Timestamp),
}

/// What the leaders have found when the waiter has registered.
enum Found {
    Change,
    /// Transactions that may still make a change.
    Locks(Vec<LockInfo>),
    /// The time until the first value expires.
    Nothing(Option<Duration>),
}

/// A waiter's registrations in all its ranges. Dropping this ends them.
struct Registered<'c> {
    core: &'c Core,
    signal: Arc<Signal>,
    ids: Mutex<Vec<u64>>,
}

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        self.core.subscriptions.end(self.ids.get_mut());
    }
}

impl Registered<'_> {
    /// Sleeps until `until` on the runtime's clock, or until the news are `enough`. Returns the news.
    async fn sleep(&self, until: Duration, enough: impl Fn(News) -> bool) -> News {
        loop {
            let news = *self.signal.news.lock();
            let left = until.saturating_sub(self.core.runtime.now());
            if left.is_zero() || enough(news) {
                return news;
            }
            let _ = self.core.runtime.timeout(left, pin!(self.signal.arrived.notified())).await;
        }
    }
}

/// A transaction that waits.
pub(crate) struct Waiting {
    /// Sorted and disjoint.
    spans: Vec<KeyRange>,
    /// They are unchanged up to this timestamp.
    from: Timestamp,
    futile_runs: u32,
}

impl Waiting {
    pub(crate) fn new(
        mut read: Vec<KeyRange>,
        read_ts: Timestamp,
        futile_runs: u32,
    ) -> Result<Self, ClientError> {
        read.retain(|span| !span.is_empty());
        if read.is_empty() {
            let why = "the transaction has read nothing, so nothing could wake it".to_owned();
            return Err(ClientError::Invalid { what: "wait", why });
        }
        Ok(Self { spans: joined(read), from: read_ts, futile_runs })
    }

    /// Waits for at most `limit` and [`WAIT_MAX`], apart from the time that the stores take to respond.
    pub(crate) async fn wait(
        &mut self,
        core: &Arc<Core>,
        limit: Duration,
    ) -> Result<Waited, ClientError> {
        let runtime = &*core.runtime;
        let until = runtime.now() + limit.min(WAIT_MAX);
        let mut patience = LOCK_PATIENCE_MIN;
        let mut backoff = Backoff::default();
        let mut is_outranked = false;
        loop {
            let registered = Registered { core, signal: Arc::default(), ids: Mutex::default() };
            let (locks, looks_at) = match Box::pin(self.register(core, &registered)).await? {
                Found::Change => {
                    is_outranked |= self.futile_runs >= FUTILE_RUNS_UNRANKED;
                    break;
                }
                Found::Locks(locks) => (locks, runtime.now()),
                Found::Nothing(expiry) => {
                    (Vec::new(), expiry.map_or(until, |left| until.min(runtime.now() + left)))
                }
            };
            let is_decided = |news: News| news.has_changed || news.is_lost;
            let mut news = registered.sleep(looks_at, |it| is_decided(it) || it.is_locked).await;
            if news.is_locked || !locks.is_empty() {
                news = registered.sleep(until.min(runtime.now() + patience), is_decided).await;
                patience = LOCK_PATIENCE_MAX.min(4 * patience);
            }
            let crowd = core.subscriptions.count() as u32;
            drop(registered);
            is_outranked |= news.is_outranked;
            if news.has_changed {
                break;
            }
            if runtime.now() >= until {
                return Ok(Waited::UnchangedUpTo(self.from));
            }
            if news.is_lost {
                // All waiters of a store may be lost at once, just when the cluster is busy with a failover.
                let spread = REGISTRATION_INTERVAL * (runtime.random_u64() as u32 % crowd.max(1));
                let pause = backoff.next(runtime) + spread;
                runtime.sleep(pause.min(until.saturating_sub(runtime.now()))).await;
            } else if !locks.is_empty() {
                Box::pin(self.resolve(core, locks)).await;
            }
        }
        if is_outranked && self.futile_runs > 0 {
            let factor = STAND_BACK_FACTOR.saturating_pow(self.futile_runs - 1);
            let most = STAND_BACK_MAX.min(STAND_BACK_MIN.saturating_mul(factor));
            let pause = most / 2 + most * (runtime.random_u64() % 512) as u32 / 1024;
            runtime.sleep(pause.min(until.saturating_sub(runtime.now()))).await;
        }
        Ok(Waited::Changed)
    }

    /// Removes those of `locks` whose transactions have ended or died. It pushes none.
    async fn resolve(&self, core: &Core, locks: Vec<LockInfo>) {
        let mut call = core.call("wait", Effect::Read);
        let reader = Waiter::Reader { ts: self.from, pushes: false };
        // The next registration finds the locks that remain.
        drop(core.wait_for_locks(&mut call, locks, reader).await);
    }

    /// Registers in every range, and advances `from` if nothing has changed.
    async fn register(
        &mut self,
        core: &Arc<Core>,
        registered: &Registered<'_>,
    ) -> Result<Found, ClientError> {
        let mut call = core.call("wait", Effect::Read);
        let now = core.timestamp(&call).await?;
        check_issued(self.from, now)?;
        let from = self.from.get();
        let read = |it: &KeyRange| ReadSpan { start: it.start.clone(), end: it.end.clone(), from };
        let request = |group: &[ReadSpan]| {
            let (subscriber, id) = core.subscriptions.begin(&registered.signal, &*core.runtime);
            registered.ids.lock().push(id);
            let mut request = check_request(Timestamp::ZERO, group, now, false);
            let waiter = kvrpcpb::Waiter { subscriber, id, futile_runs: self.futile_runs };
            request.check.get_or_insert_default().waiter = Some(waiter);
            request
        };
        let reads = self.spans.iter().map(read).collect();
        let responses = core.send_grouped(&mut call, reads, request).await?;
        let mut locks = Vec::new();
        let mut deadline_ms = None;
        let mut has_changed = false;
        for (group, response) in responses {
            match response.error.map(|error| key_failure(*error)) {
                None => {}
                // Without the history, only another run can tell.
                Some(Err(error))
                    if matches!(error, ClientError::Conflict(_)) || is_too_old(&error) =>
                {
                    has_changed = true;
                    continue;
                }
                Some(Err(error)) if error.to_string().contains("feature level") => {
                    return Err(not_agreed());
                }
                Some(other) => locks.push(other?),
            }
            let subscription = response.subscription.ok_or_else(not_agreed)?;
            let errors = response.pairs.into_iter().filter_map(|pair| pair.error);
            locks.extend(errors.filter_map(|error| error.locked));
            let own = Some(subscription.deadline_ms).filter(|it| *it != 0);
            deadline_ms = deadline_ms.into_iter().chain(own).min();
            let route = core.route(&mut call, &txn_route_key(&group[0].start)).await?;
            subscribe(core, registered, &subscription, route);
        }
        if has_changed {
            return Ok(Found::Change);
        }
        if !locks.is_empty() && !mutant!("wait-passes-locks") {
            return Ok(Found::Locks(locks));
        }
        self.from = now;
        let left =
            |deadline_ms: u64| Duration::from_millis(deadline_ms.saturating_sub(now.physical_ms()));
        let deadline_ms = deadline_ms.filter(|_| !mutant!("wait-ignores-deadline"));
        Ok(Found::Nothing(deadline_ms.map(|it| left(it).max(DEADLINE_PAUSE_MIN))))
    }
}

/// Notes a registration that a store of `route` has accepted, and starts to poll that store unless a task does already.
fn subscribe(
    core: &Arc<Core>,
    registered: &Registered<'_>,
    accepted: &kvrpcpb::Subscription,
    route: Route,
) {
    let store = StoreId(accepted.store_id);
    let Some(leader) = route.descriptor.replica_on(store) else {
        return registered.signal.tell(Cause::Lost, false);
    };
    if let Some(named) = core.subscriptions.accepted(accepted.waiter_id, store, accepted.token) {
        let route = Route { leader: Some(leader), ..route };
        core.runtime.spawn(Box::pin(poll(core.with_deadline(None), route, named)));
    }
}

/// Fetches the wake-ups of a subscription for as long as it has waiters. `route` leads to its store.
async fn poll(core: Core, route: Route, named: SubscriptionId) {
    while let Some(poll) = core.subscriptions.next_poll(named) {
        let request = BatchGetRequest { poll: Some(Box::new(poll)), ..Default::default() };
        let mut call = core.call("wait", Effect::Read);
        let subscription = loop {
            match core.attempt(&call, &route, request.clone()).await {
                Ok(Ok(response)) => break response.subscription,
                // A store that is busy has not run the poll.
                Ok(Err(reason)) if matches!(reason.pause, RetryDelay::AtLeast(_)) => {
                    if call.pause(&*core.runtime, vec![reason]).await.is_err() {
                        break None;
                    }
                }
                Ok(Err(_)) | Err(_) => break None,
            }
        };
        match subscription.filter(|it| it.token == named.token) {
            Some(subscription) => core.subscriptions.deliver(&subscription.wake_ups),
            None => return core.subscriptions.lose(named),
        }
    }
}
