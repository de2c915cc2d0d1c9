//! [`Activity`]: when and how much a replica was used. These are statistics, so all accesses are relaxed.

use std::sync::atomic::{AtomicU64, Ordering};

use cribwork_types::{Mutation, WriteBatch};

use crate::replica::load::LoadMeter;

/// Estimated rows per range deletion, whose real number is unknown.
const RANGE_DELETION_ROWS: u64 = 1 << 20;

/// A use of a replica whose last time is recorded.
#[derive(Clone, Copy)]
pub(crate) enum Event {
    Read,
    /// A command was proposed.
    Write,
    /// A request or a candidate waited for a leader.
    LeaderWait,
    /// A caller waited for this leader's followers to append or apply.
    FollowerWait,
    /// A message arrived from another member.
    Message,
}

/// The usage statistics of one replica.
#[derive(Default)]
pub(crate) struct Activity {
    /// The last time of each [`Event`], in milliseconds of the runtime clock; 0 for never.
    last_ms: [AtomicU64; Event::Message as usize + 1],
    /// Bytes of commands applied since the process started.
    written: AtomicU64,
    /// The value of `written` when the Raft instance was built.
    written_at_build: AtomicU64,
    /// Rows that those commands deleted.
    deleted: AtomicU64,
    load: LoadMeter,
}

impl Activity {
    pub(crate) fn note(&self, event: Event, now_ms: u64) {
        self.last_ms[event as usize].store(now_ms, Ordering::Relaxed);
    }

    pub(crate) fn last_ms(&self, event: Event) -> u64 {
        self.last_ms[event as usize].load(Ordering::Relaxed)
    }

    /// The last time of any event.
    pub(crate) fn last_use_ms(&self) -> u64 {
        self.last_ms.iter().map(|at| at.load(Ordering::Relaxed)).max().unwrap_or(0)
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    pub(crate) fn note_written(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn note_build(&self) {
        self.written_at_build.store(self.written_bytes(), Ordering::Relaxed);
    }

    /// True if no command was applied since the Raft instance was built.
    pub(crate) fn is_unwritten(&self) -> bool {
        self.written_bytes() == self.written_at_build.load(Ordering::Relaxed)
    }

    pub(crate) fn deleted_rows(&self) -> u64 {
        self.deleted.load(Ordering::Relaxed)
    }

    /// Counts the rows that `write` deletes.
    pub(crate) fn note_deletions(&self, write: &WriteBatch) {
        let rows = write.mutations.iter().map(|mutation| match mutation {
            Mutation::Put { .. } => 0,
            Mutation::Delete { .. } => 1,
            Mutation::DeleteRange { .. } => RANGE_DELETION_ROWS,
        });
        self.deleted.fetch_add(rows.sum(), Ordering::Relaxed);
    }

    pub(crate) fn load(&self) -> &LoadMeter {
        &self.load
    }
}
