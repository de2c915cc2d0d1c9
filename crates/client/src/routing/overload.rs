//! How an attempt behaves towards a busy store: it waits for room in the store's window, tells the store its deadline
//! and priority, and is retried within the retry budget.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_proto::kvrpcpb::{CommandPri, Context};
use cribwork_types::StoreId;

use crate::channel::health_probe::{PROBE_DELAY, ResponseWait};
use crate::channel::{ChannelError, Command, StoreChannel};
use crate::routing::call::{Call, RetryDelay, RetryReason};
use crate::routing::core::Core;
use crate::routing::request::{Class, Effect, RangeRequest};
use crate::routing::send::Attempt;
use crate::routing::stores::Slot;
use crate::routing::window::{Feedback, Load, Permit, WRITE_COST};

/// A request that has waited this long for room lets newer ones go first.
const STALE_AFTER: Duration = Duration::from_millis(250);
/// The most time that is reserved for serving a request and for its response.
const RESERVE_MAX: Duration = Duration::from_millis(500);
/// How often a request that waits for room checks whether a slow link is the cause.
const WAITING_PROBE_DELAY: Duration = Duration::from_secs(1);

/// Returns the last part of `left`, in which work that starts would probably finish too late.
fn reserve(left: Duration) -> Duration {
    (left / 4).min(RESERVE_MAX)
}

/// Returns how long a store may take for a request that times out after `limit`. The refusal of a write should arrive
/// before the timeout, which would leave its outcome unknown. A read may use all of its time.
pub(super) fn store_limit(effect: Effect, limit: Duration) -> Duration {
    let time = if effect == Effect::Read { limit } else { limit - reserve(limit) };
    // The store counts whole milliseconds, and zero would mean no limit.
    Duration::from_millis((time.as_millis() as u64).max(1))
}

/// Returns what `request` takes of a window; `None` if it bypasses it.
pub(super) fn load_of<R: RangeRequest>(request: &R) -> Option<Load> {
    let requests = match request.class() {
        Class::Exempt => return None,
        Class::MayWait => 0,
        Class::Ordinary | Class::HoldsLocks => 1,
    };
    let bytes = request.encoded_len();
    let is_new_write = request.class() == Class::Ordinary && R::EFFECT != Effect::Read;
    Some(Load { requests, bytes, write_cost: if is_new_write { WRITE_COST + bytes } else { 0 } })
}

/// Returns what `attempt` has shown about the store's load.
pub(super) fn feedback_of<T, E>(attempt: &Result<Attempt<T>, E>, is_overdue: bool) -> Feedback {
    match attempt {
        Ok(Ok(_)) => Feedback::Served,
        Ok(Err(RetryReason { pause: RetryDelay::AtLeast(_), .. })) => Feedback::Overloaded,
        _ if is_overdue => Feedback::Overloaded,
        _ => Feedback::None,
    }
}

impl Core {
    /// Waits for room in the window of `store`, until too little time is left to send the request.
    pub(super) async fn wait_for_room<'s>(
        &'s self,
        call: &Call,
        channel: &dyn StoreChannel,
        slot: &'s Slot,
        store: StoreId,
        class: Class,
        load: Load,
    ) -> Attempt<Permit<'s>> {
        let runtime = &*self.runtime;
        let left = call.remaining(runtime);
        let fresh_for = match class {
            Class::HoldsLocks => None,
            // It waits behind other requests, but goes first just before it would become stale.
            _ if self.is_low_priority => Some(left / 2),
            _ if call.is_throttled => Some(Duration::ZERO),
            _ => Some(STALE_AFTER.min(left / 4)),
        };
        let stale_at = fresh_for.map(|time| runtime.now().saturating_add(time));
        let (reserved, mut permit) = (reserve(left), None);
        {
            let mut entering = pin!(async {
                permit = slot.window.enter(runtime, load, stale_at).await;
                Ok::<(), ChannelError>(())
            });
            loop {
                let limit = call.remaining(runtime).saturating_sub(reserved);
                if limit.is_zero() {
                    let why =
                        format!("store {store}: busy: not sent, because too many requests wait");
                    return Err(RetryReason::new(RetryDelay::Never, why));
                }
                let mut wait = ResponseWait::new(runtime, limit, Duration::ZERO)
                    .probing_after(WAITING_PROBE_DELAY)
                    .ending_by(call.latest().saturating_sub(reserved))
                    .failing_fast(false);
                let (begun, before) = (runtime.now(), call.transfer());
                let probe = move || self.probe(channel, slot);
                let received = move || channel.received_bytes();
                let entered = wait.run(String::new, entering.as_mut(), probe, received).await;
                // On a slow link, the whole wait was spent behind data.
                if !wait.transfer().is_zero() || call.transfer() > before {
                    call.raise_transfer(before + runtime.now().saturating_sub(begun));
                }
                if entered.is_ok() {
                    break;
                }
            }
        }
        let why = || format!("not sent: store {store} has failed, or its queue is full");
        permit.ok_or_else(|| RetryReason::new(RetryDelay::Grow, why()))
    }

    /// Probes a store, unless it has just responded to a probe. Thousands of slow requests would otherwise add as many
    /// probes to its load.
    pub(super) async fn probe(
        &self,
        channel: &dyn StoreChannel,
        slot: &Slot,
    ) -> Result<(), ChannelError> {
        let now = self.runtime.now();
        if (now.as_micros() as u64) < slot.alive_until_us.load(Ordering::Relaxed) {
            return Ok(());
        }
        channel.call(Command::Empty(Default::default())).await?;
        // This counts from the sending, so that a probe that a slow link has held up replaces no other.
        let until = now + PROBE_DELAY / 2;
        slot.alive_until_us.fetch_max(until.as_micros() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Tells the store the priority of a request, and to refuse it after `limit`.
    pub(super) fn set_urgency(&self, context: &mut Context, class: Class, limit: Duration) {
        if class == Class::Exempt {
            return;
        }
        context.max_execution_duration_ms = limit.as_millis() as u64;
        context.first_run_ts = self.first_run_ts.get();
        if self.is_low_priority {
            context.priority = CommandPri::Low.into();
        }
    }

    /// Applies the rules for overload to a retry.
    pub(super) fn throttle(&self, class: Class, mut reason: RetryReason) -> RetryReason {
        if class == Class::Exempt {
            return reason;
        }
        let is_busy = matches!(reason.pause, RetryDelay::AtLeast(_) | RetryDelay::Never);
        reason.budget = (is_busy || reason.is_overdue).then(|| self.retry_budget.clone());
        reason
    }
}
