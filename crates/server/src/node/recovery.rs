//! Loss-of-quorum recovery: rebuilds a cluster from the surviving stores after most nodes are permanently lost.
//!
//! Recovery runs offline, and rewrites everything that refers to the lost nodes: the ranges ([`Recovery`]), the
//! placement driver's tables ([`MetaRecovery`]) and the stores' identities ([`PersistedNode`]). The survivors become a new
//! cluster with a new id. If lost nodes return, the survivors and their clients reject them, however many there are.
//! The id also shows those nodes that they were replaced, so that they stop.
//!
//! Each store is written in one batch. If recovery is interrupted, running it again completes it: the replicas that it
//! wrote now have the newest logs, so they are chosen again. Until then, a node refuses to start on a store that was
//! written. Repeating a finished recovery keeps its id too, until the new cluster has run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cribwork_engine::Engine;
use cribwork_multiraft::{RecoveredRange, Recovery, RecoveryPlan, StoreView};
use cribwork_pd::{MetaRecovery, RecoveredCluster};
use cribwork_rpc::records::{PersistedNode, end_recovery};
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_types::{ClusterId, RangeId, Runtime, StoreId, WriteBatch, mutant};

use crate::lineage::successor;

/// A planned loss-of-quorum recovery: the writes to the surviving stores, and a summary of their effect.
pub struct ClusterRecovery {
    /// The cluster that the stores belonged to.
    pub former: ClusterId,
    /// The cluster that the stores belong to afterwards.
    pub cluster: ClusterId,
    /// The stores that are known to be lost.
    pub lost: Vec<StoreId>,
    /// The outcome for each range, ordered by id. Range 0 is the placement group.
    pub ranges: Vec<RecoveredRange>,
    /// The store that holds the placement driver's tables afterwards.
    placement: StoreId,
    writes: BTreeMap<StoreId, WriteBatch>,
}

