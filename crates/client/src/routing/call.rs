//! The retry state of one API call: its deadline, its backoff, and whether an attempt may have taken effect.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_types::{Runtime, StoreId};

use crate::routing::backoff::Backoff;
use crate::routing::budget::RetryBudget;
use crate::routing::request::Effect;
use crate::{ChannelError, ClientError};

/// Longest backoff before a lock is checked again. The client is not notified when a lock is released, which usually
/// takes one or two round trips.
const LOCK_PAUSE_MAX: Duration = Duration::from_millis(50);
/// Shortest pause of a retry that waits for the retry budget.
const BUDGET_PAUSE_MIN: Duration = Duration::from_millis(100);
/// A busy store gets no retry with less time left, or less than half the pause before it. The response would be too
/// late, and the outcome of a write unknown.
const RETRY_TIME_MIN: Duration = Duration::from_millis(50);

/// Returns the timeout of an attempt after `timeouts` earlier ones have timed out. The first two get `base`, so that
/// the client soon leaves a stuck node. Each further one gets twice as long, so that a slow request can finish.
pub(crate) fn grown(base: Duration, timeouts: u32) -> Duration {
    base.saturating_mul(2_u32.saturating_pow(timeouts.saturating_sub(1)))
}

/// How long to wait before the next attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryDelay {
    /// Retry immediately, a limited number of times: the route has been corrected.
    None,
    /// Exponential backoff.
    Grow,
    /// Exponential backoff with a lower cap, for another transaction's lock.
    Lock,
    /// At least the backoff that a busy server requested.
    AtLeast(Duration),
    /// Too little time is left: the call times out.
    Never,
}

/// Why an attempt must be retried.
#[derive(Clone, Debug)]
pub(crate) struct RetryReason {
    pub(crate) pause: RetryDelay,
    pub(crate) why: String,
    /// True if the attempt may have taken effect.
    pub(crate) lost: bool,
    /// True if the attempt has timed out.
    pub(crate) is_overdue: bool,
    /// The store, if it and this client do not accept each other.
    pub(crate) refused_by: Option<StoreId>,
    /// Set if the retry needs a token.
    pub(crate) budget: Option<Arc<RetryBudget>>,
}

impl RetryReason {
    /// For an attempt that is known to have had no effect.
    pub(crate) fn new(pause: RetryDelay, why: impl Into<String>) -> Self {
        Self {
            pause,
            why: why.into(),
            lost: false,
            is_overdue: false,
            refused_by: None,
            budget: None,
        }
    }
}

/// The state of a call between its attempts.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) what: &'static str,
    /// On the clock of [`Runtime::now`], without the transfer time.
    pub(crate) deadline: Duration,
    /// Transfer time postpones the deadline up to this instant.
    latest: Duration,
    /// The transfer time of the attempts so far, in microseconds.
    transfer_us: AtomicU64,
    /// Number of rounds in which an attempt has timed out.
    timeouts: u32,
    /// Number of attempts so far. Selects the next replica when the leader is unknown.
    pub(crate) turn: usize,
    /// True if some attempt may have taken effect.
    pub(crate) lost: bool,
    /// The stores that do not accept this client, or the reverse.
    pub(crate) refused_by: BTreeSet<StoreId>,
    /// True if the last retry needed a token of the retry budget.
    pub(super) is_throttled: bool,
    /// True once a store has refused an attempt as busy.
    pub(crate) has_met_overload: bool,
    effect: Effect,
    backoff: Backoff,
}

impl Call {
    pub(crate) fn new(
        runtime: &dyn Runtime,
        what: &'static str,
        effect: Effect,
        limit: Duration,
    ) -> Self {
        Self {
            what,
            deadline: runtime.now().saturating_add(limit),
            latest: Duration::ZERO,
            transfer_us: AtomicU64::new(0),
            timeouts: 0,
            turn: 0,
            lost: false,
            refused_by: BTreeSet::new(),
            is_throttled: false,
            has_met_overload: false,
            effect,
            backoff: Backoff::default(),
        }
    }

    /// Lets [transfer time](crate::channel::health_probe) postpone the deadline, but not beyond `latest`.
    pub(crate) fn extensible(self, latest: Option<Duration>) -> Self {
        Self { latest: latest.unwrap_or(Duration::MAX), ..self }
    }

    /// Returns the instant at which the call ends even during a transfer.
    pub(crate) fn latest(&self) -> Duration {
        self.latest.max(self.deadline)
    }

    /// Returns the transfer time so far.
    pub(crate) fn transfer(&self) -> Duration {
        Duration::from_micros(self.transfer_us.load(Ordering::Relaxed))
    }

