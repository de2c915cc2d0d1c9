//! What the apply task refuses, and what a barrier reports about the writes before it.

#![allow(clippy::unwrap_used, reason = "tests unwrap")]

use cribwork_engine::testing::{HookedEngine, Operation};
use cribwork_engine::{MemoryEngine, WriteBack};
use cribwork_testkit::{TestRuntime, wait_for, wait_until};
use cribwork_types::{KeyRange, Mutation, StoreId};
use tokio::sync::oneshot;

use super::*;
use crate::format::command::{Evaluated, ProposalId, encode_payload};
use crate::store::MultiRaft;
use crate::store::tests::{RANGE, follower};
use crate::testing::{MemoryNetwork, descriptor, open_store};

/// Runs one apply batch: an entry with `bodies`, then a barrier. Returns whether each of the two succeeded.
fn apply_then_barrier(bodies: Vec<Body>) -> [bool; 2] {
    apply_at(&follower(true), LogId { term: 5, index: 1 }, bodies)
}

fn apply_at(multi: &MultiRaft, position: LogId, bodies: Vec<Body>) -> [bool; 2] {
    let replica = multi.replica(RANGE).unwrap();
    let evaluated = Evaluated { term: position.term, epoch: replica.descriptor().epoch };
    let commands: Vec<_> =
        bodies.into_iter().map(|body| Command { evaluated, body }.encode()).collect();
    let payload =
        Payload::Commands(encode_payload(ProposalId { incarnation: 0, number: 1 }, &commands));
    let entries = vec![Committed { position, payload }];
    let ((done, applied), (barrier, reached)) = (oneshot::channel(), oneshot::channel());
    let log = replica.open_log().unwrap();
    let jobs = [Job::Entries { replica, log, entries, done }, Job::Barrier { done: barrier }];
    apply_batch(&multi.node.applier, jobs.into_iter());
    [applied, reached].map(|mut answer| answer.try_recv().unwrap().is_ok())
}

fn put(key: Vec<u8>) -> Body {
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raw, key, "v");
    Body::Write(batch)
}

#[tokio::test]
async fn a_barrier_fails_if_the_write_before_it_fails() {
    assert_eq!(apply_then_barrier(vec![put(vec![b'k'])]), [true, true]);
    // The engine rejects a key of this size.
    let rejected = || put(vec![b'k'; 1 << 20]);
    assert_eq!(apply_then_barrier(vec![rejected()]), [false, false]);
    // A checksum command forces a write before the apply batch ends.
    assert_eq!(apply_then_barrier(vec![rejected(), Body::Checksum]), [false, false]);
}

#[tokio::test]
async fn a_round_that_is_divided_among_threads_keeps_each_range_in_one_write() {
    let engine = HookedEngine::new(MemoryEngine::new());
    let cache = WriteBack::new(engine.clone(), 0);
    cache.start_threads(4);
    let (multi, mut jobs) = (open_store(StoreId(2), cache, TestRuntime::new()), Vec::new());
    for id in 1..=4_u8 {
        let bound = |id: u8| cribwork_types::key::encode(&[id]);
        let range = descriptor(RangeId(id.into()), KeyRange::new(bound(id), bound(id + 1)), 3);
        multi.create_range(range.clone(), range.replicas[0]).await.unwrap();
        let replica = multi.replica(range.id).unwrap();
        let evaluated = Evaluated { term: 5, epoch: range.epoch };
        let command = Command { evaluated, body: put([bound(id), vec![1]].concat()) }.encode();
        let payload = encode_payload(ProposalId { incarnation: 0, number: 1 }, &vec![command; 300]);
        let position = LogId { term: 5, index: replica.applied_index() + 1 };
        let entries = vec![Committed { position, payload: Payload::Commands(payload) }];
        let (log, done) = (replica.open_log().unwrap(), oneshot::channel().0);
        jobs.push(Job::Entries { replica, log, entries, done });
    }
    let writes = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let seen = writes.clone();
    engine.set_hook(move |operation| {
        if let Operation::Write(WriteBatch { mutations }) = operation {
            let is_applied_index =
                matches!(mutations.last(), Some(Mutation::Put { cf: Cf::State, .. }));
            seen.lock().push((mutations.len(), is_applied_index));
        }
        Ok(())
    });
    apply_batch(&multi.node.applier, jobs.into_iter());
    assert_eq!(*writes.lock(), [(301, true); 4]);
}

