//! Node metadata that persists across restarts: the store's identity, the bootstrap plan by which it joined, the
//! progress of an initialisation that it coordinates, and the addresses of the other stores.
//!
//! The records live in [`Cf::State`] under keys that begin with `0xFF`, after the keys of all ranges.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_engine::{Engine, EngineError, EngineSnapshot, IDENTITY_KEY, StoreIdentity, identity};
use cribwork_placement::BootstrapPlan;
use cribwork_proto::cribwork::security::Policy;
use cribwork_types::codec::{Reader, put_bytes};
use cribwork_types::{Cf, ClusterId, CodecError, FeatureLevel, StoreId, WriteBatch};
use prost::Message;

use crate::{AddressBook, ServerError, StoreInfo};

#[cfg(test)]
mod fuzz;

/// The bootstrap plan by which this node became, or is about to become, a member.
const PLAN_KEY: &[u8] = b"\xFFplan";
/// One byte, [`INIT_BEGUN`] or [`INIT_FINISHED`]. Present if this node coordinates the cluster's initialisation.
const INIT_KEY: &[u8] = b"\xFFinit";
/// Key prefix, followed by a big-endian store id; the value is empty. Present if that store has accepted the plan of
/// the initialisation that this node coordinates.
const ACCEPTED_PLAN_KEY: &[u8] = b"\xFFinit-has-part";
/// Empty value. Present once this node has created the ranges that the plan assigns to it.
const RANGES_CREATED_KEY: &[u8] = b"\xFFranges-made";
/// The other stores and their addresses.
const STORES_KEY: &[u8] = b"\xFFstores";
/// The big-endian id of this store's former cluster. Present while a loss-of-quorum recovery has written to this store
/// but perhaps not to all others.
const RECOVERY_KEY: &[u8] = b"\xFFrecovery";
/// The node's copy of the security policy, in protobuf. Absent until the policy first changes.
const POLICY_KEY: &[u8] = b"\xFFsecurity";

const INIT_BEGUN: u8 = 1;
const INIT_FINISHED: u8 = 2;
const STORES_VERSION: u8 = 1;
/// Encoded size of a store whose strings are all empty: its id and four lengths.
const STORE_BYTES_MIN: usize = 24;

fn accepted_plan_key(store: StoreId) -> Vec<u8> {
    [ACCEPTED_PLAN_KEY, &store.get().to_be_bytes()].concat()
}

/// Progress of an initialisation that this node coordinates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitProgress {
    /// This node has not received `init`.
    None,
    /// The plan is persisted, but some nodes may not have accepted it yet.
    Begun,
    /// Every node has accepted the plan.
    Finished,
}

/// Reads and writes the node's metadata. Every write except `save_stores` is durable when it returns.
pub struct NodeRecords {
    engine: Arc<dyn Engine>,
}

impl NodeRecords {
    pub fn new(engine: Arc<dyn Engine>) -> Self {
        Self { engine }
    }

    pub fn identity(&self) -> Result<Option<StoreIdentity>, ServerError> {
        Ok(identity(&*self.engine)?)
    }

    /// Records that the cluster uses `level`, so that no older build opens this store.
    pub fn require_level(&self, level: FeatureLevel) -> Result<(), ServerError> {
        Ok(self.engine.require_level(level)?)
    }

    /// The persisted plan, whether or not this node is a member yet.
    pub fn plan(&self) -> Result<Option<BootstrapPlan>, ServerError> {
        let bytes = self.engine.get(Cf::State, PLAN_KEY)?;
        Ok(bytes.map(BootstrapPlan::decode).transpose()?)
    }

    /// Makes this node a member by writing its identity and the plan atomically.
    pub fn join(&self, identity: &StoreIdentity, plan: &BootstrapPlan) -> Result<(), ServerError> {
        let mut batch = WriteBatch::new();
        batch.put(Cf::State, IDENTITY_KEY, identity.encode());
        batch.put(Cf::State, PLAN_KEY, plan.encode());
        self.write(&batch)
    }

