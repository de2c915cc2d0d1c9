//! Checks that the replicas of each range on stopped stores are identical, byte for byte, at one applied index.
//!
//! Stores that stopped at different moments, or lost power, have applied different prefixes of the same log. A lagging
//! replica first catches up in memory, in a private overlay. The replay uses the same code as a running node
//! ([`crate::machine::effect`]), and only entries that some store has applied, which are therefore committed.
//!
//! Flow: a [`Held`] for each store, then [`catch_up`] until no replica advances, then [`judge`] for each range.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cribwork_engine::EngineSnapshot;
use cribwork_types::{Cf, RangeId, StoreId, WriteBatch};

use crate::error::RaftError;
use crate::format::command::decode_payload;
use crate::format::initial_state::put_record;
use crate::format::keys::data_spans;
use crate::format::log_id::LogId;
use crate::format::records::{Payload, ReplicaRecord, decode_entry};
use crate::format::{conditional_delete, keys, tombstone};
use crate::machine::checksum::{Checksum, all_records, applied, checksum};
use crate::machine::effect::{Effect, RangeState};
use crate::machine::overlay::{Overlay, Row};

/// A stopped store.
pub struct StoreView<'a> {
    /// Its id.
    pub store: StoreId,
    /// Everything in it.
    pub snapshot: &'a dyn EngineSnapshot,
}

/// What the comparison of some stores found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// Every range of which a store holds data, by id. Range 0 is the placement group.
    pub ranges: Vec<RangeComparison>,
}

/// One range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeComparison {
    /// The range.
    pub range: RangeId,
    /// The highest index that any store has applied. Replicas are compared at this index.
    pub index: u64,
    /// Its replicas on these stores.
    pub replicas: Vec<ReplicaComparison>,
    /// The result.
    pub outcome: Outcome,
}

/// One replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaComparison {
    /// Its store.
    pub store: StoreId,
    /// Its applied index on disk; `None` if that store has not applied the split that creates it.
    pub applied_index: Option<u64>,
    /// The entries replayed in memory to catch up with the others.
    pub replayed: u64,
    /// Its checksum after that replay.
    pub fingerprint: Checksum,
}

/// The result of comparing the replicas of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All replicas hold the same data at the same index.
    Equal,
    /// Two replicas differ. Describes the first difference.
    Different(String),
    /// Some replicas could not be compared, for this reason. The others are equal.
    NotCompared(String),
}

/// Compares the replicas on `stores`. Reads all data, so it may take long.
///
/// # Errors
/// [`RaftError::Engine`] or [`RaftError::Codec`] if a store cannot be read or a record in it is damaged.
pub fn compare(stores: &[StoreView<'_>]) -> Result<Comparison, RaftError> {
    let held = stores.iter().map(|view| Held::new(view.store, view.snapshot));
    let mut held = held.collect::<Result<Vec<_>, RaftError>>()?;
    catch_up(&mut held)?;
    let ids: BTreeSet<RangeId> =
        held.iter().flat_map(|held| held.replicas.keys()).copied().collect();
    let ranges = ids.into_iter().map(|range| judge(&held, range));
    Ok(Comparison { ranges: ranges.collect::<Result<_, RaftError>>()? })
}

/// The contents of one store, including the entries replayed so far.
pub(crate) struct Held<'a> {
    pub(crate) store: StoreId,
    pub(crate) view: Overlay<'a>,
    pub(crate) replicas: BTreeMap<RangeId, Replica>,
    /// Keep a replica even if a replayed entry removes it, because it may be the last one.
    pub(crate) keeps_removed: bool,
}

pub(crate) struct Replica {
    pub(crate) record: ReplicaRecord,
    pub(crate) state: RangeState,
    /// The applied index on disk.
    applied_index: Option<u64>,
    replayed: u64,
    /// Why its data cannot be compared, for example because it applied an entry that other logs do not have.
    pub(crate) diverged: Option<Outcome>,
}

impl Replica {
    pub(crate) fn next_index(&self) -> u64 {
        self.state.applied.position.map_or(0, |at| at.index + 1)
    }
}

