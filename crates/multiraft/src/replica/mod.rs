//! One replica: its descriptor, its applied state, its leadership, and the Raft instance behind it
//! while it is live.

pub(crate) mod compaction;
pub(crate) mod conf_change;
pub(crate) mod deferred_follower;
pub(crate) mod fence;
pub(crate) mod follower_read;
pub(crate) mod leader_discovery;
pub(crate) mod leadership;
pub(crate) mod load;
pub(crate) mod merge;
pub(crate) mod pending;
pub(crate) mod progress;
pub(crate) mod propose;
pub(crate) mod quiesce;
pub(crate) mod quiesced_election;
pub(crate) mod read;
pub(crate) mod split;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use cribwork_transport::Message;
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{
    Mutation, RangeDescriptor, RangeId, ReplicaId, RuntimeExt, StoreId, Timestamp, WriteBatch,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::apply::task::{Committed, Job};
use crate::error::RaftError;
use crate::format::log_id::VoteRecord;
use crate::format::records::{AppliedRecord, ReplicaRecord};
use crate::lease::fortification::Bond;
use crate::lease::quorum::Acks;
use crate::log::RangeLog;
use crate::options::WAKING_MESSAGES_MAX;
use crate::raft::Instance;
use crate::replica::leadership::LeaderSeen;
use crate::replica::load::LoadMeter;
use crate::replica::pending::FateTable;
use crate::replica::progress::OnTheirWay;
use crate::replica::propose::Batcher;
use crate::snapshot::RangeSnapshot;
use crate::store::NodeShared;
use crate::store::ticker::Campaigning;

/// For how many rows the deletion of an interval counts: nobody knows how many there were.
const ROWS_OF_AN_INTERVAL: u64 = 1 << 20;

/// Whether a replica holds a Raft instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// A descriptor only; the first need builds an instance.
    Cold,
    /// Runs.
    Live,
    /// Made by a message of a range that this store holds no data of yet: waits for a snapshot.
    Uninitialised,
}

impl ReplicaState {
    /// The word shown to people and scripts.
    pub const fn name(self) -> &'static str {
        match self {
            ReplicaState::Cold => "cold",
            ReplicaState::Live => "live",
            ReplicaState::Uninitialised => "uninitialised",
        }
    }
}

/// A vote that is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedVote {
    /// In which term.
    pub term: u64,
    /// For whom.
    pub candidate: ReplicaId,
    /// The candidate was elected, be it without this vote: a replica that voted for another one
    /// follows it.
    pub leads: bool,
}

pub(crate) struct LiveInstance {
    pub(crate) raft: Arc<dyn Instance>,
    pub(crate) log: Arc<RangeLog>,
    /// Index up to which [`Replica::trim_log`] may drop entries next time; zero for none.
    pub(crate) trim_to: AtomicU64,
}