    /// Increments the store's boot count.
    ///
    /// # Errors
    /// [`ServerError::RecoveryUnfinished`] if a loss-of-quorum recovery has not finished on all stores.
    pub fn increment_boot_count(&self, identity: &mut StoreIdentity) -> Result<(), ServerError> {
        // If this store accepted writes now, it would diverge from the stores that the recovery has not reached.
        if self.engine.get(Cf::State, RECOVERY_KEY)?.is_some() {
            return Err(ServerError::RecoveryUnfinished);
        }
        identity.boot_count += 1;
        let mut batch = WriteBatch::new();
        batch.put(Cf::State, IDENTITY_KEY, identity.encode());
        self.write(&batch)
    }

    /// Persists the plan of an initialisation. This must happen before the plan is sent to any node.
    pub fn begin_init(&self, plan: &BootstrapPlan) -> Result<(), ServerError> {
        let mut batch = WriteBatch::new();
        batch.put(Cf::State, PLAN_KEY, plan.encode());
        batch.put(Cf::State, INIT_KEY, vec![INIT_BEGUN]);
        self.write(&batch)
    }

    /// Deletes a plan that no node has accepted or ever will.
    pub fn abandon_init(&self) -> Result<(), ServerError> {
        let mut batch = WriteBatch::new();
        batch.delete(Cf::State, PLAN_KEY);
        batch.delete(Cf::State, INIT_KEY);
        self.write(&batch)
    }

    pub fn finish_init(&self) -> Result<(), ServerError> {
        let mut batch = WriteBatch::new();
        batch.put(Cf::State, INIT_KEY, vec![INIT_FINISHED]);
        self.write(&batch)
    }

    /// Records that `store` has accepted the plan. If that node later turns up without it, it has lost its data and
    /// must not be given the same store id again.
    pub fn record_accepted_plan(&self, store: StoreId) -> Result<(), ServerError> {
        let mut batch = WriteBatch::new();
        batch.put(Cf::State, accepted_plan_key(store), Bytes::new());
        self.write(&batch)
    }

    pub fn has_accepted_plan(&self, store: StoreId) -> Result<bool, ServerError> {
        Ok(self.engine.get(Cf::State, &accepted_plan_key(store))?.is_some())
    }

    pub fn init_progress(&self) -> Result<InitProgress, ServerError> {
        let value = self.engine.get(Cf::State, INIT_KEY)?;
        match value.as_deref() {
            None => Ok(InitProgress::None),
            Some([INIT_BEGUN]) => Ok(InitProgress::Begun),
            Some([INIT_FINISHED]) => Ok(InitProgress::Finished),
            Some(_) => {
                Err(CodecError::Malformed { what: "init progress", why: "unknown value" }.into())
            }
        }
    }

    pub fn ranges_created(&self) -> Result<bool, ServerError> {
        Ok(self.engine.get(Cf::State, RANGES_CREATED_KEY)?.is_some())
    }

    pub fn set_ranges_created(&self) -> Result<(), ServerError> {
        let mut batch = WriteBatch::new();
        batch.put(Cf::State, RANGES_CREATED_KEY, Bytes::new());
        self.write(&batch)
    }

    pub fn policy(&self) -> Result<Policy, ServerError> {
        let policy = Policy::decode(self.engine.get(Cf::State, POLICY_KEY)?.unwrap_or_default());
        Ok(policy
            .map_err(|_| CodecError::Malformed { what: "security policy", why: "not protobuf" })?)
    }

    pub fn save_policy(&self, policy: &Policy) -> Result<(), ServerError> {
        let mut batch = WriteBatch::new();
        batch.put(Cf::State, POLICY_KEY, policy.encode_to_vec());
        self.write(&batch)
    }

    /// The last known list of stores.
    pub fn stores(&self) -> Result<Vec<StoreInfo>, ServerError> {
        let bytes = self.engine.get(Cf::State, STORES_KEY)?;
        Ok(bytes.map(decode_stores).transpose()?.unwrap_or_default())
    }

    /// Persists the list of stores without a sync: losing the write only leaves older address hints.
    pub fn save_stores(&self, stores: &[StoreInfo]) -> Result<(), EngineError> {
        let mut batch = WriteBatch::new();
        batch.put(Cf::State, STORES_KEY, encode_stores(stores));
        self.engine.write(&batch)
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), ServerError> {
        self.engine.write(batch)?;
        Ok(self.engine.sync()?)
    }
}

/// The persisted metadata of a stopped node.
pub struct PersistedNode {
    pub identity: StoreIdentity,
    /// The last known stores, or else those of the plan.
    pub stores: Vec<StoreInfo>,
    /// The store's former cluster, if a recovery was interrupted.
    pub former: Option<ClusterId>,
    plan: BootstrapPlan,
}

