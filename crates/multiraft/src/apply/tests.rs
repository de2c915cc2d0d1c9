//! What entries, snapshots and removals leave on a follower's store, also after a power cut.
#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "tests unwrap and time out")]

use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::Engine;
use cribwork_testkit::wait_until;
use cribwork_types::{Cf, KeyRange, RangeId, Timestamp, WriteBatch, key};

use super::*;
use crate::format::command::{Body, Command, Evaluated, ProposalId, SplitCommand, encode_payload};
use crate::format::keys;
use crate::format::records::Members;
use crate::snapshot::SnapshotData;
use crate::store::MultiRaft;
use crate::store::tests::{RANGE, range_on, restarted, store_with};

const RIGHT: RangeId = RangeId(8);
const MERGE: u64 = 77;
const LIMIT: Duration = Duration::from_secs(1);

/// Applies `payloads` as the next entries of `term`, in one job.
async fn apply_entries(
    multi: &MultiRaft,
    replica: &Arc<Replica>,
    term: u64,
    payloads: Vec<Payload>,
) -> Result<(), RaftError> {
    let entry = |(index, payload)| Committed { position: LogId { term, index }, payload };
    let entries = (replica.applied_index() + 1..).zip(payloads).map(entry).collect();
    multi.node.applier.apply(replica, replica.open_log().unwrap(), entries).await
}

/// Evaluates `bodies` now, and applies an entry for each.
pub(crate) async fn apply(multi: &MultiRaft, replica: &Arc<Replica>, bodies: Vec<Body>) {
    let payloads = bodies.into_iter().map(|body| payload(&[evaluate(replica, body)])).collect();
    apply_entries(multi, replica, 1, payloads).await.unwrap();
}

fn evaluate(replica: &Replica, body: Body) -> Command {
    Command { evaluated: Evaluated { term: 1, epoch: replica.descriptor().epoch }, body }
}

fn payload(commands: &[Command]) -> Payload {
    let commands: Vec<_> = commands.iter().map(Command::encode).collect();
    Payload::Commands(encode_payload(ProposalId { incarnation: 0, number: 1 }, &commands))
}

/// A batch that puts one row.
pub(crate) fn row(cf: Cf, key: impl Into<Bytes>, value: &'static str) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(cf, key.into(), value);
    batch
}

fn put(key: impl Into<Bytes>) -> Body {
    Body::Write(row(Cf::Raw, key, "v"))
}

fn commit(name: &[u8], ts: u64) -> Body {
    Body::Write(row(Cf::Write, key::encode_versioned(name, Timestamp(ts)), "record"))
}

fn split(name: &[u8], right: RangeId) -> Body {
    let replicas = (1..=3).map(|it| (StoreId(it), ReplicaId(right.get() * 10 + it))).collect();
    Body::Split(SplitCommand { key: key::encode(name).into(), right, replicas, leader: StoreId(2) })
}

fn prepare_target() -> Body {
    Body::PrepareTarget { merge: MERGE, with: RIGHT, with_version: 2 }
}

/// True if the replica's store has the raw key `name`.
fn holds(replica: &Replica, name: &str) -> bool {
    replica.context().engine.get(Cf::Raw, name.as_bytes()).unwrap().is_some()
}

#[tokio::test(start_paused = true)]
async fn the_later_of_two_writes_wins() {
    let (multi, replica, engine) = store_with(range_on(3), 2).await;
    let write = |value| payload(&[evaluate(&replica, Body::Write(row(Cf::Raw, "k", value)))]);
    let applied = apply_entries(&multi, &replica, 1, vec![write("old"), write("new")]).await;
    let value = engine.get(Cf::Raw, b"k").unwrap();
    assert_eq!(value, Some("new".into()), "entries were not applied in log order: {applied:?}");
}

#[tokio::test(start_paused = true)]
async fn every_write_is_applied() {
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    let mut names = (0..64).map(|number| format!("k{number}"));
    apply(&multi, &replica, names.clone().map(put).collect()).await;
    assert_eq!(names.find(|name| !holds(&replica, name)), None, "a committed write is missing");
}