type Entries = Vec<(LogId, Payload)>;

impl<'a> Held<'a> {
    pub(crate) fn new(store: StoreId, snapshot: &'a dyn EngineSnapshot) -> Result<Self, RaftError> {
        let view = Overlay::over(snapshot);
        let mut held = Self { store, view, replicas: BTreeMap::new(), keeps_removed: false };
        for record in all_records(snapshot)?.into_iter().filter(|record| record.initialised) {
            held.take(record, true)?;
        }
        Ok(held)
    }

    fn take(&mut self, record: ReplicaRecord, on_disk: bool) -> Result<(), RaftError> {
        let range = record.descriptor.id;
        let applied = applied(&self.view, range)?;
        let applied_index = on_disk.then(|| applied.position.map_or(0, |at| at.index));
        let state = RangeState { descriptor: Arc::new(record.descriptor.clone()), applied };
        let replica = Replica { record, state, applied_index, replayed: 0, diverged: None };
        self.replicas.insert(range, replica);
        Ok(())
    }

    /// Ranges that another store has applied further.
    fn behind(&self, newest: &BTreeMap<RangeId, LogId>) -> Vec<(RangeId, LogId)> {
        let behind = newest.iter().filter(|(range, target)| {
            let replica = self.replicas.get(range);
            replica.is_some_and(|it| it.diverged.is_none() && it.next_index() <= target.index)
        });
        behind.map(|(range, target)| (*range, *target)).collect()
    }

    /// The term of one entry, if it is in the log.
    fn term_at(&self, range: RangeId, index: u64) -> Result<Option<u64>, RaftError> {
        let entry = self.view.get(Cf::Raft, &keys::entry(range, index))?;
        Ok(entry.map(decode_entry).transpose()?.map(|(term, _)| term))
    }

    /// The entries from `first` to `target`, if this log has them all and its entry at that index is `target`. By log
    /// matching, two logs with the same entry are equal up to it.
    pub(crate) fn entries(
        &self,
        range: RangeId,
        first: u64,
        target: LogId,
    ) -> Result<Option<Entries>, RaftError> {
        if self.term_at(range, target.index)? != Some(target.term) {
            return Ok(None);
        }
        let mut entries = Vec::new();
        let mut rows = self.view.rows(Cf::Raft, &keys::entries(range, first, target.index + 1));
        for index in first..=target.index {
            match rows.next()? {
                Some((key, value)) if key == keys::entry(range, index) => {
                    let (term, payload) = decode_entry(Bytes::copy_from_slice(value))?;
                    entries.push((LogId { term, index }, payload));
                }
                _ => return Ok(None),
            }
        }
        Ok(Some(entries))
    }

    /// The outcome for a merge whose `source` is missing on this store.
    fn without(&self, source: RangeId) -> Result<Outcome, RaftError> {
        let store = self.store;
        Ok(match self.view.get(Cf::State, &keys::installation(source))? {
            // The next start finishes the installation before it applies the merge.
            Some(_) => Outcome::NotCompared(format!(
                "store {store} stopped while it installed a snapshot of range {source}, the source of a merge"
            )),
            None => Outcome::Different(format!(
                "it commits a merge, but the source range {source} is missing"
            )),
        })
    }

