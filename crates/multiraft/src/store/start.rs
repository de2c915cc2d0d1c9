//! Start-up: loading the replicas from the engine, and creating the first ranges of a cluster.

use std::sync::Arc;

use cribwork_types::{Cf, RangeDescriptor, RangeId, ReplicaDescriptor, Timestamp, WriteBatch};

use crate::apply::{Applier, task};
use crate::context::StoreContext;
use crate::context::parts::{NodeParts, Sender};
use crate::error::RaftError;
use crate::format::initial_state::{InitialRole, InitialState};
use crate::format::records::{AppliedRecord, ReplicaRecord, decode_vote};
use crate::format::{keys, tombstone};
use crate::options::MultiRaftOptions;
use crate::raft::{OpenraftFactory, RaftRuntime, Services};
use crate::registry::Registry;
use crate::replica::Replica;
use crate::snapshot::{SnapshotManager, installation};
use crate::store::{MultiRaft, Node, ticker, watchdog};

/// Fills the registry. Returns the replicas that are no longer members of their ranges.
fn load(node: &Arc<Node>) -> Result<Vec<Arc<Replica>>, RaftError> {
    let (context, host) = (&node.context, node.as_host());
    context.lease_extension.load(context.engine.as_ref())?;
    let unfinished = installation::resume(context.engine.as_ref())?;
    let mut forgotten = Vec::new();
    let snapshot = context.engine.snapshot();
    let mut cursor = snapshot.cursor(Cf::State, &keys::all_replicas());
    let mut found = cursor.seek_to_first()?;
    while found {
        let record = ReplicaRecord::decode(bytes::Bytes::copy_from_slice(cursor.value()))?;
        let applied = match snapshot.get(Cf::State, &keys::applied(record.descriptor.id))? {
            Some(bytes) => AppliedRecord::decode(bytes)?,
            None => AppliedRecord::default(),
        };
        let range = record.descriptor.id;
        let replica = node.registry.register(&host, record, applied, |_| {});
        if replica.descriptor().replica(replica.replica_id()).is_none() {
            // The entry that removed it was applied, but the store crashed before destroying it.
            forgotten.push(replica.clone());
        }
        // An uninitialised replica may have voted too.
        if let Some(vote) = snapshot.get(Cf::Raft, &keys::vote(range))? {
            replica.leadership().recall_leader(decode_vote(vote)?);
        }
        found = cursor.next()?;
    }
    unfinished.damaged.iter().for_each(|installation| node.applier.mark_stalled(installation));
    unfinished
        .postponed
        .into_iter()
        .for_each(|installation| node.applier.install_when_space_allows(installation));
    for range in tombstone::tombstones(snapshot.as_ref())?.into_keys() {
        let here = node.registry.replica(range).is_some();
        let mut left = snapshot.cursor(Cf::Raft, &keys::whole_group(range));
        if !here && left.seek_to_first()? {
            // The range was merged away, but the store crashed before its instance was closed.
            tombstone::delete_log(context.engine.as_ref(), range)?;
        }
    }
    Ok(forgotten)
}

impl MultiRaft {
    /// Loads the replicas from the store in one scan. Builds no Raft instance.
    ///
    /// # Errors
    /// [`RaftError`] if the store cannot be read.
    pub fn open(options: MultiRaftOptions, parts: NodeParts) -> Result<Self, RaftError> {
        let context = StoreContext::new(options, parts);
        let registry = Registry::new(context.clone());
        let snapshots = SnapshotManager::new(&context.options, registry.clone());
        let (applier, jobs) = Applier::new(context.clone(), registry.clone());
        let services = Services { applier: applier.clone(), snapshots: snapshots.clone() };
        let factory = Box::new(OpenraftFactory::<RaftRuntime>::new(services));
        let node = Arc::new(Node { context, registry, snapshots, applier, factory });
        let removed = load(&node)?;
        if let Some(incoming) = node.context.engine.incoming() {
            incoming.align_files(node.registry.range_ends());
        }
        // The apply task runs on the node's runtime: passing work to another thread costs more than applying it
        // (measured).
        node.context.runtime.spawn(Box::pin(task::run(node.applier.clone(), jobs)));
        removed.iter().for_each(|replica| node.applier.remove(replica));
        let multi = Self { node };
        if !multi.replicas().is_empty() {
            multi.node.context.liveness.note_own_restart();
        }
        Ok(multi)
    }

    /// Connects the groups to the other nodes and starts the ticker and the watchdog.
    pub fn start(&self, sender: Arc<dyn Sender>) {
        if !self.node.context.connect(sender) {
            return;
        }
        // The ticker has its own thread in production, so that a busy node keeps sending heartbeats.
        let ticker = ticker::run(self.node.clone());
        self.node.context.runtime.spawn_worker("liveness", Box::pin(ticker));
        self.node.context.runtime.spawn_worker("watchdog", Box::pin(watchdog::run(self.clone())));
    }

    /// Creates this store's replica of a new range whose first leader is `leader`. The replica starts quiesced, even as
    /// leader. Does nothing if the range already exists here.
    ///
    /// # Errors
    /// [`RaftError::Refused`] if this store is not a member.
    pub async fn create_range(
        &self,
        descriptor: RangeDescriptor,
        leader: ReplicaDescriptor,
    ) -> Result<(), RaftError> {
        let range = descriptor.id;
        if self.node.registry.replica(range).is_some() {
            return Ok(());
        }
        self.create_ranges(vec![(descriptor, leader)]).await
    }

    /// Like [`MultiRaft::create_range`] for many ranges, with one durable write.
    ///
    /// # Errors
    /// As [`MultiRaft::create_range`].
    pub async fn create_ranges(
        &self,
        ranges: Vec<(RangeDescriptor, ReplicaDescriptor)>,
    ) -> Result<(), RaftError> {
        self.node.registry.while_creating(self.write_initial_states(ranges)).await
    }

    async fn write_initial_states(
        &self,
        ranges: Vec<(RangeDescriptor, ReplicaDescriptor)>,
    ) -> Result<(), RaftError> {
        let mut batch = WriteBatch::new();
        let mut made = Vec::new();
        for (descriptor, leader) in ranges {
            let range = descriptor.id;
            if self.node.registry.replica(range).is_some() {
                continue;
            }
            let mine = descriptor.replica_on(self.node.context.options.store).ok_or_else(|| {
                RaftError::Refused { range, why: "this store is not a member".into() }
            })?;
            let seed = InitialState {
                record: ReplicaRecord { id: mine.id, initialised: true, descriptor },
                leader: leader.id,
                term: 1,
                keep_vote: false,
                safe_point: Timestamp::ZERO,
                destroyed: None,
            };
            let applied = seed.write(&mut batch);
            let begin = match mine.id == leader.id {
                true if range == RangeId::PLACEMENT => InitialRole::Lead,
                true => InitialRole::LeadQuiesced,
                false => InitialRole::Follow(None),
            };
            made.push((seed, applied, begin));
        }
        if made.is_empty() {
            return Ok(());
        }
        self.node.context.writer.write_durable(batch).await?;
        for (seed, applied, begin) in made {
            self.node.registry.add_replica(&self.node.as_host(), &seed, applied, begin, None);
        }
        Ok(())
    }
}
