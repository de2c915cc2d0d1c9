//! The timed delays on the path of a write, and how they relate (docs/decisions/0111).
//!
//! Safety depends on none of them. Most let writes share a Raft round, a message or an engine write. The last three slow
//! writers down while compaction is behind.

use std::time::Duration;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The default vote lease.
pub const LEASE: Duration = ms(300);

/// How long the next group commit waits for the previous one. Within a data centre a group takes less, even on a busy
/// machine.
pub const GROUP_WAIT_MAX: Duration = ms(16);
/// The longest [`linger`].
const LINGER_MAX: Duration = ms(2);
/// A group of this many ranges may be one caller's transaction, whose next would only be delayed by a linger.
const TRANSACTION_RANGES: usize = 2;

/// How long a write that no client waits for is deferred by default, to share an entry with another.
pub const LAZY_WRITE: Duration = ms(20);
/// How long the rows of a commit or of a contended lock wait for the next write of their key. The lock's holder may
/// first have to wait for its other keys.
pub const PARK_LONG: Duration = LAZY_WRITE;
/// How long an uncontended lock waits for its prewrite: a few round trips within a data centre. A new leader or a split
/// loses the lock meanwhile.
pub const PARK_SHORT: Duration = ms(2);

/// The default [`FollowerDelays`].
pub const FOLLOWER_DELAYS: FollowerDelays = FollowerDelays { append: ms(40), apply: ms(250) };
/// The age of a backlog at which it is flushed, in periods of [`FollowerDelays::append`].
const BACKLOG_PERIODS: u32 = 12;
/// With more Raft instances than this, most ranges are written too rarely for a commit index to meet the next entry.
pub const MANY_INSTANCES: usize = 256;
/// Commit indexes then wait this many times as long.
const MANY_INSTANCES_FACTOR: u32 = 4;

/// How long a change waits in a write buffer that does not fill up: one apply step of a follower.
pub const DRAIN_DELAY: Duration = FOLLOWER_DELAYS.apply;

/// How long a reading of the engine's write pressure is reused.
pub const PRESSURE_PERIOD: Duration = ms(50);
/// The log writer's longest pause under pressure.
pub const LOG_PAUSE_MAX: Duration = PRESSURE_PERIOD;
/// A request's longest wait under pressure, which is well below the request timeouts of clients.
pub const PACING_WAIT_MAX: Duration = ms(1000);

/// How long the next group commit waits after one of `ranges` ranges that `took` this long, so that its callers can
/// submit again. Otherwise they would just miss it, and groups would be half as large. A timer rounds it up to a tick.
/// Ranges that are `waiting` already show that there are several callers.
pub fn linger(ranges: usize, waiting: usize, took: Duration) -> Option<Duration> {
    let has_several_callers = ranges > 1 && ranges + waiting > TRANSACTION_RANGES;
    has_several_callers.then(|| (took / 3).clamp(Duration::from_micros(1), LINGER_MAX))
}

/// The timeout of one heartbeat among near nodes, with this `lease`.
pub const fn heartbeat_timeout(lease: Duration) -> Duration {
    lease.checked_div(5).expect("five is not zero").saturating_mul(2)
}

/// How long a leader defers what its followers do not need yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerDelays {
    /// How long an entry may be uncommitted before the deferred followers get it too.
    pub append: Duration,
    /// The period in which commit indexes are announced, on a store with few instances.
    pub apply: Duration,
}

impl FollowerDelays {
    /// How long a deferred follower waits at most for a committed entry, apart from the alignment of flushes.
    pub const fn backlog_age_max(self) -> Duration {
        self.append.saturating_mul(BACKLOG_PERIODS)
    }

    /// The period in which commit indexes are announced while entries flow.
    pub const fn commit_period(self, has_many_instances: bool) -> Duration {
        self.apply.saturating_mul(if has_many_instances { MANY_INSTANCES_FACTOR } else { 1 })
    }

    /// How long a commit index waits for an entry to carry it, if it is announced in this `period`.
    pub const fn commit_hold(period: Duration) -> Duration {
        period.saturating_mul(2)
    }

    /// The time that is allowed for a deferred message to be sent and acknowledged, once it is due.
    pub const fn delivery_margin(self) -> Duration {
        self.apply.saturating_mul(2)
    }

    /// How long a follower with unapplied entries waits for a message before it asks its leader. It cannot know how many
    /// instances that leader's store has. Just before a commit index is due, deferred entries may take its place.
    pub const fn behind_timeout(self) -> Duration {
        let backlog = self.backlog_age_max().saturating_add(self.append);
        let silence = Self::commit_hold(self.commit_period(true)).saturating_add(backlog);
        silence.saturating_add(self.delivery_margin())
    }
}

const fn is_shorter(one: Duration, other: Duration) -> bool {
    one.as_nanos() < other.as_nanos()
}

const _: () = {
    let (delays, between_groups) = (FOLLOWER_DELAYS, GROUP_WAIT_MAX.saturating_add(LINGER_MAX));
    assert!(is_shorter(between_groups, LAZY_WRITE), "a deferred write must meet the next group");
    assert!(
        is_shorter(GROUP_WAIT_MAX, delays.append),
        "a commit that a group still waits for must not count as failed"
    );
    assert!(is_shorter(PARK_SHORT, PARK_LONG), "only a contended lock is worth a long risk");
    assert!(
        is_shorter(PARK_LONG.saturating_add(between_groups).saturating_mul(4), DRAIN_DELAY),
        "most locks must be removed before the buffer is drained"
    );
    assert!(
        is_shorter(delays.backlog_age_max(), FollowerDelays::commit_hold(delays.apply)),
        "a backlog must leave before a commit index would leave alone"
    );
    assert!(
        is_shorter(LOG_PAUSE_MAX, heartbeat_timeout(LEASE)),
        "a heartbeat or a vote may wait for the log writer"
    );
    assert!(is_shorter(PRESSURE_PERIOD, PACING_WAIT_MAX), "a waiting write must see a new rate");
};