/// One member of a range on this store.
pub struct Replica {
    shared: Arc<NodeShared>,
    range: RangeId,
    id: ReplicaId,
    descriptor: ArcSwap<RangeDescriptor>,
    initialised: AtomicBool,
    /// Written by the apply task only.
    pub(crate) applied: Mutex<AppliedRecord>,
    applied_index: AtomicU64,
    /// See [`Replica::safe_point`].
    safe_point: AtomicU64,
    pub(crate) fates: FateTable,
    pub(crate) batcher: Batcher,
    pub(crate) instance: ArcSwapOption<LiveInstance>,
    pub(crate) building: tokio::sync::Mutex<()>,
    /// Messages that came while the instance was being built or closed; `None` if it is neither.
    pub(crate) waking: Mutex<Option<VecDeque<(StoreId, Message)>>>,
    pub(crate) seen: Mutex<LeaderSeen>,
    /// Who acknowledged this leader lately.
    pub(crate) acks: Acks,
    /// Whom this replica has acknowledged.
    pub(crate) bond: Bond,
    /// Entries up to this index are needed by nobody but members that are hopelessly behind; 0 if
    /// the log is not too long.
    pub(crate) shrink_to: AtomicU64,
    /// Snapshots that are being sent.
    pub(crate) sending: AtomicU32,
    /// Until their receivers have caught up, the log may take as many bytes as their data.
    pub(crate) log_room: AtomicU64,
    /// How far they have got.
    pub(crate) progress: Mutex<OnTheirWay>,
    /// The term in which this replica leads and has applied all that earlier leaders committed; 0 if it does not.
    pub(crate) serving_term: AtomicU64,
    /// The last term that this replica led and will never lead again, whatever it finds on disk.
    pub(crate) resigned_term: AtomicU64,
    /// A leader that may be alone is finding out.
    pub(crate) doubting: AtomicBool,
    /// Splits proposed by this leader whose fate is open: no read is served meanwhile.
    pub(crate) fences: AtomicU32,
    /// The store that leadership is being handed to; 0 for none.
    pub(crate) handing_over_to: AtomicU64,
    /// Held while this leader changes its members.
    pub(crate) changing: tokio::sync::Mutex<()>,
    /// This replica is no member any more: nothing starts it again.
    pub(crate) removing: AtomicBool,
    /// Nothing of the range is read or written: it is about to be absorbed by its neighbour.
    pub(crate) frozen: AtomicBool,
    /// The range that has absorbed this one.
    pub(crate) absorbed_by: Mutex<Option<RangeId>>,
    pub(crate) changed: Notify,
    /// Entries were applied.
    pub(crate) applied_more: Notify,
    /// Runtime clock, milliseconds: last read, last proposal, and last wait for a leader.
    pub(crate) last_read_ms: AtomicU64,
    pub(crate) last_write_ms: AtomicU64,
    pub(crate) last_wait_ms: AtomicU64,
    /// The same of the last time that somebody waited for what followers of this leader apply.
    pub(crate) followers_awaited_ms: AtomicU64,
    /// Runtime clock, milliseconds: last message of another member, and when the instance was built.
    pub(crate) last_message_ms: AtomicU64,
    pub(crate) live_since_ms: AtomicU64,
    /// This replica is a cold leader, and leads on in its term when it is built next.
    pub(crate) resumes: AtomicBool,
    /// The last vote that this replica has given since it had an instance.
    pub(crate) cold_vote: Mutex<Option<VoteRecord>>,
    /// Stores whose members may not know that it was elected since then.
    pub(crate) absent: Mutex<Vec<StoreId>>,
    /// Bytes of the commands applied since the process started.
    pub(crate) written: AtomicU64,
    /// How many of them before the instance was built.
    pub(crate) written_before: AtomicU64,
    load: LoadMeter,
    /// Rows that they deleted.
    deleted: AtomicU64,
    /// Applied index when the driver last looked at the log.
    looked_at: AtomicU64,
    pub(crate) campaigning: Mutex<Campaigning>,
}

