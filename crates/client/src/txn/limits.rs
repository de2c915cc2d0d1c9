//! How long a transaction may take over its locks and its commit.

use std::time::Duration;

use super::options::TransactionOptions;
use crate::call::Call;
use crate::core::Core;
use crate::request::Effect;

/// What a server that waits for a lock has left for its answer: whoever gives a request up takes the store for dead.
const ANSWER_TIME: Duration = Duration::from_millis(200);

/// For one call of a user. Points in time are on the clock of the runtime.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The end of it all; none if the client's own limit counts.
    until: Option<Duration>,
    /// The end of a commit's share of the client's deadline.
    latest: Option<Duration>,
    /// For the lock of another transaction; none for as long as the call lasts.
    lock_wait: Option<Duration>,
}

impl Limits {
    /// Of a request for a lock.
    pub(super) fn of_lock(options: &TransactionOptions) -> Self {
        Self { until: None, latest: None, lock_wait: options.lock_wait }
    }

    /// Of a commit that begins now. It leaves a fifth of the time before the client's deadline to what follows it: the
    /// inquiry about its outcome, the rollback, or the commit of its secondaries.
    pub(super) fn of_commit(options: &TransactionOptions, core: &Core) -> Self {
        let now = core.runtime.now();
        let until = options.commit_timeout.map(|limit| now.saturating_add(limit));
        let latest = core.deadline().map(|deadline| deadline - deadline.saturating_sub(now) / 5);
        Self { until, latest, lock_wait: options.lock_wait }
    }

    /// Begins a part of it.
    pub(super) fn call(&self, core: &Core, what: &'static str) -> Call {
        let limit = match self.until {
            Some(until) => until.saturating_sub(core.runtime.now()),
            // Whoever names a time for locks gets all of it, however long calls last.
            None => core.options.timeout.saturating_add(self.lock_wait.unwrap_or_default()),
        };
        let limit =
            self.latest.map_or(limit, |at| limit.min(at.saturating_sub(core.runtime.now())));
        Call::new(&*core.runtime, what, Effect::Idempotent, core.before_deadline(limit))
    }

    /// Until when a lock is waited for that was met at `since`; none for as long as the call lasts.
    pub(super) fn waits_until(&self, since: Duration) -> Option<Duration> {
        self.lock_wait.map(|wait| since.saturating_add(wait))
    }

    /// The same in the words of the protocol, for a request that is given up after `attempt`: milliseconds from `now`
    /// on, below zero not at all. Servers wait less if they like.
    pub(super) fn wait_timeout(&self, since: Duration, now: Duration, attempt: Duration) -> i64 {
        let most = attempt.saturating_sub(ANSWER_TIME);
        let wait =
            self.waits_until(since).map_or(most, |until| until.saturating_sub(now).min(most));
        match wait.as_millis() {
            // Zero would leave it to the server.
            0 => -1,
            left => i64::try_from(left).unwrap_or(i64::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_leaves_time_for_the_answer() {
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
