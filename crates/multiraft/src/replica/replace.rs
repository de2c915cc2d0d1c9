//! Replaces a Raft instance that has grown with a new one, to free its memory.
//!
//! A leader quiesces, between two writes and once all members have its log. It keeps its term, and the next request
//! wakes it. A follower restarts between two messages, and queues those that arrive meanwhile. Nothing waits for such a
//! pause, so a range that never has one keeps its instance.

use std::sync::Arc;
use std::time::Duration;

use crate::options::INSTANCE_BYTES;
use crate::replica::Replica;
use crate::replica::instance::ActiveInstance;
use crate::replica::state::activity::Event;

/// An instance is kept until it has grown by this much, so that building it is a small part of its work.
const GROWTH_MIN: usize = 64 << 10;
/// It is also kept for this long.
const AGE_MIN: Duration = Duration::from_secs(5);
/// A follower is replaced only after this long without a message, so that none is on its way to the instance.
const PAUSE_MIN: Duration = Duration::from_millis(20);

impl Replica {
    /// True if the instance takes at least `share`, and has been used for long enough to be worth replacing.
    pub(crate) fn has_grown(&self, share: usize) -> bool {
        let least = share.max(INSTANCE_BYTES + GROWTH_MIN);
        let age_ms = self.now_ms().saturating_sub(self.lifecycle.active_since_ms());
        Duration::from_millis(age_ms) >= AGE_MIN
            && self.active().is_some_and(|active| active.raft.memory_bytes() >= least)
    }

    /// The memory of the instance, if it can be replaced now. A leader stops deferring entries and commit indexes, so
    /// that a later call can succeed.
    pub(crate) fn prepare_replacement(&self) -> Option<usize> {
        let active = self.active()?;
        if self.is_withdrawn() || !self.has_nothing_in_flight() {
            return None;
        }
        let bytes = active.raft.memory_bytes();
        if !self.leadership.is_elected() {
            return self.is_paused_follower(&active).then_some(bytes);
        }
        self.flush_followers();
        (self.is_paused_leader() && self.settled_state(&active).is_some()).then_some(bytes)
    }

    /// Closing the instance would drop entries or a commit index that are still deferred.
    fn is_paused_leader(&self) -> bool {
        self.leadership.is_elected() && !self.backlog.is_deferring(self.now_ms())
    }

    /// Closing the instance would fail the requests that wait for a slow disk, and the leader would send them again.
    fn is_paused_follower(&self, active: &ActiveInstance) -> bool {
        !self.leadership.is_elected()
            && !active.raft.is_answering()
            && !self.within(Event::Message, PAUSE_MIN)
            && self.has_live_leader()
    }

    /// Replaces the instance, unless new work has arrived since [`Self::prepare_replacement`].
    pub(crate) async fn replace_instance(self: Arc<Self>) {
        let Some(old) = self.active() else { return };
        let known = Arc::downgrade(&old);
        if self.leadership.is_elected() {
            // A leader quiesces only if no task holds its instance.
            drop(old);
            if let Err(error) = self.quiesce(|| self.is_paused_leader()).await {
                error.log(self.range_id(), "cannot replace the Raft instance");
            }
        } else if self.lifecycle.hold_messages(|| self.is_paused_follower(&old)) {
            self.restart(&old).await;
            self.build_and_deliver();
        }
        if self.active().is_none_or(|now| Arc::as_ptr(&now) != known.as_ptr()) {
            self.context.metrics.replaced.inc();
        }
    }
}