#[tokio::test(start_paused = true)]
async fn data_and_its_applied_index_are_written_atomically() {
    let (multi, replica, engine) = store_with(range_on(3), 2).await;
    apply(&multi, &replica, vec![put("k")]).await;
    for unsynced in 0..=2 {
        let replica = restarted(&engine, unsynced);
        let is_applied = replica.applied_index() == 1;
        assert_eq!(
            holds(&replica, "k"),
            is_applied,
            "a crash separated the applied index from the data"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_of_an_earlier_term_has_no_effect() {
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    let stale = payload(&[evaluate(&replica, put("k"))]);
    apply_entries(&multi, &replica, 2, vec![stale]).await.unwrap();
    assert!(!holds(&replica, "k"), "a write evaluated in an earlier term took effect");
}

#[tokio::test(start_paused = true)]
async fn a_write_of_an_earlier_epoch_has_no_effect() {
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    apply(&multi, &replica, vec![split(b"m", RIGHT), put("a")]).await;
    assert!(!holds(&replica, "a"), "a write evaluated under an earlier epoch took effect");
}

#[tokio::test(start_paused = true)]
async fn a_checksum_does_not_depend_on_the_entries_after_it() {
    let checksum = async |bodies| {
        let (multi, replica, _) = store_with(range_on(3), 2).await;
        apply(&multi, &replica, bodies).await;
        multi.checksum_at(RANGE, 2, LIMIT).await.unwrap()
    };
    let exact = checksum(vec![put("a"), Body::Checksum]).await;
    let followed = checksum(vec![put("a"), Body::Checksum, put("b")]).await;
    assert_eq!(followed, exact, "a checksum covered a later entry");
}

#[tokio::test(start_paused = true)]
async fn a_conf_change_advances_the_epoch_and_is_stored() {
    let (multi, replica, engine) = store_with(range_on(3), 2).await;
    let members = Payload::Members(Members::of(&range_on(4)));
    apply_entries(&multi, &replica, 1, vec![members]).await.unwrap();
    assert_eq!(replica.descriptor().epoch.conf_ver, 2, "the members changed within one epoch");
    let stored = restarted(&engine, usize::MAX).descriptor();
    assert_eq!(stored.replicas, range_on(4).replicas, "a restart undid an applied conf change");
}

#[tokio::test(start_paused = true)]
async fn a_split_is_stored_and_passes_on_the_newest_commit() {
    let (multi, replica, engine) = store_with(range_on(3), 2).await;
    apply(&multi, &replica, vec![commit(b"z", 50), split(b"m", RIGHT)]).await;
    let newest = multi.replica(RIGHT).unwrap().history().newest_commit;
    assert_eq!(newest, Timestamp(50), "the right side of a split forgot a commit");
    let stored = restarted(&engine, usize::MAX).descriptor();
    assert_eq!(stored, replica.descriptor(), "a restart undid an applied split");
}

#[tokio::test(start_paused = true)]
async fn all_ranges_that_one_entry_splits_off_are_started() {
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    let mut splits = [split(b"t", RangeId(9)), split(b"m", RIGHT)].map(|it| evaluate(&replica, it));
    splits[1].evaluated.epoch.version += 1;
    apply_entries(&multi, &replica, 1, vec![payload(&splits)]).await.unwrap();
    let owners = [b"a", b"n", b"z"].map(|key| multi.replica_for_key(key).map(|it| it.range_id()));
    assert_eq!(owners, [RANGE, RIGHT, RangeId(9)].map(Some), "a split left keys without a replica");
}

#[tokio::test(start_paused = true)]
async fn a_joint_range_does_not_split() {
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    let mut joint = Members::of(&range_on(3));
    joint.voter_sets.extend(Members::of(&range_on(2)).voter_sets);
    apply_entries(&multi, &replica, 1, vec![Payload::Members(joint)]).await.unwrap();
    apply(&multi, &replica, vec![split(b"m", RIGHT)]).await;
    assert_eq!(replica.descriptor().span, KeyRange::all(), "a range split during joint consensus");
}

#[tokio::test(start_paused = true)]
async fn a_prepare_entry_reserves_a_range_for_its_merge() {
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    let early = replica.check_merge_prepared(MERGE).await;
    assert!(early.is_err(), "a store reported a merge that it has not prepared");
    apply(&multi, &replica, vec![prepare_target()]).await;
    assert!(replica.is_merging(), "a store skipped a committed merge command");
    replica.check_merge_prepared(MERGE).await.unwrap();
    apply(&multi, &replica, vec![split(b"m", RIGHT)]).await;
    assert_eq!(replica.descriptor().span, KeyRange::all(), "a range split during its merge");
}

#[tokio::test(start_paused = true)]
async fn a_merge_destroys_the_source_and_keeps_its_newest_commit() {
    let (multi, target, _) = store_with(range_on(3), 2).await;
    apply(&multi, &target, vec![split(b"m", RIGHT)]).await;
    let source = multi.replica(RIGHT).unwrap();
    let freeze = Body::PrepareSource { merge: MERGE, with: RANGE, with_version: 2 };
    apply(&multi, &source, vec![commit(b"z", 50), freeze]).await;
    let right = source.descriptor().as_ref().clone();
    apply(&multi, &target, vec![prepare_target(), Body::CommitMerge { merge: MERGE, right }]).await;
    assert_eq!(target.descriptor().span, KeyRange::all());
    assert!(multi.replica(RIGHT).is_none(), "the source replica outlived its merge");
    assert_eq!(
        target.history().newest_commit,
        Timestamp(50),
        "a merge forgot a commit of its source"
    );
}

/// Installs a snapshot at index 9 whose only key is `new`.
async fn install_snapshot(multi: &MultiRaft, descriptor: RangeDescriptor) -> Result<(), RaftError> {
    let replica = multi.replica(descriptor.id).unwrap();
    let (position, members) = (Some(LogId { term: 1, index: 9 }), Members::of(&descriptor).into());
    let applied = AppliedRecord { position, members_at: position, members, ..Default::default() };
    let (data, safe_point) = (SnapshotData::Received(row(Cf::Raw, "new", "v")), Timestamp::ZERO);
    let snapshot = RangeSnapshot { descriptor, merging: None, safe_point, destroyed: None, data };
    multi.node.applier.install(&replica, replica.open_log().unwrap(), applied, snapshot).await
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_durably_replaces_data_and_members() {
    let (multi, replica, engine) = store_with(range_on(3), 2).await;
    apply(&multi, &replica, vec![put("old")]).await;
    let mut newer = range_on(4);
    newer.epoch.conf_ver += 1;
    install_snapshot(&multi, newer.clone()).await.unwrap();
    let replica = restarted(&engine, 0);
    assert!(holds(&replica, "new"), "a power cut undid an acknowledged snapshot");
    assert!(!holds(&replica, "old"), "a deleted key survived a snapshot");
    let members = replica.applied_record().members;
    assert_eq!(*members, Members::of(&newer), "the old members survived a snapshot");
}

#[tokio::test(start_paused = true)]
async fn feeds_learn_that_data_has_arrived_in_a_snapshot() {
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    let generation = multi.journal_generation().await;
    install_snapshot(&multi, range_on(3)).await.unwrap();
    assert!(replica.history().arrival > generation, "the journal is trusted for a snapshot's data");
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_overlaps_another_range_is_refused() {
    let (multi, left, _) = store_with(range_on(3), 2).await;
    apply(&multi, &left, vec![put("k"), split(b"m", RIGHT)]).await;
    let mut wider = multi.replica(RIGHT).unwrap().descriptor().as_ref().clone();
    wider.span.start = key::encode(b"c").into();
    wider.epoch.version += 1;
    let refused = install_snapshot(&multi, wider).await;
    assert!(holds(&left, "k"), "a snapshot deleted the data of another range");
    assert!(matches!(refused, Err(RaftError::Refused { .. })), "{refused:?}");
}

/// The range without its replica on store 1.
fn without_store_1(conf_ver: u64) -> RangeDescriptor {
    let mut range = range_on(3);
    range.replicas.remove(0);
    range.epoch.conf_ver = conf_ver;
    range
}

#[tokio::test(start_paused = true)]
async fn a_descriptor_from_before_a_replica_joined_does_not_remove_it() {
    let mut joined = range_on(3);
    joined.epoch.conf_ver = 2;
    let (multi, ..) = store_with(joined, 2).await;
    assert!(!multi.remove_if_stale(&without_store_1(1)), "an older descriptor removed a member");
}

#[tokio::test(start_paused = true)]
async fn a_removed_replica_leaves_only_a_tombstone() {
    let (multi, replica, engine) = store_with(range_on(3), 2).await;
    apply(&multi, &replica, vec![put("k")]).await;
    assert!(multi.remove_if_stale(&without_store_1(2)));
    let removal = wait_until("the removal", || multi.replica(RANGE).is_none());
    assert!(
        tokio::time::timeout(LIMIT, removal).await.is_ok(),
        "a removed replica was not destroyed"
    );
    assert!(!holds(&replica, "k"), "a removed replica left its data");
    let has_log = engine.snapshot().cursor(Cf::Raft, &keys::whole_group(RANGE)).seek_to_first();
    assert!(!has_log.unwrap(), "a removed replica left its log or vote");

    let (id, leader) = (replica.replica_id(), (StoreId(2), ReplicaId(72)));
    multi.node.applier.make_uninitialised(replica.host(), &range_on(3), id, leader);
    assert!(multi.replica(RANGE).is_none(), "a destroyed replica returned under its old id");
}

fn destroy(name: &str, ts: u64) -> Body {
    let mut batch = WriteBatch::new();
    batch.delete_range(Cf::Write, tenant(name));
    Body::Destroy(Timestamp(ts), batch, crate::format::destroyed::Form::Listed)
}

fn tenant(name: &str) -> KeyRange {
    KeyRange::new(key::encode(name.as_bytes()), key::encode(format!("{name}~").as_bytes()))
}

#[tokio::test(start_paused = true)]
async fn a_merge_keeps_the_destroyed_spans_apart() {
    let (multi, target, _) = store_with(range_on(3), 2).await;
    apply(&multi, &target, vec![destroy("x", 5), split(b"m", RIGHT)]).await;
    let source = multi.replica(RIGHT).unwrap();
    let freeze = Body::PrepareSource { merge: MERGE, with: RANGE, with_version: 2 };
    apply(&multi, &source, vec![destroy("z", 7), freeze]).await;
    let commit = Body::CommitMerge { merge: MERGE, right: source.descriptor().as_ref().clone() };
    apply(&multi, &target, vec![destroy("a", 9), prepare_target(), commit]).await;
    let destroyed_at = |name| {
        let history = target.history_of(&[tenant(name)].into_iter().collect());
        history.destroyed.map_or(0, |it| it.ts.get())
    };
    let times = ["a", "n", "x", "y", "z"].map(destroyed_at);
    assert_eq!(times, [9, 0, 5, 0, 7], "a destruction ended the history of other keys");
    let stored = AppliedRecord::decode(target.applied_record().encode());
    assert_eq!(stored.unwrap().destroyed, target.applied_record().destroyed);
}

#[tokio::test(start_paused = true)]
async fn a_range_with_many_destroyed_spans_merges_only_after_the_safe_point_has_passed_them() {
    let (multi, replica, _) = store_with(range_on(1), 1).await;
    let token = replica.token().await.unwrap();
    for number in 0..40 {
        let Body::Destroy(ts, batch, _) = destroy(&format!("{number:02}"), 9) else { panic!() };
        multi.set_features(cribwork_types::FeatureLevel::OWN);
        replica.propose_destroy(&token, batch, ts).await.unwrap();
    }
    let part =
        crate::MergePart { merge: MERGE, planned: token.epoch(), with: RIGHT, with_version: 2 };
    let refused = replica.prepare_merge_target(part).await;
    assert!(matches!(refused, Err(RaftError::Refused { .. })), "{refused:?}");
    replica.raise_safe_point(&token, Timestamp(9)).await.unwrap();
    replica.prepare_merge_target(part).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_can_roll_back_stores_no_list_of_destroyed_spans() {
    let (multi, replica, _) = store_with(range_on(1), 1).await;
    multi.set_features(cribwork_types::FeatureLevel::MIGRATION);
    let Body::Destroy(ts, batch, listed) = destroy("a", 9) else { panic!() };
    replica.propose_destroy(&replica.token().await.unwrap(), batch, ts).await.unwrap();
    assert!(replica.applied_record().destroyed.as_ref().is_some_and(|it| it.form != listed));
}
