//! The deadlines of a namespace's leases, in the leader's memory and on its monotonic clock.
//!
//! A new leader starts each lease with the time of its last *checkpoint*, or else its whole time. So a lease may end
//! late, but never early, as long as a keep-alive clears the checkpoint before it is answered.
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

/// A lease that is not kept alive gets a checkpoint this often.
fn checkpoint_period() -> Duration {
    Duration::from_secs(if at_work(Quirk::BriefLocks) { 1 } else { 60 })
}

/// What the sequencer must write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    Expiry(i64),
    Checkpoint { id: i64, left_ms: u64 },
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
}

impl Table {
    fn remove(&mut self, id: i64) {
        if let Some(timer) = self.timers.remove(&id) {
            self.schedule.remove(&(timer.due, id));
        }
    }

    fn start(&mut self, id: i64, ttl: i64, now: Duration, left: Duration, has_checkpoint: bool) {
        self.remove(id);
        let is_ending = ttl == 0;
        let due = if is_ending { Duration::ZERO } else { now + left.min(checkpoint_period()) };
        self.schedule.insert((due, id));
        self.timers.insert(
            id,
            Timer {
                ttl,
                started: now,
                left,
                due,
                has_checkpoint,
                is_ending,
                has_expired: is_ending,
            },
        );
    }

    fn restart(&mut self, id: i64, ttl: i64, now: Duration) {
        self.start(id, ttl, now, Duration::from_secs(ttl as u64), false);
    }
}

#[derive(Default)]
pub(super) struct Leases(Mutex<Table>);

impl Leases {
    /// Starts the deadlines of all stored leases.
    pub(super) fn load(&self, term: u64, leases: Vec<(i64, Lease)>, now: Duration) {
        let mut table = Table { term, served_since: now, served_until: now, ..Table::default() };
        for (id, Lease { ttl, left_ms }) in leases {
            match left_ms {
                0 => table.restart(id, ttl, now),
                _ => table.start(id, ttl, now, Duration::from_millis(left_ms), true),
            }
        }
        *self.0.lock() = table;
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = Table::default();
    }

    /// Keeps a lease alive and returns its time to live, unless that needs the sequencer.
    pub(super) fn renew(&self, id: i64, term: u64, now: Duration) -> Option<i64> {
        let mut table = self.0.lock();
        let timer = table.timers.get(&id).filter(|it| table.term == term && !it.is_ending)?;
        let ttl =
            (!timer.has_checkpoint || mutant!("etcd-checkpoint-kept")).then_some(timer.ttl)?;
        table.restart(id, ttl, now);
        Some(ttl)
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
                table.start(id, ttl, since, left, has_checkpoint);
            } else {
                table.start(id, ttl, now, left, true);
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
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// What is due at `seconds`, if there was no outage since the last confirmation.
    fn due_at(leases: &Leases, seconds: u64) -> Vec<Due> {
        leases.confirm(at(seconds), at(1000));
        leases.take_due()
    }

    #[test]
    fn an_outage_starts_a_lease_again_with_the_time_of_its_checkpoint() {
        let leases = Leases::default();
        let stored =
            vec![(1, Lease { ttl: 5, left_ms: 0 }), (2, Lease { ttl: 900, left_ms: 9000 })];
        leases.load(1, stored, at(0));
        leases.confirm(at(100), at(1));
        assert_eq!([1, 2].map(|id| leases.seconds_left(id, at(100))), [Some(5), Some(9)]);
        assert_eq!(due_at(&leases, 104), []);
        assert_eq!(due_at(&leases, 105), [Due::Expiry(1)]);
        assert_eq!(due_at(&leases, 109), [Due::Expiry(1), Due::Expiry(2)]);
    }

    #[test]
    fn a_lease_expires_a_whole_ttl_after_its_last_keep_alive() {
        let leases = Leases::default();
        leases.load(3, vec![(1, Lease { ttl: 5, left_ms: 0 })], at(0));
        assert_eq!((leases.renew(1, 4, at(1)), leases.renew(1, 3, at(4))), (None, Some(5)));
        assert_eq!(due_at(&leases, 8), []);
        assert_eq!(due_at(&leases, 9), [Due::Expiry(1)]);
        assert_eq!(leases.renew(1, 3, at(9)), None);
        leases.applied(&[LeaseEvent::Ended(1)], at(9));
        assert_eq!(leases.next_due(), None);
    }

    #[test]
    fn a_draining_lease_is_due_at_once_under_any_leader() {
        let leases = Leases::default();
        let stored = vec![(1, Lease::default()), (2, Lease { ttl: 5, left_ms: 0 })];
        leases.load(3, stored, at(0));
        leases.applied(&[LeaseEvent::Draining(2)], at(0));
        assert_eq!((leases.renew(1, 3, at(0)), leases.renew(2, 3, at(0))), (None, None));
        assert_eq!(due_at(&leases, 0), [Due::Expiry(1), Due::Expiry(2)]);
    }

    #[test]
    fn a_checkpoint_must_be_cleared_by_the_sequencer() {
        let leases = Leases::default();
        leases.load(
            1,
            vec![(1, Lease { ttl: 100, left_ms: 0 }), (2, Lease { ttl: 900, left_ms: 70_000 })],
            at(0),
        );
        assert_eq!(leases.renew(2, 1, at(1)), None, "a keep-alive left the lease's checkpoint");
        let due = [(1, 40_001), (2, 10_001)].map(|(id, left_ms)| Due::Checkpoint { id, left_ms });
        assert_eq!(due_at(&leases, 60), due);
        assert_eq!(leases.renew(1, 1, at(61)), None);
        leases.applied(&[LeaseEvent::Renewed { id: 1, ttl: 100 }], at(61));
        assert_eq!(leases.renew(1, 1, at(62)), Some(100));
        assert_eq!(due_at(&leases, 70), [Due::Expiry(2)]);
    }
}
