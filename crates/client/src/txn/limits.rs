//! Time limits for a transaction's lock requests and its commit.

use std::time::Duration;

use super::options::TransactionOptions;
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::request::Effect;

/// Time reserved for the response to a request that waits for a lock on the server. If the request timed out instead,
/// the client would treat the store as failed.
pub(crate) const RESPONSE_MARGIN: Duration = Duration::from_millis(200);

/// The limits of one API call. Instants are on the runtime's clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The deadline of the whole call; `None` to use the client's timeout.
    until: Option<Duration>,
    /// The end of a commit's share of the client's deadline.
    latest: Option<Duration>,
    /// How long to wait for another transaction's lock; `None` until the call times out.
    lock_wait: Option<Duration>,
}

impl Limits {
    /// Returns the limits of a lock request.
    pub(crate) fn of_lock(options: &TransactionOptions) -> Self {
        Self { until: None, latest: None, lock_wait: options.lock_wait }
    }

    /// Returns the limits of a commit that starts now. A fifth of the time before the client's deadline is reserved for
    /// what follows: the status check, the rollback, or the commit of the secondaries.
    pub(crate) fn of_commit(options: &TransactionOptions, core: &Core) -> Self {
        let now = core.runtime.now();
        let until = options.commit_timeout.map(|limit| now.saturating_add(limit));
        let latest = core.deadline().map(|deadline| deadline - deadline.saturating_sub(now) / 5);
        Self { until, latest, lock_wait: options.lock_wait }
    }

    /// Starts one step of the call.
    pub(crate) fn call(&self, core: &Core, what: &'static str) -> Call {
        self.call_with(core, what, Effect::Idempotent)
    }

    /// As [`Self::call`], for a step with another effect.
    pub(crate) fn call_with(&self, core: &Core, what: &'static str, effect: Effect) -> Call {
        let limit = match self.until {
            Some(until) => until.saturating_sub(core.runtime.now()),
            // An explicit lock wait is granted in full, on top of the client's timeout.
            None => core.options.timeout.saturating_add(self.lock_wait.unwrap_or_default()),
        };
        let limit =
            self.latest.map_or(limit, |at| limit.min(at.saturating_sub(core.runtime.now())));
        let latest = [self.until, self.latest, core.deadline()].into_iter().flatten().min();
        Call::new(&*core.runtime, what, effect, core.before_deadline(limit)).extensible(latest)
    }

    /// Returns when to stop waiting for a lock first encountered at `since`; `None` when the call times out.
    pub(crate) fn waits_until(&self, since: Duration) -> Option<Duration> {
        self.lock_wait.map(|wait| since.saturating_add(wait))
    }

    /// Returns the `wait_timeout` field for a request that times out after `attempt`: milliseconds from `now`, or
    /// negative for no wait. A server may wait less.
    pub(crate) fn wait_timeout(&self, since: Duration, now: Duration, attempt: Duration) -> i64 {
        let most = attempt.saturating_sub(RESPONSE_MARGIN);
        let wait =
            self.waits_until(since).map_or(most, |until| until.saturating_sub(now).min(most));
        match wait.as_millis() {
            // Zero would select the server's default.
            0 => -1,
            left => i64::try_from(left).unwrap_or(i64::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_wait_leaves_time_for_the_response() {
        let ms = Duration::from_millis;
        let wait = |lock_wait, attempt| {
            let limits = Limits::of_lock(&TransactionOptions { lock_wait, ..Default::default() });
            [ms(5), ms(8), ms(90)].map(|now| limits.wait_timeout(ms(5), now, attempt))
        };
        assert_eq!(wait(None, ms(1000)), [800; 3]);
        assert_eq!(wait(None, ms(100)), [-1; 3]);
        assert_eq!(wait(Some(Duration::ZERO), ms(1000)), [-1; 3]);
        assert_eq!(wait(Some(ms(10)), ms(1000)), [10, 7, -1]);
        assert_eq!(wait(Some(Duration::MAX), ms(1000)), [800; 3]);
    }
}
