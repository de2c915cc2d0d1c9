//! Evicts cursors whose history would fill a disk.
//!
//! An eviction stores a safe point just past the oldest cursor. The cursor has then expired, like one that lagged too
//! far, so its owner gets an error and never a gap. Cursors go one timestamp at a time, because the oldest one may hold
//! nearly all the garbage.

use std::time::Duration;

use cribwork_proto::cribwork::admin::HeartbeatRequest;
use cribwork_rpc::ServerError;
use cribwork_types::StoreId;

use super::PlacementDriver;
use super::gc_safe_point::blocking_cursor_ts;
use super::meta_storage;
use super::state::LeaderState;

/// How long a disk must be low before an eviction. A compaction can make it so for a moment.
const LOW_FOR: Duration = Duration::from_secs(10);
/// The time that stores get to reclaim space before the next eviction. A full one gets only [`LOW_FOR`].
const RECLAIM_FOR: Duration = Duration::from_secs(60);

/// The cursors that one step evicts.
struct Eviction {
    /// The store that is short of space.
    store: StoreId,
    /// The new safe point.
    safe_point: u64,
    names: Vec<String>,
}

impl LeaderState {
    /// When the disk of the store that sent `heartbeat` calls for an eviction, unless it gains space before.
    pub(super) fn evict_at(&self, heartbeat: &HeartbeatRequest, now: Duration) -> Option<Duration> {
        let before = self.store_stats.get(&StoreId(heartbeat.store)).and_then(|it| it.evict_at);
        // Older releases report only a full disk.
        (heartbeat.disk_low || heartbeat.disk_full).then_some(before.unwrap_or(now + LOW_FOR))
    }

    fn due_eviction(&self, now: Duration, now_ms: u64) -> Option<Eviction> {
        // Garbage collection waits for a range, so a higher safe point would free nothing.
        if self.resolved.ts().get() < self.safe_point {
            return None;
        }
        let (store, _) = self.store_stats.iter().find(|(store, stats)| {
            stats.evict_at.is_some_and(|at| at <= stats.at) && self.store_is_live(**store, now)
        })?;
        let life_time_ms = self.life_time(now, now_ms).as_millis() as u64;
        let oldest = blocking_cursor_ts(self, life_time_ms, now_ms)?;
        let evicted = self.cursor_holds(now_ms).filter(|(_, ts, _)| *ts == oldest);
        let names = evicted.map(|(name, _, _)| name.to_owned()).collect();
        Some(Eviction { store: *store, safe_point: oldest.next().get(), names })
    }
}

impl PlacementDriver {
    /// Evicts the oldest cursor, if a disk has been low for long enough and the cursor blocks garbage collection.
    pub(super) async fn evict_oldest_cursor(&self) -> Result<(), ServerError> {
        let (now, now_ms) = (self.parts().runtime.now(), self.time_ms());
        if self.with_state(|state| state.due_eviction(now, now_ms).is_none())? {
            return Ok(());
        }
        // Planned again, because the cursor may move until the change has its turn.
        let plan = |state: &LeaderState| {
            let eviction = state.due_eviction(now, now_ms);
            let rows = eviction.iter().map(|it| meta_storage::safe_point(it.safe_point)).collect();
            Ok((rows, eviction))
        };
        let commit = move |state: &mut LeaderState, eviction: &Option<Eviction>| {
            let Some(eviction) = eviction else { return };
            state.safe_point = eviction.safe_point;
            for stats in state.store_stats.values_mut() {
                let pause = if stats.disk_full { LOW_FOR } else { RECLAIM_FOR };
                stats.evict_at = stats.evict_at.and(Some(now + pause));
            }
        };
        let Some(eviction) = self.change(plan, commit).await? else { return Ok(()) };
        for cursor in &eviction.names {
            self.parts().metrics.cursors.evictions.inc();
            tracing::warn!(
                %cursor,
                store = eviction.store.get(),
                "a disk is nearly full: evicted the oldest cursor, whose consumer or backup chain must start again from a snapshot"
            );
        }
        Ok(())
    }
}