    /// Raises the transfer time to `total`. The times of concurrent attempts overlap, so they are not added up.
    pub(crate) fn raise_transfer(&self, total: Duration) {
        self.transfer_us.fetch_max(total.as_micros() as u64, Ordering::Relaxed);
    }

    /// Returns the time left.
    pub(crate) fn remaining(&self, runtime: &dyn Runtime) -> Duration {
        let deadline = self.deadline.saturating_add(self.transfer()).min(self.latest());
        deadline.saturating_sub(runtime.now())
    }

    /// Returns the timeout of the next attempt, if that of the first is `base`.
    pub(crate) fn attempt_limit(&self, runtime: &dyn Runtime, base: Duration) -> Duration {
        grown(base, self.timeouts).min(self.remaining(runtime))
    }

    /// Sleeps for the longest backoff that `reasons` require, and then until the retry budget allows the retry.
    ///
    /// # Errors
    /// [`ClientError::Timeout`] if the backoff would pass the deadline, or [`ClientError::Unknown`] if an earlier
    /// attempt of a write may have taken effect.
    pub(crate) async fn pause(
        &mut self,
        runtime: &dyn Runtime,
        reasons: Vec<RetryReason>,
    ) -> Result<(), ClientError> {
        self.turn += 1;
        self.timeouts += u32::from(reasons.iter().any(|reason| reason.is_overdue));
        let mut pause = Duration::ZERO;
        let (mut has_grown, mut why, mut budget) = (false, String::new(), None);
        for reason in reasons {
            self.lost |= reason.lost;
            self.has_met_overload |= matches!(reason.pause, RetryDelay::AtLeast(_));
            self.refused_by.extend(reason.refused_by);
            let wanted = match reason.pause {
                RetryDelay::None => self.backoff.next_immediate(runtime),
                RetryDelay::Grow if has_grown => Duration::ZERO,
                RetryDelay::Grow => self.backoff.next(runtime),
                RetryDelay::Lock => self.backoff.next_within(runtime, LOCK_PAUSE_MAX),
                RetryDelay::AtLeast(least) => {
                    self.backoff.next(runtime).max(self.jittered(runtime, least))
                }
                RetryDelay::Never => Duration::MAX,
            };
            has_grown |= reason.pause == RetryDelay::Grow;
            pause = pause.max(wanted);
            why = reason.why;
            budget = reason.budget.or(budget);
        }
        self.is_throttled = budget.is_some();
        loop {
            let needed =
                if self.is_throttled { (pause / 2).min(RETRY_TIME_MIN) } else { Duration::ZERO };
            if pause >= self.remaining(runtime).saturating_sub(needed) {
                return Err(self.timeout_error(why));
            }
            if !pause.is_zero() {
                tracing::debug!(call = self.what, ?pause, why, "retrying");
                runtime.sleep(pause).await;
            }
            if budget.as_ref().is_none_or(|budget| budget.try_take(runtime.now())) {
                return Ok(());
            }
            pause = self.backoff.next(runtime).max(BUDGET_PAUSE_MIN);
        }
    }

    /// Adds up to half to a server's backoff, so that the callers that it refused together do not return together.
    fn jittered(&self, runtime: &dyn Runtime, least: Duration) -> Duration {
        let spread = least.min(self.remaining(runtime).saturating_sub(least)) / 2;
        let jitter_us = runtime.random_u64() % (spread.as_micros() as u64).saturating_add(1);
        least.saturating_add(Duration::from_micros(jitter_us))
    }

    /// Resets the backoff after one part of the call has succeeded.
    pub(crate) fn progressed(&mut self) {
        self.turn = 0;
        self.timeouts = 0;
        self.is_throttled = false;
        self.backoff = Backoff::default();
    }

    /// True if this call writes, and some attempt may have taken effect.
    pub(crate) fn may_have_applied(&self) -> bool {
        self.lost && self.effect != Effect::Read
    }

    /// Builds the error for a permanent refusal. That concerns only the last attempt, so after a lost one the outcome
    /// stays unknown. A refusal of the feed describes the cursor as it is now, so its consumer needs it in any case.
    pub(crate) fn refusal_error(&self, refusal: ChannelError) -> ClientError {
        let is_of_feed =
            matches!(&refusal, ChannelError::Refused { code, .. } if code.starts_with("CW-FEED-"));
        match self.may_have_applied() && !is_of_feed {
            true => ClientError::Unknown {
                what: self.what,
                why: format!("a repeat was refused: {refusal}"),
            },
            false => ClientError::from_channel(self.what, refusal),
        }
    }

    /// Builds the error for a call that has timed out.
    pub(crate) fn timeout_error(&self, why: String) -> ClientError {
        if self.may_have_applied() {
            return ClientError::Unknown { what: self.what, why };
        }
        ClientError::Timeout { what: self.what, why }
    }
}
