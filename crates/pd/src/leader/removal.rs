//! The end of a store. This is the only place that marks a store as decommissioned, and it drops all else about it.
//!
//! The store's row stays as a *tombstone*, which lists show. Store ids are never reused, so an allocated id without a
//! row is that of a removed store too, and only the newest tombstones are kept.

use cribwork_placement::{IdKind, StoreState};
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_types::{FeatureLevel, StoreId, mutant};

use super::PlacementDriver;
use super::meta_storage::{self, Row};
use super::state::LeaderState;

/// Maximum number of tombstones. Every heartbeat response repeats them.
pub(super) const TOMBSTONES_MAX: usize = 32;

/// One change of the tables.
struct Removal {
    /// The stores of which only this tombstone stays.
    tombstones: Vec<StoreInfo>,
    /// The tombstones beyond [`TOMBSTONES_MAX`].
    dropped: Vec<StoreId>,
}

impl Removal {
    fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for tombstone in &self.tombstones {
            rows.push(meta_storage::store(tombstone));
            rows.push(meta_storage::delete_registration(tombstone.id));
            rows.push(meta_storage::drained(tombstone.id, None));
        }
        rows.extend(self.dropped.iter().copied().map(meta_storage::delete_store));
        rows
    }
}

impl LeaderState {
    /// True if `store` has been removed from the cluster, whether or not it still has a tombstone.
    pub(super) fn is_removed(&self, store: StoreId) -> bool {
        match self.stores.get(&store) {
            Some(known) => known.is_decommissioned(),
            None => {
                let next = self.ids.clone().reserve(IdKind::Store, 0);
                next.is_ok_and(|next| (1..next).contains(&store.get()))
            }
        }
    }

    /// Plans the removal of the `emptied` stores, and of what an earlier release or a recovery has left of others.
    fn removal(&self, emptied: &[StoreId]) -> Removal {
        // An administrator may have returned a store to service since a pass found it empty.
        let leaves =
            |it: &StoreInfo| it.state == StoreState::Decommissioning && emptied.contains(&it.id);
        let gone: Vec<&StoreInfo> =
            self.stores.values().filter(|it| it.is_decommissioned() || leaves(it)).collect();
        let unfinished =
            gone.iter().filter(|it| leaves(it) || self.registered_by.contains_key(&it.id));
        let tombstone =
            |it: &&StoreInfo| StoreInfo { state: StoreState::Decommissioned, ..(*it).clone() };
        // An older node that misses a tombstone never learns of the removal.
        let excess = match self.features >= FeatureLevel::HISTORY {
            true => gone.len().saturating_sub(TOMBSTONES_MAX),
            false => 0,
        };
        Removal {
            tombstones: unfinished.map(tombstone).collect(),
            dropped: gone[..excess].iter().map(|it| it.id).collect(),
        }
    }

    fn apply_removal(&mut self, removal: &Removal) {
        for tombstone in &removal.tombstones {
            self.stores.insert(tombstone.id, tombstone.clone());
            self.forget_store(tombstone.id);
        }
        for store in &removal.dropped {
            self.stores.remove(store);
        }
    }

    /// Every field of the state that is keyed by store belongs here.
    fn forget_store(&mut self, store: StoreId) {
        self.registered_by.remove(&store);
        self.registered_at.remove(&store);
        if !mutant!("removed-store-remembered") {
            self.store_stats.remove(&store);
        }
        self.restart_loops.forget(store);
        self.drained_ms.remove(&store);
        self.findings.unreachable.remove(&store);
        self.findings.lagging.retain(|(_, lagging)| *lagging != store);
    }
}

impl PlacementDriver {
    /// Removes the `emptied` stores, which hold no replicas, if they are still being decommissioned.
    pub(super) async fn remove_stores(&self, emptied: &[StoreId]) -> Result<(), ServerError> {
        if self.with_state(|state| state.removal(emptied).rows().is_empty())? {
            return Ok(());
        }
        let plan = |state: &LeaderState| {
            let removal = state.removal(emptied);
            Ok((removal.rows(), removal))
        };
        let now = self.parts().runtime.now();
        let commit = move |state: &mut LeaderState, removal: &Removal| {
            state.apply_removal(removal);
            state.schedule_at = now;
        };
        self.change(plan, commit).await.map(drop)
    }
}
