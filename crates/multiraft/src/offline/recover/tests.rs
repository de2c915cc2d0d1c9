//! Recovery plans for stores in various states.

#![allow(clippy::unwrap_used, reason = "tests unwrap")]

use cribwork_engine::{Engine, MemoryEngine};
use cribwork_types::ReplicaRole::Voter;

use super::*;
use crate::format::command::{Command, Evaluated, ProposalId, SplitCommand, encode_payload};
use crate::format::records::{AppliedRecord, MergeSide, Merging};
use crate::offline::log_view::stored_logs;

const FREE: FreeIds = FreeIds { range: RangeId(100), replica: ReplicaId(1000) };

fn bound(name: &str) -> Bytes {
    match name {
        "" => Bytes::new(),
        name => Bytes::from(key::encode(name.as_bytes())),
    }
}

/// A range with a replica on each of three stores.
fn range(id: u64, start: &str, end: &str) -> RangeDescriptor {
    let replica = |store| ReplicaDescriptor {
        id: ReplicaId(10 * id + store),
        store: StoreId(store),
        role: Voter,
    };
    RangeDescriptor {
        id: RangeId(id),
        span: KeyRange { start: bound(start), end: bound(end) },
        epoch: RangeEpoch::INITIAL,
        replicas: [1, 2, 3].map(replica).to_vec(),
    }
}

/// A store with its replicas of `ranges` as they begin: led by those on store 1, in term 1.
fn store(store: u64, ranges: &[RangeDescriptor]) -> Arc<MemoryEngine> {
    let mut batch = WriteBatch::new();
    for range in ranges {
        let id = range.replica_on(StoreId(store)).unwrap().id;
        let record = ReplicaRecord { id, initialised: true, descriptor: range.clone() };
        let (leader, safe_point) = (range.replicas[0].id, Timestamp::ZERO);
        InitialState { record, leader, term: 1, keep_vote: false, safe_point, destroyed: None }
            .write(&mut batch);
    }
    let engine = MemoryEngine::new();
    engine.write(&batch).unwrap();
    engine
}

/// Adds an entry to a log, which is not applied. It is of term 1 and was evaluated under the first epoch.
fn append(engine: &MemoryEngine, range: RangeId, index: u64, body: Body) {
    let evaluated = Evaluated { term: 1, epoch: RangeEpoch::INITIAL };
    let command = Command { evaluated, body }.encode();
    let payload = encode_payload(ProposalId { incarnation: 1, number: index }, &[command]);
    let mut batch = WriteBatch::new();
    let entry = records::encode_entry(1, &Payload::Commands(payload));
    batch.put(Cf::Raft, keys::entry(range, index), entry);
    engine.write(&batch).unwrap();
}

/// Adds the entry that makes range 9 out of all of range 4 from m on.
fn append_split(engine: &MemoryEngine, index: u64) {
    let replicas = [1, 2, 3].map(|store| (StoreId(store), ReplicaId(90 + store))).to_vec();
    let (key, right, leader) = (bound("m"), RangeId(9), StoreId(1));
    let split = SplitCommand { key, right, replicas, leader };
    append(engine, RangeId(4), index, Body::Split(split));
}

fn applied(engine: &MemoryEngine, range: RangeId) -> AppliedRecord {
    let stored = engine.get(Cf::State, &keys::applied(range)).unwrap().unwrap();
    AppliedRecord::decode(stored).unwrap()
}

/// The recovery plan for these stores.
fn planned(stores: &[(u64, &Arc<MemoryEngine>)]) -> Result<RecoveryPlan, RaftError> {
    let views: Vec<_> =
        stores.iter().map(|(store, engine)| (StoreId(*store), engine.snapshot())).collect();
    let views: Vec<_> =
        views.iter().map(|(store, view)| StoreView { store: *store, snapshot: &**view }).collect();
    Recovery::new(&views)?.plan(&BTreeMap::new(), FREE)
}

/// Plans, and writes what was planned.
fn recover(stores: &[(u64, &Arc<MemoryEngine>)]) -> Result<RecoveryPlan, RaftError> {
    let plan = planned(stores)?;
    for (store, engine) in stores {
        engine.write(&plan.writes[&StoreId(*store)]).unwrap();
    }
    Ok(plan)
}

/// Of each range but placement: id, how it goes on, what may be lost, and where its replicas are.
fn summary(plan: &RecoveryPlan) -> Vec<(u64, Continuation, Loss, Vec<u64>)> {
    let ranges = plan.ranges.iter().filter(|it| it.descriptor.id != RangeId::PLACEMENT);
    let stores = |range: &RangeDescriptor| range.replicas.iter().map(|it| it.store.get()).collect();
    ranges.map(|it| (it.descriptor.id.get(), it.goes_on, it.loss, stores(&it.descriptor))).collect()
}

const ALONE: Continuation = Continuation::Alone;

