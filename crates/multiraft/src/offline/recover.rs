//! Loss-of-quorum recovery: restarts ranges from the stopped stores that survive.
//!
//! ```text
//!  surviving stores --> choose one replica per range --> apply the rest of its log
//!                                |                                  |
//!           destroy the other replicas, and create                  v
//!           empty ranges for keys without a replica       make it the only member
//! ```
//!
//! A range that can still elect a leader is left unchanged, unless a merge or split is in progress.
//!
//! An acknowledged write may be in the log without being known as committed, so the whole log counts. Applying it first
//! completes any operation in progress. A split creates both sides, and the right side is then recovered like any other
//! range. A committed merge takes effect. A merge that was only prepared is dropped, and both ranges continue.
//!
//! The chosen replica keeps its id and its data. Its log is compacted up to a new entry, in a much later term, that
//! makes it the only member. A former member that returns is told that it was removed. To keep lost nodes out entirely,
//! the caller gives the stores a new cluster id.
//!
//! This module writes nothing. It produces one batch for each store.

mod choice;
mod coverage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cribwork_engine::EngineSnapshot;
use cribwork_types::{
    Cf, KeyRange, RangeDescriptor, RangeEpoch, RangeId, ReplicaDescriptor, ReplicaId, ReplicaRole,
    StoreId, Timestamp, WriteBatch, key, namespace,
};

use self::choice::{Choice, GoesOn, Survivor, choose};
use self::coverage::check_coverage;
use crate::error::RaftError;
use crate::format::command::{Body, decode_payload};
use crate::format::initial_state::{InitialState, put_record};
use crate::format::keys::data_spans;
use crate::format::log_id::{HardState, LogId};
use crate::format::records::{Members, Payload, ReplicaRecord};
use crate::format::{keys, records, tombstone};
use crate::machine::checksum::all_records;
use crate::offline::compare::{Held, Outcome, Replica, StoreView};

/// How much the term and both parts of the epoch are raised. The lost members may have changed the range and elected
/// leaders since, and the recovered range must look newer to any node that saw this.
const SKIPPED: u64 = 100_000;

/// The contents of the surviving stores, and the replica chosen for each range.
pub struct Recovery<'a> {
    held: Vec<Held<'a>>,
    /// The engine snapshots of the same stores.
    snapshots: Vec<&'a dyn EngineSnapshot>,
    ranges: BTreeMap<RangeId, Decided>,
}

struct Decided {
    survivors: Vec<Survivor>,
    choice: Choice,
}

impl Decided {
    fn best(&self) -> &Survivor {
        &self.survivors[self.choice.best]
    }
}

/// The highest ids that a set of stores refers to; 0 for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HighestIds {
    /// The highest store id.
    pub store: StoreId,
    /// The highest range id.
    pub range: RangeId,
    /// The highest replica id.
    pub replica: ReplicaId,
}

impl HighestIds {
    fn note(&mut self, range: RangeId, replica: ReplicaId, store: StoreId) {
        self.range = self.range.max(range);
        self.replica = self.replica.max(replica);
        self.store = self.store.max(store);
    }

    fn note_all(&mut self, range: &RangeDescriptor) {
        range.replicas.iter().for_each(|it| self.note(range.id, it.id, it.store));
    }
}

/// The first unused ids, for new empty ranges.
#[derive(Clone, Copy, Debug)]
pub struct FreeIds {
    /// The first unused range id.
    pub range: RangeId,
    /// The first unused replica id.
    pub replica: ReplicaId,
}

/// The changes that recover a cluster.
#[derive(Debug, Default)]
pub struct RecoveryPlan {
    /// All ranges after recovery, sorted by id. Range 0 is the placement group.
    pub ranges: Vec<RecoveredRange>,
    /// What to write to each store, each in one batch.
    pub writes: BTreeMap<StoreId, WriteBatch>,
}

/// One range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredRange {
    /// Its descriptor after recovery.
    pub descriptor: RangeDescriptor,
    /// How it continues.
    pub goes_on: Continuation,
    /// Which acknowledged writes may be lost.
    pub loss: Loss,
    /// The replicas that were found, each with term and index of its last entry.
    pub found: Vec<(StoreId, u64, u64)>,
}

