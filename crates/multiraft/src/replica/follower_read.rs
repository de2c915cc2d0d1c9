//! Reading at a replica that does not lead.
//!
//! The leader, asked after the read began, names an entry of the log: all that was committed by then lies
//! at or before it. Once that entry is applied here, a view of this replica shows all that the leader's would
//! have shown (read index, Ongaro's thesis, 6.4).
//!
//! Nothing that this node knows of the range by itself says what such a view is worth, because entries are applied
//! meanwhile. So bounds, epoch, safe point and how far it goes are read from the engine snapshot that the data
//! is read from. No Raft instance is needed for any of that: a cold replica stays cold.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::RuntimeExt;
use cribwork_types::seeded::{Bug, has};

use crate::error::RaftError;
use crate::replica::Replica;
use crate::replica::read::{ReadHandle, WriteToken};
use crate::replica::state::activity::Event;

/// How long a follower waits for entries before it asks for what it may have missed.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// Who waited for followers to apply will do so again, for this long.
const AWAITED_FOR: Duration = Duration::from_secs(1);

impl Replica {
    /// A view of this replica, whoever leads, that holds everything up to entry `index`. It is linearizable if the
    /// range's leader named that entry after the read had begun. Takes no longer than `limit`.
    ///
    /// # Errors
    /// [`RaftError::Behind`] if the entry is not applied here in time; [`RaftError::Merging`] while the range is
    /// about to be absorbed; [`RaftError::EpochChanged`] or [`RaftError::RangeNotFound`] if it was, or if this
    /// replica is a member no more.
    pub async fn follower_read(
        &self,
        index: u64,
        limit: Duration,
    ) -> Result<ReadHandle, RaftError> {
        self.note_read();
        self.reach(index, limit).await?;
        let range = self.range_id();
        let Some((applied, descriptor, snapshot)) = self.applied_view()? else {
            // It holds no data while a snapshot is brought into place, which may have ended since.
            return Err(match self.lifecycle.is_retired() {
                true => self.gone(),
                false => RaftError::Behind { range, index },
            });
        };

        if applied.is_frozen() && !has(Bug::FrozenServes) {
            return Err(RaftError::Merging { range });
        }
        let reached = applied.position.map_or(0, |at| at.index);
        if reached < index && !has(Bug::FollowerInAHurry) {
            // Another replica of the range has taken this one's place.
            return Err(RaftError::Behind { range, index });
        }
        Ok(ReadHandle {
            snapshot,
            token: WriteToken::of(self.leader().term, descriptor.epoch),
            descriptor: Arc::new(descriptor),
            safe_point: applied.safe_point,
        })
    }

    /// Somebody is about to wait for what the followers of this leader hold or apply: for a while, all of them get new
    /// entries at once, and are told at once what is committed. Entries that wait for their beat already go with that.
    pub fn flush_followers(&self) {
        self.note(Event::FollowerWait);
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
            if self.applied_index() >= index || has(Bug::FollowerInAHurry) {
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
                // That the entry is committed may have been lost on the way: an idle leader says it once. It
                // says it again to whoever is behind and asks.
                self.ask_leader();
            }
        }
    }
}