impl Replica {
    pub(crate) fn new(
        shared: Arc<NodeShared>,
        record: ReplicaRecord,
        applied: AppliedRecord,
    ) -> Arc<Self> {
        Arc::new(Self {
            shared,
            range: record.descriptor.id,
            id: record.id,
            descriptor: ArcSwap::from_pointee(record.descriptor),
            initialised: AtomicBool::new(record.initialised),
            applied_index: AtomicU64::new(applied.position.map_or(0, |at| at.index)),
            safe_point: AtomicU64::new(applied.safe_point.get()),
            fates: FateTable::default(),
            batcher: Batcher::default(),
            instance: ArcSwapOption::empty(),
            building: tokio::sync::Mutex::new(()),
            waking: Mutex::new(None),
            seen: Mutex::new(LeaderSeen::default()),
            acks: Acks::default(),
            bond: Bond::default(),
            shrink_to: AtomicU64::new(0),
            sending: AtomicU32::new(0),
            log_room: AtomicU64::new(0),
            progress: Mutex::default(),
            serving_term: AtomicU64::new(0),
            resigned_term: AtomicU64::new(0),
            doubting: AtomicBool::new(false),
            fences: AtomicU32::new(0),
            handing_over_to: AtomicU64::new(0),
            changing: tokio::sync::Mutex::new(()),
            removing: AtomicBool::new(false),
            frozen: AtomicBool::new(applied.is_frozen()),
            absorbed_by: Mutex::new(None),
            applied: Mutex::new(applied),
            changed: Notify::new(),
            applied_more: Notify::new(),
            last_read_ms: AtomicU64::new(0),
            last_write_ms: AtomicU64::new(0),
            last_wait_ms: AtomicU64::new(0),
            followers_awaited_ms: AtomicU64::new(0),
            last_message_ms: AtomicU64::new(0),
            live_since_ms: AtomicU64::new(0),
            resumes: AtomicBool::new(false),
            cold_vote: Mutex::default(),
            absent: Mutex::default(),
            written: AtomicU64::new(0),
            written_before: AtomicU64::new(0),
            load: LoadMeter::default(),
            deleted: AtomicU64::new(0),
            looked_at: AtomicU64::new(0),
            campaigning: Mutex::new(Campaigning::default()),
        })
    }

    pub(crate) fn shared(&self) -> &Arc<NodeShared> {
        &self.shared
    }

    /// The range.
    pub fn range_id(&self) -> RangeId {
        self.range
    }

    /// This member's id.
    pub fn replica_id(&self) -> ReplicaId {
        self.id
    }

    /// Bounds, epoch and members as applied here.
    pub fn descriptor(&self) -> Arc<RangeDescriptor> {
        self.descriptor.load_full()
    }

    /// Index of the last applied entry.
    pub fn applied_index(&self) -> u64 {
        self.applied_index.load(Ordering::Acquire)
    }

    /// Whether the replica runs.
    pub fn state(&self) -> ReplicaState {
        match (self.initialised.load(Ordering::Acquire), self.live()) {
            (false, _) => ReplicaState::Uninitialised,
            (true, Some(_)) => ReplicaState::Live,
            (true, None) => ReplicaState::Cold,
        }
    }