/// How a range continues after recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuation {
    /// With all surviving replicas.
    Unchanged,
    /// With one surviving replica.
    Alone,
    /// With a new, empty replica, because none has survived.
    Empty,
}

impl Continuation {
    /// The name used in output for people and scripts.
    pub const fn name(self) -> &'static str {
        match self {
            Continuation::Unchanged => "unchanged",
            Continuation::Alone => "alone",
            Continuation::Empty => "empty",
        }
    }
}

/// Which acknowledged writes of a range may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// None: a quorum of its replicas has survived.
    Nothing,
    /// The replica believes that it led. If a later leader existed, that leader's writes are lost.
    IfDeposed,
    /// The replica was a follower. Writes committed after its last entry are lost.
    Newest,
    /// Like `Newest`, but the replica was down for some time: the placement driver knows a later epoch.
    Outdated,
    /// All of them.
    Everything,
}

impl Loss {
    /// The name used in output for people and scripts.
    pub const fn name(self) -> &'static str {
        match self {
            Loss::Nothing => "nothing",
            Loss::IfDeposed => "if_deposed",
            Loss::Newest => "newest",
            Loss::Outdated => "outdated",
            Loss::Everything => "everything",
        }
    }
}

impl<'a> Recovery<'a> {
    /// Reads the surviving `stores`, and chooses a replica for each range.
    ///
    /// # Errors
    /// [`RaftError::Engine`] or [`RaftError::Codec`] if a store cannot be read or a record in it is damaged.
    /// [`RaftError::Refused`] if a snapshot is half installed, or a log has a gap.
    pub fn new(stores: &[StoreView<'a>]) -> Result<Self, RaftError> {
        let (held, snapshots) = (Vec::new(), Vec::new());
        let mut recovery = Self { held, snapshots, ranges: BTreeMap::new() };
        for view in stores {
            check_installations(view)?;
            let mut held = Held::new(view.store, view.snapshot)?;
            held.keeps_removed = true;
            recovery.held.push(held);
            recovery.snapshots.push(view.snapshot);
        }
        loop {
            let all = recovery.held.iter().flat_map(|held| held.replicas.keys());
            let new = all.filter(|range| !recovery.ranges.contains_key(range));
            let new: BTreeSet<RangeId> = new.copied().collect();
            if new.is_empty() {
                return Ok(recovery);
            }
            // Applying the rest of a log may create more ranges: the right sides of splits.
            new.into_iter().try_for_each(|range| recovery.decide(range))?;
        }
    }

    fn decide(&mut self, range: RangeId) -> Result<(), RaftError> {
        let mut survivors = Vec::new();
        for held in &self.held {
            if let Some(replica) = held.replicas.get(&range) {
                survivors.push(survivor(held, replica)?);
            }
        }
        // The placement group continues alone, because the caller is about to edit its tables in one place.
        let Some(choice) = choose(&survivors, range == RangeId::PLACEMENT) else { return Ok(()) };
        let decided = Decided { survivors, choice };
        let best = decided.best();
        if decided.choice.goes_on != GoesOn::Whole
            && let Some(held) = self.held.iter_mut().find(|held| held.store == best.store)
        {
            apply_rest(held, range, best.end)?;
        }
        self.ranges.insert(range, decided);
        Ok(())
    }

    /// The chosen replica of a range and its store; `None` if the range was merged away.
    fn best(&self, range: RangeId) -> Option<(&Held<'a>, &Replica)> {
        let store = self.ranges.get(&range)?.best().store;
        let held = self.held.iter().find(|held| held.store == store)?;
        Some((held, held.replicas.get(&range)?))
    }

    /// The rows of the placement driver's tables, sorted by key. Empty if no replica of the placement group has
    /// survived.
    ///
    /// # Errors
    /// [`RaftError::Engine`] if they cannot be read.
    pub fn placement_rows(&self) -> Result<Vec<(Bytes, Bytes)>, RaftError> {
        let mut all = Vec::new();
        if let Some((held, _)) = self.best(RangeId::PLACEMENT) {
            let mut rows = held.view.rows(Cf::Meta, &namespace::placement_span());
            while let Some((key, value)) = rows.next()? {
                all.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            }
        }
        Ok(all)
    }

    /// The highest ids on any of these stores, including tombstones. They must never be allocated again.
    ///
    /// # Errors
    /// As [`Recovery::new`].
    pub fn highest_ids(&self) -> Result<HighestIds, RaftError> {
        let mut highest = HighestIds::default();
        for (held, snapshot) in self.held.iter().zip(&self.snapshots) {
            held.replicas.values().for_each(|it| highest.note_all(&it.state.descriptor));
            for record in all_records(*snapshot)? {
                highest.note(record.descriptor.id, record.id, held.store);
                highest.note_all(&record.descriptor);
            }
            for (range, replica) in tombstone::tombstones(*snapshot)? {
                highest.note(range, replica, held.store);
            }
        }
        for (range, decided) in &self.ranges {
            let members = decided.survivors.iter().flat_map(|it| &it.members.stores);
            members.for_each(|(id, store)| highest.note(*range, *id, *store));
        }
        Ok(highest)
    }

    /// Computes the writes. `known` holds the range epochs that the placement driver knows, and `free` the first unused
    /// ids.
    ///
    /// # Errors
    /// [`RaftError::Refused`] if the chosen replicas come from different points in time, so that two ranges hold the
    /// same keys. Otherwise as [`Recovery::new`].
    pub fn plan(
        &self,
        known: &BTreeMap<RangeId, RangeEpoch>,
        free: FreeIds,
    ) -> Result<RecoveryPlan, RaftError> {
        let ranges = self.ranges.keys().filter(|range| **range != RangeId::PLACEMENT);
        let now: Vec<Arc<RangeDescriptor>> = ranges
            .filter_map(|range| Some(self.best(*range)?.1.state.descriptor.clone()))
            .collect();
        let coverage = check_coverage(now.iter().map(Arc::as_ref));
        let coverage = coverage.map_err(|[older, newer]| self.epoch_conflict(older, newer))?;
        let mut plan = RecoveryPlan::default();
        for held in &self.held {
            plan.writes.insert(held.store, held.view.changes());
        }
        for (range, decided) in &self.ranges {
            let best = self.best(*range).filter(|_| !coverage.absorbed.contains(range));
            self.forget_others(*range, decided, best.is_some(), &mut plan);
            if let Some((_, replica)) = best {
                let known = known.get(range);
                let goes_on = go_on(decided, replica, known, &mut plan.writes);
                plan.ranges.push(goes_on);
            }
        }
        self.forget_without_data(&mut plan)?;
        let version = now.iter().map(|it| it.epoch.version).max().unwrap_or_default();
        self.create_empty_ranges(coverage.gaps, version + SKIPPED, free, &mut plan);
        plan.ranges.sort_by_key(|it| it.descriptor.id);
        Ok(plan)
    }

    fn epoch_conflict(&self, older: RangeId, newer: RangeId) -> RaftError {
        let store = |range| self.best(range).map_or(StoreId(0), |(held, _)| held.store);
        let (old, new) = (store(older), store(newer));
        let why = format!(
            "store {old} has the newest replica that is left, and still holds keys that range {newer} \
             on store {new} got later: leave out store {old}"
        );
        RaftError::Refused { range: older, why }
    }

    /// Destroys the replicas of a range that do not continue, as if they had been removed.
    fn forget_others(
        &self,
        range: RangeId,
        decided: &Decided,
        goes_on: bool,
        plan: &mut RecoveryPlan,
    ) {
        for held in &self.held {
            let Some(replica) = held.replicas.get(&range) else { continue };
            let stays = match decided.choice.goes_on {
                GoesOn::Whole => !decided.choice.removed.contains(&held.store),
                GoesOn::Alone { .. } => held.store == decided.best().store,
            };
            if goes_on && stays {
                continue;
            }
            let batch = plan.writes.entry(held.store).or_default();
            for (cf, span) in data_spans(&replica.state.descriptor) {
                batch.delete_range(cf, span);
            }
            tombstone::write_tombstone(batch, range, replica.record.id);
        }
    }

    /// Destroys uninitialised replicas that would never get their snapshot.
    fn forget_without_data(&self, plan: &mut RecoveryPlan) -> Result<(), RaftError> {
        for (held, snapshot) in self.held.iter().zip(&self.snapshots) {
            for record in all_records(*snapshot)?.into_iter().filter(|it| !it.initialised) {
                let range = record.descriptor.id;
                let decided = self.ranges.get(&range);
                let is_whole = decided.is_some_and(|it| it.choice.goes_on == GoesOn::Whole);
                if !is_whole && !held.replicas.contains_key(&range) {
                    let batch = plan.writes.entry(held.store).or_default();
                    tombstone::write_tombstone(batch, range, record.id);
                }
            }
        }
        Ok(())
    }

    /// Creates empty ranges for keys without a replica, and a new placement group if it is lost.
    fn create_empty_ranges(
        &self,
        gaps: Vec<KeyRange>,
        version: u64,
        free: FreeIds,
        plan: &mut RecoveryPlan,
    ) {
        let Some(store) = self.held.iter().map(|held| held.store).min() else { return };
        let ids = (free.range.get()..).map(RangeId);
        let mut new: Vec<(RangeId, KeyRange)> = ids.zip(gaps).collect();
        if !self.ranges.contains_key(&RangeId::PLACEMENT) {
            let nothing = Bytes::from(key::encode(b""));
            new.push((RangeId::PLACEMENT, KeyRange::new(nothing.clone(), nothing)));
        }
        for ((id, span), replica) in new.into_iter().zip((free.replica.get()..).map(ReplicaId)) {
            let only = ReplicaDescriptor { id: replica, store, role: ReplicaRole::Voter };
            let epoch = RangeEpoch { version, ..RangeEpoch::INITIAL };
            let descriptor = RangeDescriptor { id, span, epoch, replicas: vec![only] };
            let batch = plan.writes.entry(store).or_default();
            for (cf, span) in data_spans(&descriptor) {
                batch.delete_range(cf, span);
            }
            let seed = InitialState {
                record: ReplicaRecord {
                    id: replica,
                    initialised: true,
                    descriptor: descriptor.clone(),
                },
                leader: replica,
                term: 1,
                keep_vote: false,
                safe_point: Timestamp::ZERO,
                destroyed: None,
            };
            seed.write(batch);
            let (goes_on, loss) = (Continuation::Empty, Loss::Everything);
            plan.ranges.push(RecoveredRange { descriptor, goes_on, loss, found: Vec::new() });
        }
    }
}

/// Refuses a half-installed snapshot, which would overwrite the recovery at the node's next start.
fn check_installations(view: &StoreView<'_>) -> Result<(), RaftError> {
    let mut cursor = view.snapshot.cursor(Cf::State, &keys::all_installations());
    if !cursor.seek_to_first()? {
        return Ok(());
    }
    let range = keys::state_range(cursor.key()).unwrap_or_default();
    let store = view.store;
    let why = format!(
        "store {store} stopped while it installed a snapshot: start its node, which completes it, and stop \
         it again"
    );
    Err(RaftError::Refused { range, why })
}

/// True for commands that change more than the data of one range.
fn changes_ranges(body: &Body) -> bool {
    match body {
        Body::Split(_)
        | Body::PrepareSource { .. }
        | Body::PrepareTarget { .. }
        | Body::CommitMerge { .. }
        | Body::FenceKeyspaces
        | Body::RollbackMerge { .. } => true,
        Body::Write(_)
        | Body::Barrier
        | Body::Checksum
        | Body::SafePoint(_)
        | Body::Destroy(..)
        | Body::ConditionalDelete(_) => false,
    }
}

/// Summarises a replica's vote and log.
fn survivor(held: &Held<'_>, replica: &Replica) -> Result<Survivor, RaftError> {
    let (range, applied) = (replica.record.descriptor.id, &replica.state.applied);
    let end = applied.position.unwrap_or_default();
    let mut survivor = Survivor {
        store: held.store,
        id: replica.record.id,
        end,
        term: end.term,
        led: false,
        members: applied.members.as_ref().clone(),
        descriptor: replica.state.descriptor.clone(),
        is_changing: applied.merging.is_some(),
    };
    let unapplied = keys::entries(range, replica.next_index(), u64::MAX);
    let mut rows = held.view.rows(Cf::Raft, &unapplied);
    while let Some((key, value)) = rows.next()? {
        let (term, payload) = records::decode_entry(Bytes::copy_from_slice(value))?;
        survivor.end = LogId { term, index: keys::index_of(key)? };
        survivor.term = term;
        match payload {
            Payload::Blank => {}
            Payload::Members(members) => survivor.members = members,
            Payload::Commands(bytes) => {
                let (_, commands) = decode_payload(bytes)?;
                survivor.is_changing |= commands.iter().any(|it| changes_ranges(&it.body));
            }
        }
    }
    if let Some(vote) = held.view.get(Cf::Raft, &keys::vote(range))? {
        let vote = records::decode_vote(vote)?;
        survivor.led = vote.committed && vote.candidate == survivor.id;
        survivor.term = survivor.term.max(vote.term);
    }
    Ok(survivor)
}

/// Applies the rest of a replica's log, which ends with the entry at `end`.
fn apply_rest(held: &mut Held<'_>, range: RangeId, end: LogId) -> Result<(), RaftError> {
    let next = held.replicas.get(&range).map_or(0, Replica::next_index);
    if next > end.index {
        return Ok(());
    }
    let refused = |why: String| RaftError::Refused { range, why };
    let entries = held.entries(range, next, end)?;
    let hole = || refused(format!("its log on store {} has a gap", held.store));
    let entries = entries.ok_or_else(hole)?;
    held.replay(range, entries)?;
    match held.replicas.get(&range).and_then(|it| it.diverged.as_ref()) {
        Some(Outcome::Different(why) | Outcome::NotCompared(why)) => Err(refused(why.clone())),
        Some(Outcome::Equal) | None => Ok(()),
    }
}

/// Plans the recovery of a range that has surviving replicas.
fn go_on(
    decided: &Decided,
    replica: &Replica,
    known: Option<&RangeEpoch>,
    writes: &mut BTreeMap<StoreId, WriteBatch>,
) -> RecoveredRange {
    let (best, now) = (decided.best(), &replica.state.descriptor);
    let is_outdated = known.is_some_and(|known| now.epoch.is_behind(known));
    let loss = match decided.choice.goes_on {
        GoesOn::Whole | GoesOn::Alone { is_complete: true } => Loss::Nothing,
        GoesOn::Alone { .. } if is_outdated => Loss::Outdated,
        GoesOn::Alone { .. } if best.led => Loss::IfDeposed,
        GoesOn::Alone { .. } => Loss::Newest,
    };
    let (descriptor, goes_on) = match decided.choice.goes_on {
        GoesOn::Whole => (now.as_ref().clone(), Continuation::Unchanged),
        GoesOn::Alone { .. } => {
            let batch = writes.entry(best.store).or_default();
            (make_only_member(replica, best, batch), Continuation::Alone)
        }
    };
    let found = decided.survivors.iter().map(|it| (it.store, it.end.term, it.end.index)).collect();
    RecoveredRange { descriptor, goes_on, loss, found }
}

/// Makes a replica that has applied its whole log the only member of its range. Returns the new descriptor.
fn make_only_member(
    replica: &Replica,
    survivor: &Survivor,
    batch: &mut WriteBatch,
) -> RangeDescriptor {
    let Survivor { store, id, end, term, .. } = *survivor;
    let at = LogId { term: term + SKIPPED, index: end.index + 1 };
    let mut state = replica.state.clone();
    state.applied.merging = None;
    let only = Members { voter_sets: vec![[id].into()], stores: [(id, store)].into() };
    state.members(at, only);
    state.advance(at);
    let mut descriptor = state.descriptor.as_ref().clone();
    descriptor.epoch.conf_ver += SKIPPED;
    descriptor.epoch.version += SKIPPED;
    let range = descriptor.id;
    // As after a snapshot, the log is empty, so new members get a snapshot.
    batch.delete_range(Cf::Raft, keys::all_entries(range));
    batch.put(Cf::Raft, keys::purged(range), records::encode_position(at));
    let vote = HardState { term: at.term, candidate: id, committed: true };
    batch.put(Cf::Raft, keys::vote(range), records::encode_vote(vote));
    batch.put(Cf::State, keys::applied(range), state.applied.encode());
    let record = ReplicaRecord { id, initialised: true, descriptor };
    put_record(batch, &record);
    record.descriptor
}

#[cfg(test)]
mod tests;