    /// Applies entries that follow what is applied.
    pub(crate) fn replay(&mut self, range: RangeId, entries: Entries) -> Result<(), RaftError> {
        let Some(replica) = self.replicas.get(&range) else { return Ok(()) };
        let mut state = replica.state.clone();
        let count = entries.len() as u64;
        let (mut made, mut diverged) = (Vec::new(), None);
        for (position, payload) in entries {
            let mut batch = WriteBatch::new();
            match payload {
                Payload::Blank => {}
                Payload::Members(members) => state.members(position, members),
                Payload::Commands(bytes) => {
                    for command in decode_payload(bytes)?.1 {
                        match state.command(position, command) {
                            Ok(Effect::Write(write)) => batch.append(write),
                            Ok(Effect::ConditionalDelete(rows)) => {
                                let below = |cf, key: &[u8]| self.view.get(cf, key);
                                batch.append(conditional_delete::unchanged(&rows, &batch, below)?);
                            }
                            Ok(Effect::Split(split)) => {
                                let right = split.right.id;
                                let exists = self.replicas.contains_key(&right);
                                let has_voted = self.view.get(Cf::Raft, &keys::vote(right))?;
                                let seed = split.seed(self.store, has_voted.is_some());
                                let seed = seed.filter(|_| !exists);
                                if let Some(seed) = seed {
                                    seed.write(&mut batch);
                                    made.push(seed.record);
                                }
                            }
                            Ok(Effect::Absorbed(right)) => {
                                let gone = self.replicas.remove(&right.id);
                                match gone.filter(|it| it.state.applied.is_frozen()) {
                                    Some(gone) => {
                                        state.absorb_history(&gone.state.applied);
                                        tombstone::write_tombstone(
                                            &mut batch,
                                            right.id,
                                            gone.record.id,
                                        );
                                    }
                                    None => {
                                        diverged = Some(self.without(right.id)?);
                                    }
                                }
                            }
                            Ok(Effect::Nothing | Effect::Changed | Effect::Checksum) | Err(_) => {}
                        }
                    }
                }
            }
            state.advance(position);
            self.view.write(batch)?;
        }
        let Some(replica) = self.replicas.get_mut(&range) else { return Ok(()) };
        if state.descriptor.replica(replica.record.id).is_none() && !self.keeps_removed {
            // A replayed entry removed the replica, so its store would destroy it after a restart.
            self.replicas.remove(&range);
            return made.into_iter().try_for_each(|record| self.take(record, false));
        }
        replica.record.descriptor = state.descriptor.as_ref().clone();
        replica.state = state;
        replica.replayed += count;
        replica.diverged = diverged;
        let mut batch = WriteBatch::new();
        batch.put(Cf::State, keys::applied(range), replica.state.applied.encode());
        put_record(&mut batch, &replica.record);
        self.view.write(batch)?;
        made.into_iter().try_for_each(|record| self.take(record, false))
    }
}