/// The only survivor of three has a write and a split in its log, and does not know that they are committed.
#[test]
fn the_whole_log_counts_and_a_split_in_it_makes_both_sides() {
    let whole = range(4, "", "");
    let last = store(2, std::slice::from_ref(&whole));
    let mut write = WriteBatch::new();
    write.put(Cf::Raw, "k", "v");
    append(&last, whole.id, 1, Body::Write(write));
    append_split(&last, 2);

    let plan = recover(&[(2, &last)]).unwrap();
    let expected = vec![(4, ALONE, Loss::Newest, vec![2]), (9, ALONE, Loss::Newest, vec![2])];
    assert_eq!(summary(&plan), expected);
    assert_eq!(last.get(Cf::Raw, b"k").unwrap().as_deref(), Some(&b"v"[..]));
    let spans: Vec<_> = plan.ranges[1..].iter().map(|it| it.descriptor.span.clone()).collect();
    assert_eq!(spans, [range(4, "", "m").span, range(9, "m", "").span]);
    let logs = stored_logs(&*last.snapshot()).unwrap();
    for log in logs.iter().filter(|log| log.range != RangeId::PLACEMENT) {
        assert!(log.entries.is_empty() && log.members.is_none(), "{log:?}");
        assert!(log.cut == log.applied && log.cut > Some((1, 2)), "in a new term: {log:?}");
    }
    let members = applied(&last, RangeId(9)).members;
    assert_eq!(members.stores, BTreeMap::from([(ReplicaId(92), StoreId(2))]));
    assert_eq!(members.voter_sets, [BTreeSet::from([ReplicaId(92)])]);
    // A second recovery finds ranges that can elect their leaders.
    let again = summary(&recover(&[(2, &last)]).unwrap());
    assert!(again.iter().all(|it| it.1 == Continuation::Unchanged), "{again:?}");
}

/// Store 1 has voted for the right side's replica on store 2, and has yet to come to the split.
#[test]
fn a_split_in_the_log_keeps_a_vote_that_was_given_before() {
    let late = store(1, &[range(4, "", "")]);
    append_split(&late, 1);
    let vote = HardState { term: 9, candidate: ReplicaId(92), committed: false };
    let vote = records::encode_vote(vote);
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raft, keys::vote(RangeId(9)), vote.clone());
    late.write(&batch).unwrap();
    let mut sides = [range(4, "", "m"), range(9, "m", "")];
    sides.iter_mut().for_each(|side| side.epoch.version += 1);
    let other = store(2, &sides);

    let plan = recover(&[(1, &late), (2, &other)]).unwrap();
    let right = (9, Continuation::Unchanged, Loss::Nothing, vec![1, 2, 3]);
    assert_eq!(summary(&plan), [(4, ALONE, Loss::Nothing, vec![1]), right]);
    assert_eq!(late.get(Cf::Raft, &keys::vote(RangeId(9))).unwrap(), Some(vote));
}

#[test]
fn a_range_with_a_quorum_is_not_touched() {
    let ranges = [range(4, "", "")];
    let (first, second) = (store(1, &ranges), store(2, &ranges));
    let plan = recover(&[(1, &first), (2, &second)]).unwrap();
    let expected = vec![(4, Continuation::Unchanged, Loss::Nothing, vec![1, 2, 3])];
    assert_eq!(summary(&plan), expected);
    assert!(plan.writes[&StoreId(2)].is_empty());
    // One of them led as far as it knows.
    let plan = recover(&[(1, &first)]).unwrap();
    assert_eq!(summary(&plan), [(4, ALONE, Loss::IfDeposed, vec![1])]);
}

/// Stores 1 and 2 of ranges 4 and 5, which have prepared a merge and do not know the decision.
fn about_to_merge() -> [Arc<MemoryEngine>; 2] {
    let ranges = [range(4, "", "m"), range(5, "m", "")];
    let stores = [store(1, &ranges), store(2, &ranges)];
    for engine in &stores {
        let sides = [(4, 5, MergeSide::Target), (5, 4, MergeSide::Source)];
        for (range, with, side) in sides.map(|(range, with, it)| (RangeId(range), with, it)) {
            let merging = Some(Merging { id: 7, with: RangeId(with), with_version: 1, side });
            let promised = AppliedRecord { merging, ..applied(engine, range) };
            let mut batch = WriteBatch::new();
            batch.put(Cf::State, keys::applied(range), promised.encode());
            engine.write(&batch).unwrap();
        }
    }
    stores
}

/// Whether a store has its replica of a range, and a tombstone of it.
fn holds(engine: &MemoryEngine, range: RangeId) -> (bool, bool) {
    let is_there = |key: Vec<u8>| engine.get(Cf::State, &key).unwrap().is_some();
    (is_there(keys::replica(range)), is_there(keys::tombstone(range)))
}