    /// Bytes of commands that were applied here since the process started: how much there is to look at
    /// again for whoever estimates sizes.
    pub fn written_bytes(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Where whoever serves requests of this range counts them.
    pub fn load(&self) -> &LoadMeter {
        &self.load
    }

    /// The last vote that this replica has made durable since its instance was built or closed. For observers.
    pub fn saved_vote(&self) -> Option<SavedVote> {
        let saved = self.live().map_or(*self.cold_vote.lock(), |live| live.log.saved_vote());
        let VoteRecord { term, candidate, committed } = saved?;
        Some(SavedVote { term, candidate, leads: committed })
    }

    /// Term and index up to which this replica's leader was told, since the instance was built, that
    /// everything is durable here. For observers.
    pub fn acknowledged_log(&self) -> Option<(u64, u64)> {
        self.live()?.log.acked().map(|at| (at.term, at.index))
    }

    /// False as long as the replica waits for its first data: [`ReplicaState::Uninitialised`].
    pub fn is_initialised(&self) -> bool {
        self.initialised.load(Ordering::Acquire)
    }

    pub(crate) fn applied_record(&self) -> AppliedRecord {
        self.applied.lock().clone()
    }

    /// Below this, versions of the range may be gone: a snapshot of the store that was taken before this
    /// call began holds all that a read at this timestamp or later needs.
    pub fn safe_point(&self) -> Timestamp {
        Timestamp(self.safe_point.load(Ordering::SeqCst))
    }

    /// Called before anything is written that the safe point allows to be gone, so that no snapshot comes
    /// before it.
    pub(crate) fn note_safe_point(&self, applied: &AppliedRecord) {
        self.safe_point.fetch_max(applied.safe_point.get(), Ordering::SeqCst);
    }

    /// Rows deleted here since the process started, whether they were there or not; a deletion of an interval counts
    /// for many.
    pub fn deleted_rows(&self) -> u64 {
        self.deleted.load(Ordering::Relaxed)
    }

    /// Counts what `write` deletes.
    pub(crate) fn note_deletions(&self, write: &WriteBatch) {
        let rows = write.mutations.iter().map(|mutation| match mutation {
            Mutation::Put { .. } => 0,
            Mutation::Delete { .. } => 1,
            Mutation::DeleteRange { .. } => ROWS_OF_AN_INTERVAL,
        });
        self.deleted.fetch_add(rows.sum(), Ordering::Relaxed);
    }

    /// Takes over what the apply task wrote.
    pub(crate) fn publish(&self, applied: AppliedRecord, descriptor: Option<Arc<RangeDescriptor>>) {
        if self.frozen.swap(applied.is_frozen(), Ordering::SeqCst) != applied.is_frozen() {
            self.changed.notify_waiters();
        }
        let position = applied.position;
        // Before the descriptor: who sees a joint membership there may end it at once, and until then a lease
        // has to count both sets.
        *self.applied.lock() = applied;
        if let Some(descriptor) = descriptor {
            descriptor.replicas.iter().for_each(|member| self.shared.note_peer(member.store));
            self.descriptor.store(descriptor);
            self.initialised.store(true, Ordering::Release);
        }
        if let Some(position) = position {
            self.applied_index.store(position.index, Ordering::Release);
            self.applied_more.notify_waiters();
        }
    }

    pub(crate) fn live(&self) -> Option<Arc<LiveInstance>> {
        self.instance.load_full()
    }

    /// The instance, built from disk if the replica is cold.
    pub(crate) async fn instance(self: &Arc<Self>) -> Result<Arc<LiveInstance>, RaftError> {
        if let Some(live) = self.live() {
            return Ok(live);
        }
        Box::pin(self.build(has(Bug::SameTermRestore))).await
    }

    /// Builds the instance unless there is one. `restore` lets a leader resume its term: only for
    /// the first start of a replica whose seeds this process has just written. A leader that went cold
    /// in this process resumes in any case.
    pub(crate) async fn build(
        self: &Arc<Self>,
        restore: bool,
    ) -> Result<Arc<LiveInstance>, RaftError> {
        let _one_builder = self.building.lock().await;
        if let Some(live) = self.live() {
            return Ok(live);
        }
        if self.shared.is_stopping() {
            return Err(RaftError::Shutdown);
        }
        if self.removing.load(Ordering::Acquire) || self.shared.is_installing(self.range) {
            return Err(self.gone());
        }
        let log = self.open_log()?;
        let restore = restore || self.resumes.load(Ordering::Acquire);
        let raft = self.shared.factory.build(self.clone(), log.clone(), restore).await?;
        self.resumes.store(false, Ordering::Release);
        *self.cold_vote.lock() = None;
        *self.absent.lock() = Vec::new();
        self.live_since_ms.store(self.now_ms(), Ordering::Relaxed);
        self.written_before.store(self.written_bytes(), Ordering::Relaxed);
        let live = Arc::new(LiveInstance { raft, log, trim_to: AtomicU64::new(0) });
        self.instance.store(Some(live.clone()));
        self.shared.live.lock().insert(self.range);
        self.shared.metrics.live_replicas.inc();
        self.changed.notify_waiters();
        Ok(live)
    }

    /// For who holds `building` and has found no instance: there is one open log at a time.
    pub(crate) fn open_log(&self) -> Result<Arc<RangeLog>, RaftError> {
        let NodeShared { engine, writer, tails, .. } = &*self.shared;
        // A log takes what it finds for durable. A vote whose sync has failed would be given without another.
        writer.check_open()?;
        RangeLog::open(self.range, engine.clone(), writer.clone(), tails.clone())
            .map_err(|error| RaftError::Engine(error.to_string()))
    }

    /// Hands a message to the instance, in the order of arrival; builds the instance if the replica
    /// is cold.
    pub(crate) fn deliver(self: &Arc<Self>, from: StoreId, message: Message) {
        {
            let mut waking = self.waking.lock();
            self.last_message_ms.store(self.now_ms(), Ordering::Relaxed);
            if let Some(waiting) = waking.as_mut() {
                if waiting.len() < WAKING_MESSAGES_MAX {
                    waiting.push_back((from, message));
                } else {
                    self.shared.refuse(from, &message);
                }
                return;
            }
            match self.live() {
                None => *waking = Some(VecDeque::from([(from, message)])),
                Some(live) => {
                    drop(waking);
                    return live.raft.deliver(from, message);
                }
            }
        }
        self.build_and_deliver();
    }

    /// Builds the instance in the background.
    pub(crate) fn wake(self: &Arc<Self>) {
        let mut waking = self.waking.lock();
        if waking.is_none() {
            *waking = Some(VecDeque::new());
            drop(waking);
            self.build_and_deliver();
        }
    }

    /// Builds the instance in the background, and hands it the messages that wait.
    pub(crate) fn build_and_deliver(self: &Arc<Self>) {
        let replica = self.clone();
        self.shared.runtime.spawn(Box::pin(async move {
            let built = replica.instance().await;
            // That a snapshot of it is not in place yet was said once.
            if let Err(error) = &built
                && !replica.shared.is_installing(replica.range)
            {
                error.log(replica.range, "cannot start the replica");
            }
            loop {
                let mut waking = replica.waking.lock();
                let Some((from, message)) = waking.as_mut().and_then(VecDeque::pop_front) else {
                    *waking = None;
                    return;
                };
                drop(waking);
                match &built {
                    Ok(live) => live.raft.deliver(from, message),
                    Err(_) => replica.shared.refuse(from, &message),
                }
            }
        }));
    }

    /// Closes the instance: refuse work, let the log writer and the apply task finish what they
    /// have, forget. The replica is cold then.
    pub(crate) async fn close(self: &Arc<Self>) -> Result<(), RaftError> {
        self.close_if(|_| true).await
    }

    /// As [`Replica::close`], if the instance is still the one that `which` means.
    pub(crate) async fn close_if(
        self: &Arc<Self>,
        which: impl FnOnce(&Arc<LiveInstance>) -> bool,
    ) -> Result<(), RaftError> {
        let _no_builder = self.building.lock().await;
        let Some(live) = self.live().filter(which) else {
            return Ok(());
        };
        self.serving_term.store(0, Ordering::Release);
        if has(Bug::GenerationsOverlap) {
            std::mem::forget(live);
            self.shared.metrics.live_replicas.dec();
        } else {
            self.finish_instance(&live).await?;
        }
        self.instance.store(None);
        self.forget_own_leadership();
        self.changed.notify_waiters();
        Ok(())
    }

    /// Stops an instance, and lets the log writer and the apply task finish what they have of it.
    pub(crate) async fn finish_instance(&self, live: &LiveInstance) -> Result<(), RaftError> {
        live.raft.shutdown().await;
        if !self.fates.is_empty() {
            // What the apply task has been handed is committed, and refused once the log is closed. This waits for
            // nothing that the barrier below would not wait for, which meets the same errors.
            let _ = self.shared.apply_barrier().await;
        }
        live.log.close();
        self.shared.writer.barrier().await?;
        self.shared.apply_barrier().await?;
        if self.installed().await {
            // Whoever is built next tells its leader that it has all of that.
            self.shared.writer.barrier().await?;
        }
        self.shared.live.lock().remove(&self.range);
        self.shared.metrics.live_replicas.dec();
        Ok(())
    }

    /// How long ago a majority was sent what it has acknowledged since, to this leader of `term`.
    /// `None` if none has.
    pub(crate) fn quorum_age(&self, term: u64) -> Option<Duration> {
        let now = self.shared.runtime.now();
        Some(now.saturating_sub(self.quorum_sent(term, now)?))
    }

    /// True if a majority that acknowledged this leader of `term` is bound to it still.
    pub(crate) fn is_supported(&self, term: u64) -> bool {
        let (support, now) = (&self.shared.support, self.shared.runtime.now());
        let members = &self.applied.lock().members.voter_sets;
        self.acks
            .are_supported(term, self.id, members, |store, stamp| support.holds(store, stamp, now))
    }

    fn quorum_sent(&self, term: u64, now: Duration) -> Option<Duration> {
        self.acks.quorum_sent(term, self.id, now, &self.applied.lock().members.voter_sets)
    }

    /// Waits until a majority has acknowledged to this leader of `term` something that was sent at
    /// `since` or later. False if that takes until `deadline`.
    pub(crate) async fn acknowledged(
        &self,
        term: u64,
        since: Duration,
        deadline: Duration,
    ) -> bool {
        loop {
            let next = self.acks.next();
            let now = self.shared.runtime.now();
            if self.quorum_sent(term, now).is_some_and(|sent| sent >= since) {
                return true;
            }
            let left = deadline.saturating_sub(now);
            if left.is_zero() || self.shared.runtime.timeout(left, next).await.is_err() {
                return false;
            }
        }
    }

    /// True if a member that still needs the entry at `from` stands in the way of cutting a log that
    /// is far too long: it is to get a snapshot instead.
    pub(crate) fn log_must_shrink(&self, from: u64) -> bool {
        from < self.shrink_to.load(Ordering::Relaxed)
    }

    /// Hands committed entries of `log` to the node's apply task and waits until they are applied.
    pub(crate) async fn apply(
        self: &Arc<Self>,
        log: Arc<RangeLog>,
        entries: Vec<Committed>,
    ) -> Result<(), RaftError> {
        let (done, applied) = oneshot::channel();
        let job = Job::Entries { replica: self.clone(), log, entries, done };
        self.shared.submit_apply(job).await?;
        applied.await.map_err(|_| RaftError::Shutdown)?
    }

    /// Replaces this replica's data by a snapshot, which came to the instance with this `log`.
    pub(crate) async fn install(
        self: &Arc<Self>,
        log: Arc<RangeLog>,
        applied: AppliedRecord,
        snapshot: RangeSnapshot,
    ) -> Result<(), RaftError> {
        let (done, installed) = oneshot::channel();
        let (snapshot, position) = (Box::new(snapshot), applied.position);
        let job = Job::Install { replica: self.clone(), log, applied, snapshot, done };
        self.shared.submit_apply(job).await?;
        installed.await.map_err(|_| RaftError::Shutdown)??;
        // The leader is about to be told that this member has everything up to here.
        if !has(Bug::SnapshotUnsynced) {
            self.shared.writer.barrier().await?;
        }
        if let Some(live) = self.live() {
            live.log.note_snapshot(position);
        }
        Ok(())
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.shared.runtime.now().as_millis() as u64
    }

    /// True if `what` happened within `period`.
    pub(crate) fn within(&self, what: &AtomicU64, period: Duration) -> bool {
        let at = what.load(Ordering::Relaxed);
        at != 0 && self.now_ms().saturating_sub(at) <= period.as_millis() as u64
    }

    /// True if entries were applied since this was last asked.
    pub(crate) fn has_news(&self) -> bool {
        let now = self.applied_index();
        self.looked_at.swap(now, Ordering::Relaxed) != now
    }

    /// A read is about to be served.
    pub(crate) fn note_read(&self) {
        let now = self.now_ms().max(1);
        self.last_read_ms.store(now, Ordering::Relaxed);
        self.shared.last_read_ms.store(now, Ordering::Relaxed);
    }
}
