//! [`LogRetention`]: what holds back the compaction of a log, and the limits that override it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use cribwork_types::{ReplicaDescriptor, ReplicaId};
use parking_lot::Mutex;

use crate::context::budget::{Budget, Charge};

/// A member that has returned is expected to catch up within this many times its absence.
const CATCH_UP_FACTOR: u32 = 2;
const CATCH_UP_MAX: Duration = Duration::from_secs(3600);

/// What a follower knows of the member for which it keeps its log. The times are those of the runtime clock.
#[derive(Clone, Copy, Default)]
enum Absence {
    #[default]
    None,
    Since(Duration),
    /// The member is back, and may be catching up until then.
    EndedUntil(Duration),
}

/// The log retention state of one replica.
pub(crate) struct LogRetention {
    /// The log's part of the store's budget. It stays while the replica is quiesced.
    charge: Charge,
    /// The estimated size of the range's data, in bytes; 0 until it is known.
    data_bytes: AtomicU64,
    /// True if the log was compacted past the members that are absent now, so that they need a snapshot anyway.
    has_passed_absent: AtomicBool,
    absence: Mutex<Absence>,
    /// A member that needs an entry below this index gets a snapshot instead. 0 unless the log is far too long.
    floor: AtomicU64,
    /// The number of snapshots being sent.
    sending: AtomicU32,
    /// The size of those snapshots in bytes. The log may grow to this size until their receivers have caught up.
    allowance: AtomicU64,
    /// The progress of each snapshot, by receiver.
    progress: Mutex<BTreeMap<ReplicaId, SnapshotProgress>>,
    /// The applied index at the ticker's last check.
    checked_index: AtomicU64,
}

impl LogRetention {
    pub(crate) fn new(budget: &Budget) -> Self {
        Self {
            charge: budget.charge(0),
            data_bytes: AtomicU64::new(0),
            has_passed_absent: AtomicBool::new(false),
            absence: Mutex::default(),
            floor: AtomicU64::new(0),
            sending: AtomicU32::new(0),
            allowance: AtomicU64::new(0),
            progress: Mutex::default(),
            checked_index: AtomicU64::new(0),
        }
    }

    /// The size of the log as the store's budget counts it.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.charge.bytes() as u64
    }

    pub(crate) fn set_log_bytes(&self, bytes: u64) {
        self.charge.set(bytes as usize);
    }

    pub(crate) fn data_bytes(&self) -> u64 {
        self.data_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_data_bytes(&self, bytes: u64) {
        self.data_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn has_passed_absent(&self) -> bool {
        self.has_passed_absent.load(Ordering::Relaxed)
    }

    pub(crate) fn set_passed_absent(&self, has_passed: bool) {
        self.has_passed_absent.store(has_passed, Ordering::Relaxed);
    }

    /// A member that is behind in `parent` reaches the split only later, and then needs this log from its start.
    pub(crate) fn inherit(&self, parent: &Self) {
        *self.absence.lock() = *parent.absence.lock();
    }

    /// Notes whether the log is kept for an absent member. Returns true while one is absent, or may be catching up.
    pub(crate) fn observe_absence(&self, is_absent: bool, now: Duration) -> bool {
        let mut absence = self.absence.lock();
        *absence = match (*absence, is_absent) {
            // That member will need a snapshot.
            (_, false) if self.has_passed_absent() => Absence::None,
            (Absence::Since(since), false) => {
                Absence::EndedUntil(now + ((now - since) * CATCH_UP_FACTOR).min(CATCH_UP_MAX))
            }
            (Absence::None | Absence::EndedUntil(_), true) => Absence::Since(now),
            (unchanged, _) => unchanged,
        };
        !matches!(*absence, Absence::None)
    }

    /// Returns true once, when the time for a returned member to catch up is over.
    pub(crate) fn end_catch_up(&self, now: Duration) -> bool {
        let mut absence = self.absence.lock();
        let is_over = matches!(*absence, Absence::EndedUntil(until) if until <= now);
        if is_over {
            *absence = Absence::None;
        }
        is_over
    }

    /// True if a snapshot has left its queue, and is on its way.
    pub(crate) fn is_transferring(&self) -> bool {
        self.progress.lock().values().any(|progress| progress.sent_bytes > 0)
    }

    /// Retains the log for a snapshot to `target`, until [`Self::end_snapshot`].
    pub(crate) fn begin_snapshot(&self, target: ReplicaId) {
        self.sending.fetch_add(1, Ordering::Relaxed);
        self.progress.lock().insert(target, SnapshotProgress::default());
    }

    pub(crate) fn end_snapshot(&self, target: ReplicaId) {
        self.sending.fetch_sub(1, Ordering::Relaxed);
        self.progress.lock().remove(&target);
    }

    pub(crate) fn note_snapshot_size(&self, target: ReplicaId, bytes: u64) {
        self.progress.lock().entry(target).or_default().total_bytes = bytes;
    }

    pub(crate) fn note_snapshot_sent(&self, target: ReplicaId, bytes: u64) {
        self.progress.lock().entry(target).or_default().sent_bytes += bytes;
    }

    /// The progress of the snapshot to the first of `members` that has one and `matches`.
    pub(crate) fn find_progress(
        &self,
        members: &[ReplicaDescriptor],
        matches: impl Fn(&ReplicaDescriptor) -> bool,
    ) -> Option<SnapshotProgress> {
        let progress = self.progress.lock();
        members
            .iter()
            .find_map(|member| progress.get(&member.id).copied().filter(|_| matches(member)))
    }

    /// True if no snapshot is being sent.
    pub(crate) fn is_idle(&self) -> bool {
        self.sending.load(Ordering::Acquire) == 0
    }

    /// True if a snapshot is being sent, or one was sent and a member `is_behind` still.
    pub(crate) fn is_held(&self, is_behind: impl FnOnce() -> bool) -> bool {
        self.sending.load(Ordering::Relaxed) > 0 || self.allowance() > 0 && is_behind()
    }

    pub(crate) fn allowance(&self) -> u64 {
        self.allowance.load(Ordering::Relaxed)
    }

    pub(crate) fn raise_allowance(&self, bytes: u64) {
        self.allowance.fetch_max(bytes, Ordering::Relaxed);
    }

    pub(crate) fn clear_allowance(&self) {
        self.allowance.store(0, Ordering::Relaxed);
    }

    pub(crate) fn set_floor(&self, index: u64) {
        self.floor.store(index, Ordering::Relaxed);
    }

    pub(crate) fn floor(&self) -> u64 {
        self.floor.load(Ordering::Relaxed)
    }

    /// True if replicating from `index` would block the compaction of a log that is far too long.
    pub(crate) fn is_below_floor(&self, index: u64) -> bool {
        index < self.floor()
    }

    /// True if `applied_index` differs from that of the last call.
    pub(crate) fn has_advanced(&self, applied_index: u64) -> bool {
        self.checked_index.swap(applied_index, Ordering::Relaxed) != applied_index
    }
}

/// The progress of a snapshot that a leader is sending.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotProgress {
    /// Bytes sent so far.
    pub sent_bytes: u64,
    /// The estimated size of the data in the store, in bytes. It is the compressed size, so more may be sent. 0 while
    /// the snapshot waits for its turn.
    pub total_bytes: u64,
}