/// The highest log id that any store has applied, for each range. Everything up to it is committed.
fn newest(held: &[Held<'_>]) -> BTreeMap<RangeId, LogId> {
    let mut newest: BTreeMap<RangeId, LogId> = BTreeMap::new();
    for (range, replica) in held.iter().flat_map(|held| &held.replicas) {
        if let Some(at) = replica.state.applied.position {
            let known = newest.entry(*range).or_insert(at);
            if known.index < at.index {
                *known = at;
            }
        }
    }
    newest
}

/// Replays as far as the logs allow. A replayed split creates replicas, which catch up in the next pass.
fn catch_up(held: &mut [Held<'_>]) -> Result<(), RaftError> {
    loop {
        let newest = newest(held);
        let mut moved = false;
        for number in 0..held.len() {
            for (range, target) in held[number].behind(&newest) {
                moved |= bring_up(held, number, range, target)?;
            }
        }
        if !moved {
            return Ok(());
        }
    }
}

/// Replays one replica up to `target`. Returns false if no log has the entries.
fn bring_up(
    held: &mut [Held<'_>],
    number: usize,
    range: RangeId,
    target: LogId,
) -> Result<bool, RaftError> {
    let Some(replica) = held[number].replicas.get(&range) else { return Ok(false) };
    let (first, at) = (replica.next_index(), replica.state.applied.position);
    // Prefer its own log, which it would apply after a restart.
    let mut sources: Vec<usize> = (0..held.len()).collect();
    sources.sort_by_key(|source| *source != number);
    for source in sources {
        let Some(entries) = held[source].entries(range, first, target)? else { continue };
        let before = at.map(|at| held[source].term_at(range, at.index)).transpose()?.flatten();
        if let (Some(at), Some(term)) = (at, before)
            && at.term != term
        {
            let said = format!(
                "store {} has applied an entry of term {} at index {}, where the log of store {} has one \
                 of term {term}",
                held[number].store, at.term, at.index, held[source].store
            );
            if let Some(replica) = held[number].replicas.get_mut(&range) {
                replica.diverged = Some(Outcome::Different(said));
            }
            return Ok(false);
        }
        held[number].replay(range, entries)?;
        return Ok(true);
    }
    Ok(false)
}

fn judge(held: &[Held<'_>], range: RangeId) -> Result<RangeComparison, RaftError> {
    let mut holders: Vec<(&Held<'_>, &Replica)> =
        held.iter().filter_map(|held| Some((held, held.replicas.get(&range)?))).collect();
    if let Some((_, newest)) = holders.iter().max_by_key(|(_, replica)| replica.next_index()) {
        // Skip replicas that were removed while they were down and do not know it.
        let members = newest.state.descriptor.clone();
        holders.retain(|(_, replica)| members.replica(replica.record.id).is_some());
    }
    let mut replicas = Vec::new();
    for (held, replica) in &holders {
        replicas.push(ReplicaComparison {
            store: held.store,
            applied_index: replica.applied_index,
            replayed: replica.replayed,
            fingerprint: checksum(&held.view, replica.record.clone())?,
        });
    }
    let index = replicas.iter().map(|it| it.fingerprint.applied_index).max().unwrap_or_default();
    let diverged = holders.iter().find_map(|(_, replica)| replica.diverged.clone());
    let outcome = match diverged {
        Some(outcome) => outcome,
        None => match difference(&holders, &replicas, index)? {
            Some(said) => Outcome::Different(said),
            None => missing(held, &replicas, index).map_or(Outcome::Equal, Outcome::NotCompared),
        },
    };
    Ok(RangeComparison { range, index, replicas, outcome })
}

/// Why some expected replicas were not compared, if so.
fn missing(held: &[Held<'_>], replicas: &[ReplicaComparison], index: u64) -> Option<String> {
    let newest = replicas.iter().max_by_key(|it| it.fingerprint.applied_index)?;
    let descriptor = &newest.fingerprint.descriptor;
    if let Some(late) = replicas.iter().find(|it| it.fingerprint.applied_index != index) {
        let (store, at) = (late.store, late.fingerprint.applied_index);
        return Some(format!(
            "store {store} is at index {at}, and no log has all entries from there to {index}"
        ));
    }
    let holds = |store| replicas.iter().any(|it| it.store == store);
    let absent = held.iter().map(|held| held.store);
    let mut absent =
        absent.filter(|store| descriptor.replica_on(*store).is_some() && !holds(*store));
    if let Some(store) = absent.next() {
        return Some(format!("store {store} is a member and holds nothing of it yet"));
    }
    (replicas.len() == 1)
        .then(|| format!("only store {} has a replica among the stores compared", newest.store))
}

/// The first difference between the replicas that are at `index`.
fn difference(
    holders: &[(&Held<'_>, &Replica)],
    replicas: &[ReplicaComparison],
    index: u64,
) -> Result<Option<String>, RaftError> {
    let both = holders.iter().zip(replicas);
    let mut level = both.filter(|(_, it)| it.fingerprint.applied_index == index);
    let Some(((first_held, _), first)) = level.next() else { return Ok(None) };
    for ((held, _), other) in level {
        let (a, b) = (&first.fingerprint, &other.fingerprint);
        let stores = format!("store {} and store {}", first.store, other.store);
        if a.applied_term != b.applied_term {
            let (a, b) = (a.applied_term, b.applied_term);
            return Ok(Some(format!("{stores} have applied entries of terms {a} and {b}")));
        }
        if a.descriptor != b.descriptor {
            let (a, b) = (&a.descriptor, &b.descriptor);
            return Ok(Some(format!("{stores} disagree on bounds or members: {a:?}, {b:?}")));
        }
        if a.hash != b.hash {
            let row = differing_row(&first_held.view, &held.view, a)?;
            return Ok(Some(format!("{stores} differ: {row}")));
        }
    }
    Ok(None)
}

/// Describes the first row that differs.
fn differing_row(a: &Overlay<'_>, b: &Overlay<'_>, of: &Checksum) -> Result<String, RaftError> {
    for (cf, span) in data_spans(&of.descriptor) {
        let (mut a, mut b) = (a.rows(cf, &span), b.rows(cf, &span));
        loop {
            let (left, right) = (a.next()?, b.next()?);
            if left.is_none() && right.is_none() {
                break;
            }
            if left == right {
                continue;
            }
            // The smaller key is the one that the other lacks.
            let key = match (left, right) {
                (Some((left, _)), Some((right, _))) => left.min(right),
                (Some((key, _)), None) | (None, Some((key, _))) => key,
                (None, None) => &[],
            };
            let has = |row: Option<Row<'_>>| match row {
                Some((other, value)) if other == key => format!("{} bytes", value.len()),
                _ => "nothing".to_owned(),
            };
            let (left, right, family) = (has(left), has(right), cf.name());
            let key: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
            return Ok(format!("family {family}, key 0x{key}: {left} against {right}"));
        }
    }
    Ok("their checksums".to_owned())
}

#[cfg(test)]
mod tests {
    use cribwork_engine::{Engine, MemoryEngine};
    use cribwork_types::{
        KeyRange, RangeDescriptor, ReplicaDescriptor, ReplicaId, ReplicaRole, Timestamp,
    };

    use super::*;
    use crate::format::initial_state::InitialState;
    use crate::format::records::encode_entry;

    const RANGE: RangeId = RangeId(4);

    /// A replica on `store` that has applied entries with these `terms`, from index 1 on. Its log has only those from
    /// index `logged` on.
    fn stopped(store: u64, terms: &[u64], logged: u64) -> Arc<MemoryEngine> {
        let replicas = [1, 2].map(|store| ReplicaDescriptor {
            id: ReplicaId(store),
            store: StoreId(store),
            role: ReplicaRole::Voter,
        });
        let descriptor = RangeDescriptor {
            id: RANGE,
            span: KeyRange::all(),
            replicas: replicas.to_vec(),
            ..RangeDescriptor::default()
        };
        let record = ReplicaRecord { id: ReplicaId(store), initialised: true, descriptor };
        let safe_point = Timestamp::ZERO;
        let seed = InitialState {
            record,
            leader: ReplicaId(1),
            term: 1,
            keep_vote: false,
            safe_point,
            destroyed: None,
        };
        let mut batch = WriteBatch::new();
        let mut applied = seed.write(&mut batch);
        for (term, index) in terms.iter().copied().zip(1..) {
            if index >= logged {
                let entry = encode_entry(term, &Payload::Blank);
                batch.put(Cf::Raft, keys::entry(RANGE, index), entry);
            }
            applied.position = Some(LogId { term, index });
        }
        batch.put(Cf::State, keys::applied(RANGE), applied.encode());
        let engine = MemoryEngine::new();
        engine.write(&batch).unwrap();
        engine
    }

    fn outcome(one: &MemoryEngine, other: &MemoryEngine) -> Outcome {
        let (one, other) = (one.snapshot(), other.snapshot());
        let views = [(1, &one), (2, &other)]
            .map(|(store, view)| StoreView { store: StoreId(store), snapshot: &**view });
        let ranges = compare(&views).unwrap().ranges;
        assert_eq!(ranges.len(), 1);
        ranges[0].outcome.clone()
    }

    #[test]
    fn a_replica_that_applied_an_uncommitted_entry_is_detected() {
        assert_eq!(outcome(&stopped(1, &[1, 1, 1], 1), &stopped(2, &[1, 1], 1)), Outcome::Equal);
        for (one, other) in [(&[1, 2][..], &[1, 1][..]), (&[1, 2, 2], &[1, 1])] {
            let outcome = outcome(&stopped(1, one, 1), &stopped(2, other, 1));
            assert!(matches!(outcome, Outcome::Different(_)), "{outcome:?}");
        }
    }

    /// Entry 2 is in no log, so its effect is unknown.
    #[test]
    fn a_log_with_a_gap_is_not_replayed() {
        let outcome = outcome(&stopped(1, &[1, 1, 1], 3), &stopped(2, &[1], 1));
        assert!(matches!(outcome, Outcome::NotCompared(_)), "{outcome:?}");
    }
}
