//! Rewrites the placement tables in a loss-of-quorum recovery.
//!
//! Ids and timestamps continue above anything that the lost stores may have issued. The lost stores are marked as
//! decommissioned: their ranges are re-replicated, and a node that starts at one of their addresses becomes a new
//! store. Merges in progress are dropped, as the ranges drop them too.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cribwork_multiraft::{Continuation, FreeIds, HighestIds, RecoveredRange};
use cribwork_placement::{IdKind, StoreState};
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_types::{
    Cf, ClusterId, FeatureLevel, RangeEpoch, RangeId, ReplicaId, StoreId, Timestamp, WriteBatch,
    namespace,
};

use super::meta_storage::{self, Stored};

/// How many store ids are skipped.
const STORE_IDS_SKIPPED: u64 = 1000;
/// How many range and replica ids are skipped. One split request may use over 10,000.
const IDS_SKIPPED: u64 = 100_000;
/// How far a lost node's clock may have been ahead of this node's, in milliseconds. Timestamps resume that far ahead.
const CLOCK_SKEW_MAX_MS: u64 = 10_000;

/// The surviving placement tables, which a loss-of-quorum recovery amends and writes back.
pub struct MetaRecovery {
    stored: Stored,
}

/// The cluster that a recovery produces.
pub struct RecoveredCluster<'a> {
    /// The cluster's id after the recovery.
    pub cluster: ClusterId,
    /// The surviving stores.
    pub survivors: &'a BTreeSet<StoreId>,
    /// The ranges after the recovery.
    pub ranges: &'a [RecoveredRange],
    /// Wall clock, in Unix milliseconds.
    pub now_ms: u64,
}

impl MetaRecovery {
    /// Decodes the surviving rows. Without any, the tables start empty, with all settings at their defaults.
    pub fn read(rows: &[(Bytes, Bytes)]) -> Result<Self, ServerError> {
        let mut stored = Stored::default();
        for (key, value) in rows {
            stored.row(key, value.clone())?;
        }
        if rows.is_empty() {
            // The level is lost too. Feeds may have run, and only this level can end their positions.
            stored.features = FeatureLevel::FEED;
        }
        Ok(Self { stored })
    }

    /// Adds a store, unless it is already in the tables.
    pub fn add_store(&mut self, store: StoreInfo) {
        if self.stored.stores.iter().all(|known| known.id != store.id) {
            self.stored.stores.push(store);
        }
    }

    /// The epochs of ranges as they were last reported.
    pub fn epochs(&self) -> BTreeMap<RangeId, RangeEpoch> {
        self.stored.ranges.iter().map(|range| (range.id, range.epoch)).collect()
    }

    /// The stores that did not survive and were not already decommissioned.
    pub fn lost_stores(&self, survivors: &BTreeSet<StoreId>) -> Vec<StoreId> {
        let stores = self.stored.stores.iter();
        let lost = stores.filter(|it| !survivors.contains(&it.id));
        lost.filter(|it| it.state != StoreState::Decommissioned).map(|it| it.id).collect()
    }

    /// True if a recovery has written the tables, and no placement leader has run on them. Each one moves the window.
    #[doc(hidden)]
    pub fn is_unused(&self) -> bool {
        let recovered_ms = Timestamp(self.stored.recovered_at).physical_ms();
        self.stored.recovered_at != 0 && self.stored.window_ms == Some(recovered_ms + 1)
    }

    /// Advances the id counters past the highest ids found on any store. Returns the first free ids.
    pub fn skip_ids(&mut self, highest: HighestIds) -> Result<FreeIds, ServerError> {
        let known = self.stored.stores.iter().map(|it| it.id).max().unwrap_or_default();
        let ids = self.stored.ids.get_or_insert_default();
        for (kind, highest) in [
            (IdKind::Store, highest.store.max(known).get()),
            (IdKind::Range, highest.range.get()),
            (IdKind::Replica, highest.replica.get()),
        ] {
            let next = ids.reserve(kind, 0)?;
            let skipped =
                if matches!(kind, IdKind::Store) { STORE_IDS_SKIPPED } else { IDS_SKIPPED };
            ids.reserve(kind, (highest + 1).saturating_sub(next) + skipped)?;
        }
        let (range, replica) = (ids.reserve(IdKind::Range, 0)?, ids.reserve(IdKind::Replica, 0)?);
        Ok(FreeIds { range: RangeId(range), replica: ReplicaId(replica) })
    }