impl ClusterRecovery {
    /// Plans a recovery from the surviving `stores`, without writing. All other stores are considered lost.
    ///
    /// # Errors
    /// [`ServerError::Uninitialised`] or [`ServerError::Invalid`] unless all stores belong to one cluster;
    /// [`ServerError::Raft`] as for [`Recovery::new`] and [`Recovery::plan`].
    pub fn plan(stores: &[StoreView<'_>], runtime: &dyn Runtime) -> Result<Self, ServerError> {
        let nodes = stores.iter().map(|store| PersistedNode::read(store.snapshot));
        let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
        let (former, chosen) = clusters(&nodes, runtime)?;
        let recovery = Recovery::new(stores)?;
        let mut tables = MetaRecovery::read(&recovery.placement_rows()?)?;
        for node in &nodes {
            let itself = StoreInfo { id: node.identity.store, ..StoreInfo::default() };
            node.stores.iter().cloned().chain([itself]).for_each(|store| tables.add_store(store));
        }
        let survivors: BTreeSet<StoreId> = stores.iter().map(|store| store.store).collect();
        let lost = tables.lost_stores(&survivors);
        // A second new id would not show the lost nodes that they were replaced. Only a store that is left out needs one.
        let is_finished = nodes.iter().all(|node| node.former.is_none());
        let is_repeat = is_finished && lost.is_empty() && tables.is_unused();
        let keeps_id = is_repeat && !mutant!("repeated-recovery-changes-id");
        let cluster = if keeps_id { former } else { chosen };
        let free = tables.skip_ids(recovery.highest_ids()?)?;
        let RecoveryPlan { ranges, mut writes } = recovery.plan(&tables.epochs(), free)?;
        let group = ranges.iter().find(|it| it.descriptor.id == RangeId::PLACEMENT);
        let leader = group.and_then(|it| it.descriptor.replicas.first());
        let placement = leader.map(|it| it.store).unwrap_or_default();
        for node in &nodes {
            let batch = writes.entry(node.identity.store).or_default();
            node.move_to(cluster, placement, batch);
        }
        let next = RecoveredCluster {
            cluster,
            survivors: &survivors,
            ranges: &ranges,
            now_ms: runtime.wall_ms(),
        };
        tables.write(&next, writes.entry(placement).or_default())?;
        Ok(Self { former, cluster, lost, ranges, placement, writes })
    }

    /// Durably applies the plan to the stores that it was made from.
    ///
    /// # Errors
    /// [`ServerError::Engine`] if a write fails. The stores already written then refuse to start until a recovery has
    /// been planned and written successfully.
    pub fn write(&self, stores: &BTreeMap<StoreId, Arc<dyn Engine>>) -> Result<(), ServerError> {
        // The placement store goes last: its tables record what remains to be done, and no node can join the new
        // cluster until that store starts.
        let mut stores: Vec<_> = stores.iter().collect();
        stores.sort_by_key(|(store, _)| **store == self.placement);
        for (store, engine) in stores.iter().copied() {
            if let Some(batch) = self.writes.get(store) {
                engine.write(batch)?;
            }
            engine.sync()?;
        }
        stores.into_iter().try_for_each(|(_, engine)| end_recovery(&**engine))
    }
}

/// Returns the former and the next cluster id. The next one is new, unless an interrupted recovery has chosen it.
fn clusters(
    nodes: &[PersistedNode],
    runtime: &dyn Runtime,
) -> Result<(ClusterId, ClusterId), ServerError> {
    let none = || ServerError::Invalid("there is no surviving store".to_owned());
    let first = nodes.first().ok_or_else(none)?.identity.cluster;
    let moved = nodes.iter().find_map(|node| Some((node.former?, node.identity.cluster)));
    let new = || (first, successor(first, runtime.random_u64()));
    let (former, next) = moved.unwrap_or_else(new);
    let is_foreign = |node: &&PersistedNode| ![former, next].contains(&node.identity.cluster);
    match nodes.iter().find(is_foreign) {
        None => Ok((former, next)),
        Some(node) => {
            let (store, cluster) = (node.identity.store, node.identity.cluster);
            let why = format!("store {store} belongs to cluster {cluster}, others to {former}");
            Err(ServerError::Invalid(why))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use bytes::Bytes;
    use cribwork_engine::testing::{HookedEngine, Operation};
    use cribwork_engine::{EngineError, MemoryEngine, StoreIdentity};
    use cribwork_multiraft::testing::open_store;
    use cribwork_placement::{BootstrapPlan, PlannedStore};
    use cribwork_rpc::records::NodeRecords;
    use cribwork_runtime::TokioRuntime;
    use cribwork_types::{
        Cf, KeyRange, RangeDescriptor, RangeEpoch, ReplicaDescriptor, ReplicaId, ReplicaRole, key,
    };

    use super::*;

    /// One row for each range other than the placement group.
    const ROWS: [&str; 3] = ["a", "n", "z"];

    /// An empty store of cluster 7, which was initialised with three stores.
    fn member(store: u64) -> Arc<MemoryEngine> {
        let (engine, store) = (MemoryEngine::new(), StoreId(store));
        let identity = StoreIdentity { cluster: ClusterId(7), store, boot_count: 1 };
        let planned = |id| PlannedStore {
            id: StoreId(id),
            address: format!("a{id}:1"),
            http: format!("a{id}:2"),
        };
        let plan = BootstrapPlan::make(ClusterId(7), (1..=3).map(planned).collect(), 1).unwrap();
        NodeRecords::new(engine.clone()).join(&identity, &plan).unwrap();
        engine
    }

    fn persisted(engine: &MemoryEngine) -> PersistedNode {
        PersistedNode::read(&*engine.snapshot()).unwrap()
    }

    /// A range with a replica on each of `stores`. The first is the leader.
    fn range(id: u64, start: &str, end: &str, stores: &[u64]) -> RangeDescriptor {
        let bound = |name: &str| match name {
            "" => Bytes::new(),
            name => Bytes::from(key::encode(name.as_bytes())),
        };
        let replica = |store: &u64| ReplicaDescriptor {
            id: ReplicaId(10 * id + *store),
            store: StoreId(*store),
            role: ReplicaRole::Voter,
        };
        RangeDescriptor {
            id: RangeId(id),
            span: KeyRange::new(bound(start), bound(end)),
            epoch: RangeEpoch::INITIAL,
            replicas: stores.iter().map(replica).collect(),
        }
    }

    /// A store with its replicas of `ranges` and their rows. The first range is the placement group.
    async fn filled(
        store: u64,
        ranges: &[RangeDescriptor],
        runtime: &Arc<dyn Runtime>,
    ) -> Arc<MemoryEngine> {
        let (engine, store) = (member(store), StoreId(store));
        let (mut rows, mut seeds) = (WriteBatch::new(), Vec::new());
        for (number, range) in ranges.iter().enumerate() {
            if range.replica_on(store).is_some() {
                seeds.push((range.clone(), range.replicas[0]));
                if number > 0 {
                    rows.put(Cf::Raw, ROWS[number - 1], "v");
                }
            }
        }
        engine.write(&rows).unwrap();
        let groups = open_store(store, engine.clone(), runtime.clone());
        groups.create_ranges(seeds).await.unwrap();
        engine
    }

    /// Which of the [`ROWS`] a store holds.
    fn held(engine: &MemoryEngine) -> [bool; 3] {
        ROWS.map(|row| engine.get(Cf::Raw, row.as_bytes()).unwrap().is_some())
    }

    /// Plans a recovery from stores 1 and 2.
    fn planned(stores: &[Arc<MemoryEngine>; 2], runtime: &dyn Runtime) -> ClusterRecovery {
        let snapshots = stores.each_ref().map(|engine| engine.snapshot());
        let views = [(1, &snapshots[0]), (2, &snapshots[1])]
            .map(|(store, view)| StoreView { store: StoreId(store), snapshot: &**view });
        ClusterRecovery::plan(&views, runtime).unwrap()
    }

    /// Writes the recovery to both stores, losing power after `most` writes and syncs in total.
    fn write(
        recovery: &ClusterRecovery,
        stores: &[Arc<MemoryEngine>; 2],
        most: usize,
    ) -> Result<(), ServerError> {
        let steps = Arc::new(AtomicUsize::new(0));
        let failing = |engine: &Arc<MemoryEngine>| -> Arc<dyn Engine> {
            let (disk, steps) = (HookedEngine::new(engine.clone()), steps.clone());
            disk.set_hook(move |operation| {
                let is_step = matches!(operation, Operation::Write(_) | Operation::Sync);
                if is_step && steps.fetch_add(1, Ordering::Relaxed) >= most {
                    return Err(EngineError::Io {
                        what: "disk",
                        detail: "the power is off".to_owned(),
                    });
                }
                Ok(())
            });
            disk
        };
        let engines = [(StoreId(1), failing(&stores[0])), (StoreId(2), failing(&stores[1]))];
        recovery.write(&BTreeMap::from(engines))
    }

    /// The stores of all replicas after the recovery.
    fn replica_stores(recovery: &ClusterRecovery) -> Vec<u64> {
        let replicas = recovery.ranges.iter().flat_map(|it| &it.descriptor.replicas);
        replicas.map(|replica| replica.store.get()).collect()
    }

    /// Stores 3 to 5 are lost. Two replicas of range 1 survive, and one of each other range.
    #[tokio::test]
    async fn a_recovery_interrupted_at_any_step_is_completed_by_the_next() {
        let runtime: Arc<dyn Runtime> =
            Arc::new(TokioRuntime::new(tokio::runtime::Handle::current()));
        for placement in [1, 2] {
            let ranges = [
                range(0, "", "", &[3, placement, 4]),
                range(1, "", "m", &[3, 1, 2, 4, 5]),
                range(2, "m", "t", &[3, 1, 4]),
                range(3, "t", "", &[3, 2, 4]),
            ];
            let survivors =
                [filled(1, &ranges, &runtime).await, filled(2, &ranges, &runtime).await];
            for steps in 0.. {
                let stores = survivors.each_ref().map(|engine| engine.crash());
                let first = planned(&stores, &*runtime);
                assert_eq!(replica_stores(&first), [placement, 1, 1, 2]);
                let is_done = write(&first, &stores, steps).is_ok();
                let stores = stores.each_ref().map(|engine| engine.crash());
                if !is_done {
                    let has_begun = stores.iter().any(|it| persisted(it).former.is_some());
                    let place = persisted(&stores[placement as usize - 1]);
                    let waits = place.former.is_some() || place.identity.cluster == ClusterId(7);
                    assert!(waits, "the placement store could start too early: {steps} steps");
                    let next = planned(&stores, &*runtime);
                    assert_eq!(
                        (next.former, replica_stores(&next)),
                        (ClusterId(7), replica_stores(&first))
                    );
                    assert!(!has_begun || next.cluster == first.cluster, "after {steps} steps");
                    write(&next, &stores, usize::MAX).unwrap();
                }
                assert!(stores.iter().all(|it| persisted(it).former.is_none()));
                let rows = stores.each_ref().map(|it| held(it));
                assert_eq!(rows, [[true, true, false], [false, false, true]], "{steps} steps");
                if is_done {
                    break;
                }
            }
        }
    }

    #[tokio::test]
    async fn a_repeated_recovery_keeps_its_cluster_id_unless_a_store_is_left_out() {
        let runtime = TokioRuntime::new(tokio::runtime::Handle::current());
        let stores = [member(1), member(2)];
        let first = planned(&stores, &runtime);
        write(&first, &stores, usize::MAX).unwrap();
        for _ in 0..2 {
            write(&planned(&stores, &runtime), &stores, usize::MAX).unwrap();
            let ids = stores.each_ref().map(|it| persisted(it).identity.cluster);
            assert_eq!(ids, [first.cluster; 2], "the lost nodes would not know their successor");
        }
        let store = planned(&stores, &runtime).placement;
        let snapshot = stores[store.get() as usize - 1].snapshot();
        let alone = ClusterRecovery::plan(&[StoreView { store, snapshot: &*snapshot }], &runtime);
        assert_ne!(alone.unwrap().cluster, first.cluster, "the other store could still join");
    }

    #[tokio::test]
    async fn a_resumed_recovery_keeps_its_cluster_id() {
        let runtime = TokioRuntime::new(tokio::runtime::Handle::current());
        let stores = [member(1), member(2)];
        let [one, two] = &stores;
        let asked = || clusters(&[persisted(one), persisted(two)], &runtime);
        let (former, next) = asked().unwrap();
        assert!(former == ClusterId(7) && next != former);
        let mut batch = WriteBatch::new();
        persisted(two).move_to(next, StoreId(2), &mut batch);
        two.write(&batch).unwrap();
        assert_eq!(asked().unwrap(), (former, next));

        let recovery = planned(&stores, &runtime);
        assert_eq!(recovery.ranges.len(), 3, "the placement group, all keys, and the top range");
        assert_eq!(recovery.lost, [StoreId(3)], "although the placement tables are lost");
        write(&recovery, &stores, usize::MAX).unwrap();
        for engine in &stores {
            let node = persisted(engine);
            assert_eq!((node.identity.cluster, node.former), (next, None));
        }
        // A store that missed the finished recovery cannot be added to it.
        let late = member(3);
        let refused = clusters(&[persisted(one), persisted(&late)], &runtime).unwrap_err();
        assert!(refused.to_string().contains("store 3 belongs to cluster 7"), "{refused}");
    }
}