impl PersistedNode {
    pub fn read(snapshot: &dyn EngineSnapshot) -> Result<Self, ServerError> {
        let get = |key: &[u8]| snapshot.get(Cf::State, key);
        let identity = get(IDENTITY_KEY)?.map(StoreIdentity::decode).transpose()?;
        let plan = get(PLAN_KEY)?.map(BootstrapPlan::decode).transpose()?;
        let (Some(identity), Some(plan)) = (identity, plan) else {
            return Err(ServerError::Uninitialised);
        };
        // The store list is only persisted once it differs from the plan.
        let persisted = get(STORES_KEY)?.map(decode_stores).transpose()?;
        let stores = persisted.unwrap_or_else(|| AddressBook::from_plan(&plan).all());
        let former = get(RECOVERY_KEY)?.map(decode_former).transpose()?;
        Ok(Self { identity, stores, former, plan })
    }

    /// Adds to `batch` the writes that move this store into `cluster`, whose placement group is on store `placement`.
    pub fn move_to(&self, cluster: ClusterId, placement: StoreId, batch: &mut WriteBatch) {
        let identity = StoreIdentity { cluster, ..self.identity };
        let placement_members = vec![placement];
        let plan = BootstrapPlan { cluster, placement_members, ..self.plan.clone() };
        let former = self.former.unwrap_or(self.identity.cluster);
        batch.put(Cf::State, IDENTITY_KEY, identity.encode());
        batch.put(Cf::State, PLAN_KEY, plan.encode());
        batch.put(Cf::State, RECOVERY_KEY, former.get().to_be_bytes().to_vec());
        // Whatever the plan says, an unfinished initialisation of the former cluster must not be resumed.
        batch.put(Cf::State, INIT_KEY, vec![INIT_FINISHED]);
        batch.put(Cf::State, RANGES_CREATED_KEY, Bytes::new());
    }
}

/// Clears the recovery marker, once a recovery has written to all stores.
pub fn end_recovery(engine: &dyn Engine) -> Result<(), ServerError> {
    let mut batch = WriteBatch::new();
    batch.delete(Cf::State, RECOVERY_KEY);
    engine.write(&batch)?;
    Ok(engine.sync()?)
}

fn decode_former(bytes: Bytes) -> Result<ClusterId, CodecError> {
    let mut reader = Reader::new("former cluster", bytes);
    let cluster = ClusterId(reader.u64()?);
    reader.finish()?;
    Ok(cluster)
}

/// `version u8, count u32`, then of each store `id u64` and, with their lengths, address, HTTP
/// address, zone and name of the state.
fn encode_stores(stores: &[StoreInfo]) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(STORES_VERSION);
    out.put_u32(stores.len() as u32);
    for store in stores {
        out.put_u64(store.id.get());
        for text in [&*store.address, &*store.http, &*store.zone, store.state.name()] {
            put_bytes(&mut out, text.as_bytes());
        }
    }
    out.freeze()
}

fn decode_stores(bytes: Bytes) -> Result<Vec<StoreInfo>, CodecError> {
    let mut reader = Reader::new("list of stores", bytes);
    reader.version(STORES_VERSION)?;
    let count = reader.count(STORE_BYTES_MIN)?;
    let mut stores = Vec::with_capacity(count);
    for _ in 0..count {
        let id = StoreId(reader.u64()?);
        let mut text = || {
            let bytes = reader.bytes()?;
            String::from_utf8(bytes.to_vec()).map_err(|_| reader.malformed("text is not UTF-8"))
        };
        let (address, http, zone, state) = (text()?, text()?, text()?, text()?);
        let state = StoreInfo::state_named(&state);
        stores.push(StoreInfo { id, address, http, zone, state });
    }
    reader.finish()?;
    Ok(stores)
}

#[cfg(test)]
mod tests {
    use cribwork_engine::MemoryEngine;
    use cribwork_placement::{PlannedStore, StoreState};

    use super::*;

    fn plan() -> BootstrapPlan {
        let store =
            PlannedStore { id: StoreId(1), address: "a:1".to_owned(), http: "a:2".to_owned() };
        BootstrapPlan::make(ClusterId(7), vec![store], 2).unwrap()
    }

