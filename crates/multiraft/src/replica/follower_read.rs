//! Follower reads.
//!
//! After the read begins, the leader names a log index that covers everything committed by then. Once that entry is
//! applied here, a local view shows everything that the leader's would have shown (ReadIndex, Ongaro's thesis, 6.4).
//!
//! Entries are applied concurrently, so the replica's in-memory state may not match the view. The bounds, epoch, safe
//! point and applied index are therefore read from the same engine snapshot as the data. This needs no Raft instance: a
//! quiesced replica stays quiesced.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::RuntimeExt;
use cribwork_types::mutant;

use crate::error::RaftError;
use crate::replica::Replica;
use crate::replica::read::{ReadHandle, WriteToken};
use crate::replica::state::activity::Event;

/// How long a follower waits for entries before it asks the leader to repeat the commit index.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// How long [`Replica::flush_followers`] stays in effect. A caller that has waited for followers will probably do so
/// again.
const AWAITED_FOR: Duration = Duration::from_secs(1);

impl Replica {
    /// Returns a view of this replica, leader or not, that includes entry `index`. The view is linearizable if the
    /// leader named that index after the read began. Takes at most `limit`.
    ///
    /// # Errors
    /// [`RaftError::Behind`] if the entry is not applied here in time. [`RaftError::Merging`] while the range is frozen
    /// for a merge. [`RaftError::EpochChanged`] or [`RaftError::RangeNotFound`] if it was merged away or this replica
    /// was removed.
    pub async fn follower_read(
        &self,
        index: u64,
        limit: Duration,
    ) -> Result<ReadHandle, RaftError> {
        self.note_read();
        self.reach(index, limit).await?;
        let range = self.range_id();
        let Some((applied, descriptor, snapshot)) = self.applied_view()? else {
            // The replica has no data while it installs a snapshot. The installation may have finished by now.
            return Err(match self.lifecycle.is_retired() {
                true => self.gone(),
                false => RaftError::Behind { range, index },
            });
        };

        if applied.is_frozen() && !mutant!("frozen-serves") {
            return Err(RaftError::Merging { range });
        }
        let reached = applied.position.map_or(0, |at| at.index);
        if reached < index && !mutant!("follower-in-a-hurry") {
            // Another replica of the range has replaced this one.
            return Err(RaftError::Behind { range, index });
        }
        Ok(ReadHandle {
            snapshot,
            token: WriteToken::of(self.leader().term, descriptor.epoch),
            descriptor: Arc::new(descriptor),
            safe_point: applied.safe_point,
        })
    }

    /// Announces that the caller will wait for this leader's followers. For a while, all of them get new entries and
    /// commit indexes without delay. What is already deferred leaves now.
    pub fn flush_followers(&self) {
        let was_flushing = self.flushes_followers();
        self.note(Event::FollowerWait);
        if !was_flushing {
            self.backlog.flush();
        }
    }

    pub(crate) fn flushes_followers(&self) -> bool {
        self.within(Event::FollowerWait, AWAITED_FOR)
    }

    /// Waits until entry `index` is applied here.
    async fn reach(&self, index: u64, limit: Duration) -> Result<(), RaftError> {
        let runtime = &self.context.runtime;
        let deadline = runtime.now() + limit;
        loop {
            let more = self.applied.advanced();
            if self.applied_index() >= index || mutant!("follower-in-a-hurry") {
                return Ok(());
            }
            if self.lifecycle.is_retired() {
                return Err(self.gone());
            }
            let left = deadline.saturating_sub(runtime.now());
            if left.is_zero() {
                return Err(RaftError::Behind { range: self.range_id(), index });
            }
            if runtime.timeout(left.min(RETRY_AFTER), more).await.is_err() {
                // An idle leader sends its commit index only once, and the message may have been lost. It repeats the
                // index to a follower that is behind and asks.
                self.ask_leader();
            }
        }
    }
}
