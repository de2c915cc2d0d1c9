//! The deadlines of a namespace's leases, in the leader's memory and on its monotonic clock.
//!
//! A new leader starts each lease with the time of its last *checkpoint*, or else its whole time. So a lease may end
//! late, but never early, as long as a keep-alive clears the checkpoint before it is answered.
//!
//! A lease that is renewed in the first half of its time gets no checkpoint, so its keep-alives write nothing. A leader
//! cannot know that of a lease that it has *inherited*. It gives that one a checkpoint whenever its own time in office
//! has doubled. So at least half of each leader's time counts, however often the leader changes.
//!
//! No holder can renew a lease while the leader lacks a quorum or is paused. So nothing is due until the leader has
//! confirmed that it serves at that time, and after an outage it starts the leases again as a new leader would.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cribwork_namespace::LeaseEvent;
use cribwork_proto::etcd::cribwork::rows::Lease;
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, at_work};
use parking_lot::Mutex;

/// Maximum number of expiries and checkpoints in one batch, so that clients are served between them.
const DUE_MAX: usize = 256;

/// A renewed lease gets its first checkpoint after this part of its time to live. etcd's clients renew after a third.
const FIRST_CHECKPOINT_PART: u32 = 2;
/// It gets the further ones at intervals of this part.
const NEXT_CHECKPOINT_PART: u32 = 4;
/// An inherited lease gets its first checkpoint after this time, unless there are many.
const INHERITED_PERIOD_MIN: Duration = Duration::from_millis(250);
/// That time is at least this long for each lease, which limits these checkpoints to 4,000 a second.
const INHERITED_PERIOD_PER_LEASE: Duration = Duration::from_micros(250);

/// A lease that is not kept alive gets a checkpoint at least this often.
fn checkpoint_period_max() -> Duration {
    Duration::from_secs(if at_work(Quirk::BriefLocks) { 1 } else { 60 })
}

/// What the sequencer must write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    Expiry(i64),
    Checkpoint { id: i64, left_ms: u64 },
}

/// How a timer starts.
#[derive(Clone, Copy)]
struct Start {
    ttl: i64,
    left: Duration,
    has_checkpoint: bool,
    is_inherited: bool,
}

impl Start {
    fn renewed(ttl: i64) -> Self {
        let left = Duration::from_secs(ttl as u64);
        Self { ttl, left, has_checkpoint: false, is_inherited: false }
    }
}

struct Timer {
    ttl: i64,
    /// When it was last renewed, loaded or given a checkpoint, and the time that it had left then.
    started: Duration,
    left: Duration,
    /// Its entry in the schedule: the deadline, or the next checkpoint.
    due: Duration,
    /// It may have a checkpoint.
    has_checkpoint: bool,
    /// It has not been renewed since the leader began to serve.
    is_inherited: bool,
    /// Its revocation may have been proposed.
    is_ending: bool,
    /// Its time ran out while the leader served, so no outage starts it again.
    has_expired: bool,
}

impl Timer {
    fn deadline(&self, served_since: Duration) -> Duration {
        self.started.max(served_since) + self.left
    }
}

#[derive(Default)]
struct Table {
    /// The term of the leader that has loaded the table; 0 if it is not loaded.
    term: u64,
    timers: BTreeMap<i64, Timer>,
    schedule: BTreeSet<(Duration, i64)>,
    /// The first and the last confirmation since the last outage. An outage moves only these, because there may be a
    /// million timers. A timer from before it is rescheduled when it comes due.
    served_since: Duration,
    served_until: Duration,
    /// The number of leases at `served_since`.
    inherited: usize,
}

impl Table {
    fn remove(&mut self, id: i64) {
        if let Some(timer) = self.timers.remove(&id) {
            self.schedule.remove(&(timer.due, id));
        }
    }

    /// The time until the next checkpoint of a timer that starts at `now`.
    fn checkpoint_period(&self, start: Start, now: Duration) -> Duration {
        let ttl = Duration::from_secs(start.ttl as u64);
        let is_fresh = start.left >= ttl;
        let part = if is_fresh { FIRST_CHECKPOINT_PART } else { NEXT_CHECKPOINT_PART };
        let usual = (ttl / part).min(checkpoint_period_max());
        if !start.is_inherited || mutant!("etcd-new-leader-renews") {
            return usual;
        }
        let first = INHERITED_PERIOD_MIN.max(INHERITED_PERIOD_PER_LEASE * self.inherited as u32);
        usual.min(first.max(now.saturating_sub(self.served_since)))
    }

    fn start(&mut self, id: i64, start: Start, now: Duration) {
        self.remove(id);
        let Start { ttl, left, has_checkpoint, is_inherited } = start;
        let is_ending = ttl == 0;
        let wait = left.min(self.checkpoint_period(start, now));
        let due = if is_ending { Duration::ZERO } else { now + wait };
        self.schedule.insert((due, id));
        self.timers.insert(
            id,
            Timer {
                ttl,
                started: now,
                left,
                due,
                has_checkpoint,
                is_inherited,
                is_ending,
                has_expired: is_ending,
            },
        );
    }