/// Two of three survive, so nothing is lost, but no coordinator would finish the merge.
#[test]
fn a_merge_that_was_only_prepared_is_forgotten() {
    let stores = about_to_merge();
    let plan = recover(&[(1, &stores[0]), (2, &stores[1])]).unwrap();
    let alone = |range| (range, ALONE, Loss::Nothing, vec![1]);
    assert_eq!(summary(&plan), [alone(4), alone(5)]);
    for range in [RangeId(4), RangeId(5)] {
        assert_eq!(applied(&stores[0], range).merging, None);
        // The other replica is destroyed, so that it never votes again.
        assert_eq!(holds(&stores[1], range), (false, true));
    }
}

/// Each store gets one batch. Range 5 continues on the store with the longer log, and range 4 on the other.
#[test]
fn the_same_again_ends_what_was_interrupted_between_two_stores() {
    for written in [0, 1] {
        let stores = about_to_merge();
        append(&stores[1], RangeId(5), 1, Body::Barrier);
        for engine in &stores {
            let mut batch = WriteBatch::new();
            batch.put(Cf::Raw, bound("a"), "of 4");
            batch.put(Cf::Raw, bound("z"), "of 5");
            engine.write(&batch).unwrap();
        }
        let left = [(1, &stores[0]), (2, &stores[1])];
        let plan = planned(&left).unwrap();
        let (store, engine) = left[written];
        engine.write(&plan.writes[&StoreId(store)]).unwrap();

        recover(&left).unwrap();
        let (four, five) = ((RangeId(4), bound("a")), (RangeId(5), bound("z")));
        for (engine, kept, gone) in [(&stores[0], &four, &five), (&stores[1], &five, &four)] {
            assert_eq!(holds(engine, kept.0), (true, false));
            assert_eq!(holds(engine, gone.0), (false, true));
            let now = applied(engine, kept.0);
            assert_eq!((now.merging, now.members.stores.len()), (None, 1));
            assert!(engine.get(Cf::Raw, &kept.1).unwrap().is_some());
            assert_eq!(engine.get(Cf::Raw, &gone.1).unwrap(), None);
        }
    }
}

#[test]
fn keys_without_a_surviving_replica_get_an_empty_range() {
    let last = store(3, &[range(4, "", "f"), range(6, "m", "")]);
    let mut stray = WriteBatch::new();
    stray.put(Cf::Raw, bound("g"), "left over");
    last.write(&stray).unwrap();
    let plan = recover(&[(3, &last)]).unwrap();
    let expected = [
        (4, ALONE, Loss::Newest, vec![3]),
        (6, ALONE, Loss::Newest, vec![3]),
        (100, Continuation::Empty, Loss::Everything, vec![3]),
    ];
    assert_eq!(summary(&plan), expected);
    assert_eq!(plan.ranges[3].descriptor.span, range(0, "f", "m").span);
    assert_eq!(last.get(Cf::Raw, &bound("g")).unwrap(), None);
    let group = &plan.ranges[0];
    assert_eq!((group.descriptor.id, group.goes_on), (RangeId::PLACEMENT, Continuation::Empty));
    assert_eq!(group.descriptor.replicas[0].id, ReplicaId(1001), "an id of its own");
}

#[test]
fn a_store_with_a_pending_installation_is_refused() {
    let last = store(3, &[range(4, "", "")]);
    let mut begun = WriteBatch::new();
    begun.put(Cf::State, keys::installation(RangeId(4)), "a snapshot");
    last.write(&begun).unwrap();
    let refused = recover(&[(3, &last)]).unwrap_err();
    assert!(matches!(refused, RaftError::Refused { range: RangeId(4), .. }), "{refused}");
}

/// Store 1 was down while range 4 was split, and all other replicas of the left side are lost.
#[test]
fn replicas_of_different_times_are_refused() {
    let mut right = range(5, "m", "");
    right.epoch.version = 2;
    let (old, new) = (store(1, &[range(4, "", "")]), store(2, &[right]));
    let refused = recover(&[(1, &old), (2, &new)]).unwrap_err().to_string();
    assert!(refused.contains("leave out store 1"), "{refused}");
    let plan = recover(&[(2, &new)]).unwrap();
    assert_eq!(summary(&plan).len(), 2, "the right side, and one without data");
}

#[test]
fn the_highest_ids_include_tombstones() {
    let last = store(3, &[range(4, "", "")]);
    let mut batch = WriteBatch::new();
    tombstone::write_tombstone(&mut batch, RangeId(8), ReplicaId(77));
    last.write(&batch).unwrap();
    let snapshot = last.snapshot();
    let view = StoreView { store: StoreId(3), snapshot: &*snapshot };
    let highest = Recovery::new(&[view]).unwrap().highest_ids().unwrap();
    let expected = HighestIds { store: StoreId(3), range: RangeId(8), replica: ReplicaId(77) };
    assert_eq!(highest, expected);
}