    #[test]
    fn what_was_written_survives_a_crash() {
        let engine = MemoryEngine::new();
        let records = NodeRecords::new(engine.clone());
        assert_eq!(records.identity().unwrap(), None);
        assert_eq!(records.init_progress().unwrap(), InitProgress::None);
        records.begin_init(&plan()).unwrap();
        let mut identity =
            StoreIdentity { cluster: ClusterId(7), store: StoreId(1), boot_count: 1 };
        let crashed = NodeRecords::new(engine.crash());
        assert_eq!(crashed.plan().unwrap(), Some(plan()));
        assert_eq!(crashed.init_progress().unwrap(), InitProgress::Begun);
        assert_eq!(crashed.identity().unwrap(), None, "a plan alone is not membership");

        records.join(&identity, &plan()).unwrap();
        records.increment_boot_count(&mut identity).unwrap();
        records.set_ranges_created().unwrap();
        records.finish_init().unwrap();
        let crashed = NodeRecords::new(engine.crash());
        assert_eq!(crashed.identity().unwrap().map(|identity| identity.boot_count), Some(2));
        assert_eq!(crashed.init_progress().unwrap(), InitProgress::Finished);
        assert!(crashed.ranges_created().unwrap());
        assert!(!crashed.has_accepted_plan(StoreId(2)).unwrap());
        crashed.record_accepted_plan(StoreId(2)).unwrap();
        assert!(
            crashed.has_accepted_plan(StoreId(2)).unwrap()
                && !crashed.has_accepted_plan(StoreId(3)).unwrap()
        );
    }

    #[test]
    fn an_abandoned_plan_leaves_a_fresh_node() {
        let records = NodeRecords::new(MemoryEngine::new());
        records.begin_init(&plan()).unwrap();
        records.abandon_init().unwrap();
        assert_eq!(records.plan().unwrap(), None);
        assert_eq!(records.init_progress().unwrap(), InitProgress::None);
    }

    #[test]
    fn a_store_that_moves_to_another_cluster_does_not_start_until_all_have_moved() {
        let engine = MemoryEngine::new();
        let records = NodeRecords::new(engine.clone());
        assert!(PersistedNode::read(&*engine.snapshot()).is_err(), "it belongs to no cluster yet");
        let identity = StoreIdentity { cluster: ClusterId(7), store: StoreId(1), boot_count: 4 };
        records.join(&identity, &plan()).unwrap();
        for cluster in [8, 9] {
            let node = PersistedNode::read(&*engine.snapshot()).unwrap();
            let mut batch = WriteBatch::new();
            node.move_to(ClusterId(cluster), StoreId(1), &mut batch);
            engine.write(&batch).unwrap();
            let moved = PersistedNode::read(&*engine.snapshot()).unwrap();
            assert_eq!(moved.former, Some(ClusterId(7)), "also if it is interrupted twice");
            assert_eq!(moved.identity, StoreIdentity { cluster: ClusterId(cluster), ..identity });
        }
        assert!(records.ranges_created().unwrap());
        assert_eq!(records.init_progress().unwrap(), InitProgress::Finished);
        let mut moved = records.identity().unwrap().unwrap();
        let refused = records.increment_boot_count(&mut moved).unwrap_err();
        assert!(matches!(refused, ServerError::RecoveryUnfinished), "{refused}");
        end_recovery(&*engine).unwrap();
        records.increment_boot_count(&mut moved).unwrap();
        assert_eq!(PersistedNode::read(&*engine.snapshot()).unwrap().former, None);
    }

    #[test]
    fn stores_round_trip_and_truncations_are_errors() {
        let records = NodeRecords::new(MemoryEngine::new());
        let store = StoreInfo {
            id: StoreId(3),
            address: "c:1".to_owned(),
            http: "c:2".to_owned(),
            zone: "z".to_owned(),
            state: StoreState::Draining,
        };
        assert_eq!(records.stores().unwrap(), []);
        records.save_stores(std::slice::from_ref(&store)).unwrap();
        assert_eq!(records.stores().unwrap(), std::slice::from_ref(&store));
        let bytes = encode_stores(&[store]);
        for length in 0..bytes.len() {
            assert!(decode_stores(bytes.slice(..length)).is_err(), "{length}");
        }
    }
}
