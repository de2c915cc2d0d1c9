//! A user's request rate and connections on one node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// The two kinds of work. Each has a token bucket of its own, with the user's rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Reads and writes.
    Ordinary,
    /// Ending transactions or keeping them alive. A large write must not delay its own commit, because its locks block
    /// other users meanwhile.
    Ending,
}

impl Work {
    /// How much of it a user may do at once, as a time at its full rate.
    fn burst(self) -> Duration {
        Duration::from_secs(if self == Work::Ending { 60 } else { 1 })
    }
}

/// A user has reached a quota.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: user {user:?} has reached its limit of {limit} {unit} on this node", Self::CODE)]
pub struct OverQuota {
    pub(crate) user: String,
    pub(crate) limit: u64,
    pub(crate) unit: &'static str,
    /// How long a request has to wait. Zero for a connection.
    pub retry_after: Duration,
}

impl OverQuota {
    /// The stable code of this error.
    pub const CODE: &str = "CW-AUTH-QUOTA";
    /// What to do about it.
    pub const HINT: &str =
        "slow down or close connections, or raise the limit with `cribwork user quota`";
}

/// Token buckets, each kept as the time at which it is full again. Work is charged even if it overdraws a bucket,
/// because the size of a response is known only afterwards.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    /// By [`Work`].
    full_at_ns: [AtomicU64; 2],
}

impl RateLimiter {
    /// How long a request has to wait; zero if it may run.
    pub(crate) fn delay(&self, work: Work, now: Duration) -> Duration {
        Duration::from_nanos(self.full_at_ns[work as usize].load(Ordering::Relaxed))
            .saturating_sub(now + work.burst())
    }

    /// Takes the tokens that the bucket gains in `cost`.
    pub(crate) fn charge(&self, work: Work, now: Duration, cost: Duration) {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let later = |full_at: u64| full_at.max(nanos(now)).saturating_add(nanos(cost));
        self.full_at_ns[work as usize].update(Ordering::Relaxed, Ordering::Relaxed, later);
    }
}

/// Counts one connection or feed of a user until it is dropped.
#[derive(Debug)]
pub struct Slot(Arc<AtomicU32>);

impl Slot {
    /// Takes a slot, unless `count` has reached `max`. A `max` of zero means no limit.
    pub(crate) fn take(count: &Arc<AtomicU32>, max: u32) -> Option<Self> {
        let one_more = |count: u32| (max == 0 || count < max).then_some(count + 1);
        count.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).ok()?;
        Some(Self(count.clone()))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