    fn restart(&mut self, id: i64, ttl: i64, now: Duration) {
        self.start(id, Start::renewed(ttl), now);
    }
}

#[derive(Default)]
pub(super) struct Leases(Mutex<Table>);

impl Leases {
    /// Starts the deadlines of all stored leases.
    pub(super) fn load(&self, term: u64, leases: Vec<(i64, Lease)>, now: Duration) {
        let mut table = Table { term, served_since: now, served_until: now, ..Table::default() };
        table.inherited = leases.len();
        for (id, Lease { ttl, left_ms }) in leases {
            let has_checkpoint = left_ms != 0;
            let left = if has_checkpoint {
                Duration::from_millis(left_ms)
            } else {
                Start::renewed(ttl).left
            };
            table.start(id, Start { ttl, left, has_checkpoint, is_inherited: true }, now);
        }
        *self.0.lock() = table;
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = Table::default();
    }

    /// Keeps a lease alive and returns its time to live, unless the sequencer must answer. The timer starts again even
    /// if the sequencer has yet to clear a checkpoint, so that the lease does not expire while its keep-alive queues.
    pub(super) fn renew(&self, id: i64, term: u64, now: Duration) -> Option<i64> {
        let mut table = self.0.lock();
        let timer = table.timers.get(&id).filter(|it| table.term == term && !it.is_ending)?;
        let Timer { ttl, has_checkpoint, .. } = *timer;
        if has_checkpoint && mutant!("etcd-queued-keep-alive-ignored") {
            return None;
        }
        table.start(id, Start { has_checkpoint, ..Start::renewed(ttl) }, now);
        (!has_checkpoint || mutant!("etcd-checkpoint-kept")).then_some(ttl)
    }

    pub(super) fn seconds_left(&self, id: i64, now: Duration) -> Option<i64> {
        let table = self.0.lock();
        let timer = table.timers.get(&id)?;
        let deadline = if timer.has_expired { now } else { timer.deadline(table.served_since) };
        Some(deadline.saturating_sub(now).as_secs() as i64)
    }

    /// Records that the leader can answer keep-alives. More than `gap_max` since the last call is an outage.
    pub(super) fn confirm(&self, now: Duration, gap_max: Duration) {
        let mut table = self.0.lock();
        if now > table.served_until + gap_max {
            table.served_since = now;
            table.inherited = table.timers.len();
        }
        table.served_until = now;
    }

    /// True if [`Self::take_due`] has work.
    pub(super) fn has_due(&self) -> bool {
        let table = self.0.lock();
        table.schedule.first().is_some_and(|(due, _)| *due <= table.served_until)
    }

    /// When something is due next.
    pub(super) fn next_due(&self) -> Option<Duration> {
        self.0.lock().schedule.first().map(|(due, _)| *due)
    }

    /// What was due at the last confirmation. An expiry stays due until it is applied, and a checkpoint does not.
    pub(super) fn take_due(&self) -> Vec<Due> {
        let mut table = self.0.lock();
        let (since, now) = (table.served_since, table.served_until);
        let ids: Vec<i64> =
            table.schedule.range(..=(now, i64::MAX)).take(DUE_MAX).map(|it| it.1).collect();
        let mut due = Vec::with_capacity(ids.len());
        for id in ids {
            let Some(timer) = table.timers.get_mut(&id) else { continue };
            let (ttl, left) = (timer.ttl, timer.deadline(since).saturating_sub(now));
            if timer.has_expired || left.is_zero() {
                timer.has_expired = true;
                timer.is_ending = true;
                due.push(Due::Expiry(id));
            } else if timer.started < since {
                let Timer { left, has_checkpoint, .. } = *timer;
                table.start(id, Start { ttl, left, has_checkpoint, is_inherited: true }, since);
            } else {
                let is_inherited = timer.is_inherited;
                table.start(id, Start { ttl, left, has_checkpoint: true, is_inherited }, now);
                due.push(Due::Checkpoint { id, left_ms: left.as_millis() as u64 + 1 });
            }
        }
        due
    }

    /// Sends the keep-alives of leases that are about to be revoked to the sequencer.
    pub(super) fn proposing(&self, events: &[LeaseEvent]) {
        for event in events {
            if let LeaseEvent::Draining(id) | LeaseEvent::Ended(id) = event {
                self.0.lock().timers.entry(*id).and_modify(|timer| timer.is_ending = true);
            }
        }
    }

    pub(super) fn applied(&self, events: &[LeaseEvent], now: Duration) {
        for event in events {
            match *event {
                LeaseEvent::Renewed { id, ttl } => self.0.lock().restart(id, ttl, now),
                LeaseEvent::Draining(id) => self.0.lock().restart(id, 0, now),
                LeaseEvent::Ended(id) => self.0.lock().remove(id),
            }
        }
    }
}

#[cfg(test)]
mod tests;