#[tokio::test]
async fn a_sync_may_leave_out_applied_writes_but_not_the_state_of_a_range() {
    let (engine, range) = (MemoryEngine::new(), descriptor(RANGE, KeyRange::all(), 3));
    let multi = open_store(StoreId(2), WriteBack::new(engine.clone(), 0), TestRuntime::new());
    multi.create_range(range.clone(), range.replicas[0]).await.unwrap();
    let first = multi.replica(RANGE).unwrap().applied_index() + 1;
    let recovered_after = |index, body| {
        assert_eq!(apply_at(&multi, LogId { term: 5, index }, vec![body]), [true, true]);
        multi.node.context.engine.sync().unwrap();
        let crashed = engine.crash();
        let applied = crashed.get(Cf::State, &keys::applied(RANGE)).unwrap().unwrap();
        let index = AppliedRecord::decode(applied).unwrap().position.unwrap().index;
        (index, crashed.get(Cf::Lock, b"key").unwrap().is_some())
    };
    let mut lock = WriteBatch::new();
    lock.put(Cf::Lock, "key", "lock");
    assert_eq!(recovered_after(first, Body::Write(lock)), (first - 1, false));
    let freeze = Body::PrepareSource { merge: 1, with: RangeId(99), with_version: 1 };
    assert_eq!(
        recovered_after(first + 1, freeze),
        (first + 1, true),
        "a crash lost a synced freeze"
    );
}

fn violations(multi: &MultiRaft) -> u64 {
    multi.node.context.metrics.invariant_violations.get()
}

#[tokio::test]
async fn an_entry_out_of_order_fails_without_effect() {
    let multi = follower(true);
    let apply = |term, index, key: &[u8]| {
        let [is_applied, _] = apply_at(&multi, LogId { term, index }, vec![put(key.to_vec())]);
        (is_applied, multi.node.context.engine.get(Cf::Raw, key).unwrap().is_some())
    };
    assert_eq!(apply(5, 1, b"first"), (true, true));
    assert_eq!(apply(5, 3, b"gap"), (false, false), "an entry was applied after a gap");
    assert_eq!(apply(5, 1, b"repeat"), (false, false));
    assert_eq!(apply(4, 2, b"older term"), (false, false));
    assert_eq!((multi.replica(RANGE).unwrap().applied_index(), violations(&multi)), (1, 3));
}

#[tokio::test]
async fn a_write_outside_of_its_range_fails_without_effect() {
    let multi = follower(true);
    let replica = multi.replica(RANGE).unwrap();
    let mut narrow = replica.descriptor().as_ref().clone();
    narrow.span.end = "m".into();
    replica.publish(replica.applied_record(), Some(Arc::new(narrow)));
    let writes = vec![put(b"a".to_vec()), put(b"z".to_vec())];
    let [is_applied, _] = apply_at(&multi, LogId { term: 5, index: 1 }, writes);
    let stored = [b"a", b"z"].map(|key| multi.node.context.engine.get(Cf::Raw, key).unwrap());
    assert_eq!(stored, [None, None], "a range wrote a key of its neighbour");
    assert_eq!((is_applied, violations(&multi)), (false, 1));
}

#[tokio::test]
async fn two_replicas_of_one_range_both_stop() {
    let multi = follower(true);
    let first = multi.replica(RANGE).unwrap();
    first.instance().await.unwrap();
    let descriptor = first.descriptor().as_ref().clone();
    let record = ReplicaRecord { id: first.replica_id(), initialised: true, descriptor };
    let second = multi.node.registry.register(first.host(), record, first.applied_record(), |_| {});
    wait_until("the first instance closes", || first.active().is_none()).await;
    assert!(first.instance().await.is_err() && second.instance().await.is_err());
    assert_eq!(violations(&multi), 1);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_sees_a_gap_stays_stopped_and_is_replaced() {
    let (network, range) =
        (MemoryNetwork::new(TestRuntime::new()), descriptor(RANGE, KeyRange::all(), 3));
    let mut replicas = Vec::new();
    for store in [3, 2, 1].map(StoreId) {
        let multi = open_store(store, MemoryEngine::new(), TestRuntime::new());
        network.attach(store, &multi);
        multi.create_range(range.clone(), range.replicas[0]).await.unwrap();
        replicas.push((multi.replica(RANGE).unwrap(), multi));
    }
    let write =
        async |at: &Arc<Replica>| at.propose(&at.token().await.ok()?, WriteBatch::new()).await.ok();
    let (leader, store) = replicas.pop().unwrap();
    wait_for("a first write", async || write(&leader).await).await;
    let mut behind = leader.applied_record();
    behind.position.as_mut().unwrap().index -= 1;
    leader.publish(behind, None);
    assert_eq!(write(&leader).await, None);
    wait_for("a write at a new leader", async || {
        write(&replicas[0].0).await.or(write(&replicas[1].0).await)
    })
    .await;
    assert!(leader.instance().await.is_err() && leader.read().await.is_err());
    assert_eq!(violations(&store), 1);
}