    /// Adds mutations to `batch` that replace all rows.
    pub fn write(
        self,
        recovered: &RecoveredCluster<'_>,
        batch: &mut WriteBatch,
    ) -> Result<(), ServerError> {
        let stored = self.stored;
        let mut ids = stored.ids.unwrap_or_default();
        // Each range that is recreated empty has used one range id and one replica id.
        let recreated =
            recovered.ranges.iter().filter(|it| it.goes_on == Continuation::Empty).count();
        ids.reserve(IdKind::Range, recreated as u64)?;
        ids.reserve(IdKind::Replica, recreated as u64)?;
        let window_ms =
            stored.window_ms.unwrap_or_default().max(recovered.now_ms) + CLOCK_SKEW_MAX_MS;
        // The swept timestamp is dropped: a surviving replica may have missed deletions.
        let mut all = vec![
            meta_storage::cluster(recovered.cluster.get()),
            meta_storage::ids(&ids),
            meta_storage::window(window_ms),
            meta_storage::safe_point(stored.safe_point),
            meta_storage::settings(&stored.settings),
        ];
        if stored.features != FeatureLevel::default() {
            all.push(meta_storage::features(stored.features));
        }
        if stored.features >= FeatureLevel::FEED {
            // The cursors stay, and expire. This row refuses all that the rows of the creation and of restores did.
            all.push(meta_storage::recovered_at(Timestamp::new(window_ms - 1, 0)));
            all.extend(
                stored.cursors.iter().map(|(name, row)| meta_storage::cursor(name, Some(row))),
            );
        }
        if stored.security.version > 0 {
            all.push(meta_storage::security(&stored.security));
        }
        all.extend(stored.backups.iter().map(|(id, it)| meta_storage::backups(*id, Some(it))));
        all.extend(stored.keyspaces.iter().map(meta_storage::keyspace));
        all.extend(stored.services.iter().map(meta_storage::service));
        all.extend(
            stored.registered_by.iter().map(|(store, by)| meta_storage::registration(*store, *by)),
        );
        all.extend(stored.stores.into_iter().map(|store| {
            let state = match recovered.survivors.contains(&store.id) {
                true => StoreState::Up,
                false => StoreState::Decommissioned,
            };
            meta_storage::store(&StoreInfo { state, ..store })
        }));
        let ranges = recovered.ranges.iter().map(|it| &it.descriptor);
        all.extend(ranges.filter(|it| it.id != RangeId::PLACEMENT).map(meta_storage::range));
        batch.delete_range(Cf::Meta, namespace::placement_span());
        for (key, value) in all {
            if let Some(value) = value {
                batch.put(Cf::Meta, key, value);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use cribwork_multiraft::Loss;
    use cribwork_placement::IdAllocator;
    use cribwork_types::{Mutation, RangeDescriptor};

    use super::*;

    fn store(id: u64, state: StoreState) -> StoreInfo {
        StoreInfo { id: StoreId(id), address: format!("s{id}:1"), state, ..StoreInfo::default() }
    }

    fn range(id: u64, goes_on: Continuation) -> RecoveredRange {
        let descriptor = RangeDescriptor { id: RangeId(id), ..RangeDescriptor::default() };
        RecoveredRange { descriptor, goes_on, loss: Loss::Newest, found: Vec::new() }
    }

    fn recovered<'a>(
        survivors: &'a BTreeSet<StoreId>,
        ranges: &'a [RecoveredRange],
        now_ms: u64,
    ) -> RecoveredCluster<'a> {
        RecoveredCluster { cluster: ClusterId(8), survivors, ranges, now_ms }
    }

    /// The tables as the next placement leader loads them.
    fn reloaded(tables: MetaRecovery, recovered: &RecoveredCluster<'_>) -> Stored {
        let mut batch = WriteBatch::new();
        tables.write(recovered, &mut batch).unwrap();
        let mut stored = Stored::default();
        for mutation in &batch.mutations {
            if let Mutation::Put { key, value, .. } = mutation {
                stored.row(key, value.clone()).unwrap();
            }
        }
        stored
    }

    fn tables(rows: impl IntoIterator<Item = meta_storage::Row>) -> MetaRecovery {
        let rows = rows.into_iter().map(|(key, value)| (Bytes::from(key), value.unwrap()));
        MetaRecovery::read(&rows.collect::<Vec<_>>()).unwrap()
    }

    #[test]
    fn timestamps_and_ids_continue_and_lost_stores_are_decommissioned() {
        let mut ids = IdAllocator::new();
        ids.reserve(IdKind::Store, 3).unwrap();
        ids.reserve(IdKind::Range, 20).unwrap();
        let old = RangeDescriptor { id: RangeId(5), ..RangeDescriptor::default() };
        let mut tables = tables([
            meta_storage::cluster(7),
            meta_storage::ids(&ids),
            meta_storage::window(50_000),
            meta_storage::features(FeatureLevel(2)),
            meta_storage::range(&old),
            meta_storage::store(&store(1, StoreState::Up)),
            meta_storage::store(&store(2, StoreState::Draining)),
            meta_storage::store(&store(3, StoreState::Decommissioned)),
        ]);
        tables.add_store(store(2, StoreState::Up));
        tables.add_store(store(6, StoreState::Up));
        let survivors = BTreeSet::from([StoreId(2)]);
        assert_eq!(tables.lost_stores(&survivors), [StoreId(1), StoreId(6)]);
        let highest = HighestIds { store: StoreId(2), range: RangeId(4), replica: ReplicaId(90) };
        let free = tables.skip_ids(highest).unwrap();
        assert_eq!((free.range, free.replica), (RangeId(100_021), ReplicaId(100_091)));
        let ranges = [range(0, Continuation::Alone), range(9, Continuation::Empty)];
        let stored = reloaded(tables, &recovered(&survivors, &ranges, 40_000));
        assert_eq!((stored.cluster, stored.window_ms), (Some(8), Some(60_000)));
        assert_eq!(stored.features, FeatureLevel(2));
        let mut ids = stored.ids.unwrap();
        assert_eq!(ids.reserve(IdKind::Store, 0), Ok(1007), "above every known id");
        assert_eq!(ids.reserve(IdKind::Range, 0), Ok(100_022), "one was taken");
        let states: Vec<_> = stored.stores.iter().map(|it| (it.id.get(), it.state)).collect();
        let gone = StoreState::Decommissioned;
        assert_eq!(states, [(1, gone), (2, StoreState::Up), (3, gone), (6, gone)]);
        let ranges: Vec<_> = stored.ranges.iter().map(|it| it.id.get()).collect();
        assert_eq!(ranges, [9], "the old descriptors are replaced");
    }

    #[test]
    fn cursors_stay_and_all_earlier_positions_end() {
        let position = cribwork_types::feed::Position::at(Timestamp::new(49_999, 7));
        let row = meta_storage::CursorRow {
            spans: Default::default(),
            position,
            generation: 1,
            max_lag_ms: 1,
        };
        let (level, cursor) =
            (meta_storage::features(FeatureLevel::FEED), meta_storage::cursor("a", Some(&row)));
        let tables = tables([meta_storage::window(50_000), level, cursor]);
        let stored = reloaded(tables, &recovered(&BTreeSet::new(), &[], 40_000));
        assert_eq!(stored.cursors.get("a"), Some(&row));
        let first_new = Timestamp::new(stored.window_ms.unwrap(), 0);
        assert!((row.position.ts.get() + 1..first_new.get()).contains(&stored.recovered_at));
    }

    #[test]
    fn recovered_tables_are_unused_until_the_window_moves() {
        assert!(!tables([meta_storage::window(1)]).is_unused());
        let stored = reloaded(tables([]), &recovered(&BTreeSet::new(), &[], 40_000));
        let mut again = MetaRecovery { stored };
        assert!(again.is_unused());
        again.stored.window_ms = again.stored.window_ms.map(|it| it + 1);
        assert!(!again.is_unused(), "a cluster that has run would keep its id");
    }

    #[test]
    fn without_any_rows_timestamps_restart_above_the_clock() {
        let mut tables = tables([]);
        tables.add_store(store(4, StoreState::Up));
        tables.skip_ids(HighestIds::default()).unwrap();
        let survivors = BTreeSet::from([StoreId(4)]);
        let stored = reloaded(tables, &recovered(&survivors, &[], 40_000));
        assert_eq!((stored.cluster, stored.window_ms), (Some(8), Some(50_000)));
        assert_eq!(stored.stores, [store(4, StoreState::Up)]);
        assert_eq!(stored.recovered_at, Timestamp::new(49_999, 0).get(), "feeds cannot resume");
        assert_eq!(stored.features, FeatureLevel::FEED);
    }

    #[test]
    fn the_rows_of_namespaces_are_not_touched() {
        let (mut tables, mut batch) = (tables([]), WriteBatch::new());
        tables.skip_ids(HighestIds::default()).unwrap();
        tables.write(&recovered(&BTreeSet::new(), &[], 40_000), &mut batch).unwrap();
        let touches = |mutation: &Mutation| match mutation {
            Mutation::Put { key, .. } | Mutation::Delete { key, .. } => {
                namespace::area().contains(key)
            }
            Mutation::DeleteRange { range, .. } => namespace::area().overlaps(range),
        };
        assert!(!batch.is_empty() && !batch.mutations.iter().any(touches));
    }
}
