//! [`Registry`]: the replicas of a store, by range id and by key. [`overlap`] keeps their key spans disjoint.

pub(crate) mod overlap;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cribwork_router::RangeMap;
use cribwork_types::{RangeDescriptor, RangeId, mutant};
use dashmap::DashMap;
use parking_lot::{Mutex, RwLock};

use crate::context::StoreContext;
use crate::format::initial_state::{InitialRole, InitialState};
use crate::format::records::{AppliedRecord, ReplicaRecord};
use crate::replica::Replica;
use crate::replica::instance::Host;

/// The replicas of a store, by range id and by key.
pub(crate) struct Registry {
    context: Arc<StoreContext>,
    by_id: DashMap<RangeId, Arc<Replica>>,
    /// All replicas sorted by range id. A change clears this cache.
    sorted: Mutex<Option<Arc<[Arc<Replica>]>>>,
    /// The descriptors of initialised replicas, by key.
    map: Arc<RwLock<RangeMap>>,
    /// True while ranges are being created, so that an unknown range may be about to appear.
    creating: AtomicBool,
}

impl Registry {
    pub(crate) fn new(context: Arc<StoreContext>) -> Arc<Self> {
        Arc::new(Self {
            context,
            by_id: DashMap::new(),
            sorted: Mutex::default(),
            map: Arc::new(RwLock::new(RangeMap::new())),
            creating: AtomicBool::new(false),
        })
    }

    /// The replica whose range contains `encoded_key`.
    pub(crate) fn replica_for_key(&self, encoded_key: &[u8]) -> Option<Arc<Replica>> {
        let range = self.map.read().get(encoded_key)?.descriptor.id;
        self.replica(range)
    }

    /// Lets the engine look up where the ranges of this store end.
    pub(crate) fn range_ends(&self) -> cribwork_engine::RangeEnds {
        let map = self.map.clone();
        Box::new(move |key| {
            let (map, rest) = (map.read(), cribwork_types::KeyRange::new(key.to_vec(), ""));
            let end = map.scan(&rest, 1).next().map(|entry| entry.descriptor.span.end.clone());
            end.filter(|end| !end.is_empty())
        })
    }

    /// True if `replica` is the registered replica of its range.
    pub(crate) fn contains(&self, replica: &Arc<Replica>) -> bool {
        self.replica(replica.range_id()).is_some_and(|current| Arc::ptr_eq(&current, replica))
    }

    /// Routes the keys of `descriptor` to its range.
    pub(crate) fn route(&self, descriptor: Arc<RangeDescriptor>) {
        self.map.write().insert(descriptor);
    }

    pub(crate) fn is_creating(&self) -> bool {
        self.creating.load(Ordering::Acquire)
    }

    /// Runs `create`. Meanwhile no uninitialised replica is created for an unknown range.
    pub(crate) async fn while_creating<T>(&self, create: impl Future<Output = T>) -> T {
        self.creating.store(true, Ordering::Release);
        let created = create.await;
        self.creating.store(false, Ordering::Release);
        created
    }

    /// Drops all replicas at shutdown.
    pub(crate) fn clear(&self) {
        self.by_id.clear();
        self.forget_sorted();
    }

    pub(crate) fn replica(&self, range: RangeId) -> Option<Arc<Replica>> {
        self.by_id.get(&range).map(|replica| replica.clone())
    }

    /// All replicas, sorted by range id. The iteration order of the hash map must never affect behaviour.
    pub(crate) fn replicas(&self) -> Arc<[Arc<Replica>]> {
        let mut sorted = self.sorted.lock();
        let list = sorted.get_or_insert_with(|| {
            let mut all: Vec<Arc<Replica>> =
                self.by_id.iter().map(|entry| entry.value().clone()).collect();
            all.sort_unstable_by_key(|replica| replica.range_id());
            all.into()
        });
        list.clone()
    }

    /// The replicas that have a Raft instance, sorted by range id. Quiesced and resting replicas are not visited.
    pub(crate) fn active_replicas(&self) -> Vec<Arc<Replica>> {
        self.context.map_active(|range| self.replica(range))
    }

    /// Clears the sorted cache after a change.
    fn forget_sorted(&self) {
        *self.sorted.lock() = None;
    }

    /// Creates and registers a replica. `prepare` runs before any other task can find it.
    pub(crate) fn register(
        &self,
        host: &Arc<dyn Host>,
        record: ReplicaRecord,
        applied: AppliedRecord,
        prepare: impl FnOnce(&Arc<Replica>),
    ) -> Arc<Replica> {
        for member in &record.descriptor.replicas {
            self.context.note_peer(member.store);
        }
        let (range, initialised) = (record.descriptor.id, record.initialised);
        let replica = Replica::new(self.context.clone(), host.clone(), record, applied);
        prepare(&replica);
        self.context.note_leader_change();
        if let Some(before) = self.by_id.insert(range, replica.clone()) {
            // Both would write the same log and vote, so neither runs until the node restarts.
            replica.lifecycle().retire();
            before.stop_after_violation("the store has a second replica of this range");
        }
        self.forget_sorted();
        if initialised && range != RangeId::PLACEMENT {
            self.map.write().insert(replica.descriptor());
        }
        replica
    }

    /// Removes a replica and its keys.
    pub(crate) fn forget(&self, replica: &Arc<Replica>) {
        let range = replica.range_id();
        self.by_id.remove(&range);
        self.forget_sorted();
        if replica.is_initialised() && range != RangeId::PLACEMENT {
            self.map.write().remove(range);
        }
    }

    /// Registers a replica whose initial state is written, and starts it in the given role. `parent` is the
    /// replica that it was split from.
    pub(crate) fn add_replica(
        &self,
        host: &Arc<dyn Host>,
        seed: &InitialState,
        applied: AppliedRecord,
        begin: InitialRole,
        parent: Option<&Replica>,
    ) {
        // This runs before another task can wake the replica.
        let prepare = |replica: &Arc<Replica>| {
            if let Some(parent) = parent.filter(|_| !mutant!("split-forgets-commits")) {
                replica.history_state().inherit(parent.history_state());
            }
            if let Some(parent) = parent.filter(|_| !mutant!("split-forgets-absence")) {
                replica.retention().inherit(parent.retention());
            }
            if !seed.keep_vote {
                replica.leadership().recall_leader(seed.vote());
            }
            match begin {
                InitialRole::LeadQuiesced => {
                    _ = replica.leadership().lead_quiesced(seed.term, replica.lifecycle())
                }
                InitialRole::Follow(incarnation) if !seed.keep_vote => {
                    replica.leadership().expect_leader(incarnation, replica.now_ms())
                }
                InitialRole::Follow(_) | InitialRole::Wait | InitialRole::Lead => {}
            }
        };
        let replica = self.register(host, seed.record.clone(), applied, prepare);
        self.context.observer.range_changed(replica.descriptor());
        match begin {
            InitialRole::LeadQuiesced => {
                let (range, leader) = (replica.range_id(), replica.leader().leader);
                self.context.observer.leader_changed(range, leader, seed.term, true);
            }
            InitialRole::Lead => self.context.runtime.spawn(Box::pin(async move {
                if let Err(error) = replica.build(true).await {
                    error.log(replica.range_id(), "cannot start as leader");
                }
            })),
            InitialRole::Follow(_) | InitialRole::Wait if replica.has_live_leader() => {}
            InitialRole::Follow(_) | InitialRole::Wait => self.context.note_leader_change(),
        }
    }
}
