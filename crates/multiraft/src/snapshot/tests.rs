//! What a snapshot carries, and the limits on received ones.

#![allow(clippy::unwrap_used, reason = "tests unwrap")]

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use cribwork_transport::Message;
use cribwork_types::{Cf, ReplicaId};
use futures::FutureExt;
use tokio::time::advance;

use super::*;
use crate::apply::tests::{apply, row};
use crate::format::command::Body;
use crate::format::kind;
use crate::options::{SNAPSHOTS_RECEIVED_MAX, SNAPSHOTS_SENT_MAX};
use crate::snapshot::chunk::{ASK, Head, LARGE, LAST, OFFER, encode_chunk, encode_head};
use crate::snapshot::receive::Taken;
use crate::store::MultiRaft;
use crate::store::tests::{RANGE, follower, range_on, sent_by, store_with};

/// A part of a snapshot for the replica of [`follower`].
fn part(number: u32, flags: u8, body: &[u8]) -> Message {
    let (from, to) = (ReplicaId(71), ReplicaId(72));
    let payload = encode_chunk(number, flags, body);
    Message { range: RANGE, from, to, kind: kind::SNAPSHOT, call: 1, payload }
}

/// The first part.
fn offer(replica: &Replica, size: u8) -> Message {
    let (header, applied) = (Bytes::new(), AppliedRecord::default());
    let descriptor = replica.descriptor().as_ref().clone();
    part(0, OFFER | size, &encode_head(&Head { call: 1, header, applied, descriptor }))
}

#[tokio::test]
async fn small_snapshots_do_not_wait_for_large_ones() {
    let multi = follower(true);
    let replica = multi.replica(RANGE).unwrap();
    let takes = |from, size| {
        multi.node.snapshots.take(StoreId(from), &offer(&replica, size), &replica).is_ok()
    };
    let most = SNAPSHOTS_RECEIVED_MAX as u64;
    assert!((0..most).all(|store| takes(store, LARGE)));
    assert!(!takes(most, LARGE));
    assert!((most..2 * most).all(|store| takes(store, 0)));
    assert!(!takes(2 * most, 0));
    assert!(takes(0, LARGE) && takes(most, 0), "a sender that starts over keeps its slot");
}

#[tokio::test]
async fn the_limits_can_be_set() {
    let multi = follower(true);
    multi.set_snapshot_limits(1, 2);
    let (replica, manager) = (multi.replica(RANGE).unwrap(), &multi.node.snapshots);
    let takes = |from| manager.take(StoreId(from), &offer(&replica, 0), &replica).is_ok();
    assert_eq!([1, 2, 3].map(takes), [true, true, false]);
    let permits = [&manager.permits.small, &manager.permits.large, &manager.permits.urgent];
    assert_eq!(permits.map(|it| it.available_permits()), [1, 1, 1]);
}

#[tokio::test]
async fn a_snapshot_with_a_misplaced_row_is_refused() {
    let multi = follower(true);
    let replica = multi.replica(RANGE).unwrap();
    let take = |message| multi.node.snapshots.take(StoreId(1), &message, &replica).is_ok();
    let body = |number, rows: &WriteBatch| {
        let mut body = bytes::BytesMut::new();
        rows.encode_into(&mut body);
        part(number, 0, &body)
    };
    let mut deletion = WriteBatch::new();
    deletion.delete(Cf::Raw, "z");
    let puts = [(Cf::Raw, "a"), (Cf::Raw, "b"), (Cf::State, "z"), (Cf::Meta, "a table")];
    for wrong in puts.map(|(cf, key)| row(cf, key, "v")).iter().chain([&deletion]) {
        assert!(take(offer(&replica, 0)) && take(body(1, &row(Cf::Raw, "b", "v"))));
        assert!(!take(body(2, wrong)), "a snapshot with a misplaced row was accepted: {wrong:?}");
    }
}

/// Writing staged data may take longer than a follower stays active without messages. Holding the instance keeps the
/// replica from quiescing, which would waste the whole transfer.
#[tokio::test]
async fn an_instance_is_held_until_its_snapshot_is_installed() {
    let multi = follower(true);
    let replica = multi.replica(RANGE).unwrap();
    let active = replica.instance().await.unwrap();
    active.raft.deliver(StoreId(1), offer(&replica, LARGE));
    let free = Arc::strong_count(&active);
    active.raft.deliver(StoreId(1), part(1, LAST, &[]));
    assert_eq!(Arc::strong_count(&active), free + 1);
}

/// A deposed leader and its successor each send one, and both offers are accepted before either is complete.
#[tokio::test(start_paused = true)]
async fn a_replica_installs_one_snapshot_at_a_time() {
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    let (mut sent, active) = (sent_by(&multi), replica.instance().await.unwrap());
    let refused = || replica.context().metrics.snapshots_refused.get();
    for message in [offer(&replica, 0), part(1, LAST, &[])] {
        active.raft.deliver(StoreId(2), message.clone());
        active.raft.deliver(StoreId(3), message);
    }
    assert_eq!(refused(), 1, "two installations overlapped");
    // Each offer and each snapshot gets a response.
    for _ in 0..4 {
        sent.recv().await.unwrap();
    }
    active.raft.deliver(StoreId(3), offer(&replica, 0));
    active.raft.deliver(StoreId(3), part(1, LAST, &[]));
    assert_eq!(refused(), 1, "the second sender could not start over");
}

#[tokio::test]
async fn a_snapshot_that_has_lost_a_chunk_is_refused() {
    let multi = follower(true);
    let replica = multi.replica(RANGE).unwrap();
    let take = |message| multi.node.snapshots.take(StoreId(1), &message, &replica).err();
    assert_eq!(take(offer(&replica, 0)), None);
    assert!(
        take(part(2, LAST, &[])).is_some(),
        "a snapshot was accepted without one of its chunks"
    );
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_kept_while_its_sender_sends_others() {
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    let (manager, other) = (&multi.node.snapshots, RangeId(8));
    let take = |from, message| assert!(manager.take(StoreId(from), &message, &replica).is_ok());
    take(2, offer(&replica, 0));
    take(2, Message { range: other, ..offer(&replica, 0) });
    take(3, offer(&replica, 0));
    let is_kept = |from| manager.arriving.lock().contains_key(&(StoreId(from), RANGE));
    for second in 1..=130 {
        advance(Duration::from_secs(1)).await;
        take(2, Message { range: other, ..part(second, ASK, &[]) });
        manager.expire(replica.context());
        assert!(is_kept(2) || second >= 120, "a snapshot was dropped while its chunks waited");
        assert_eq!(is_kept(3), second < 10, "store 3 is silent");
    }
    assert!(!is_kept(2), "an abandoned snapshot keeps its slot");
}

/// Delivers a liveness heartbeat from `store`.
fn hear(multi: &MultiRaft, store: u64) {
    let (payload, none) = (multi.node.context.liveness_heartbeat(StoreId(store)), ReplicaId(0));
    let (range, kind) = (RangeId::PLACEMENT, kind::LIVENESS);
    let heartbeat = Message { range, from: none, to: none, kind, call: 0, payload };
    multi.handler().on_message(StoreId(store), heartbeat);
}

/// Sends a snapshot of [`RANGE`] to its member on store 3.
async fn send_to_store_3(multi: &MultiRaft) -> Result<Bytes, RaftError> {
    let (manager, replica) = (&multi.node.snapshots, multi.replica(RANGE).unwrap());
    let (applied, snapshot) = RangeSnapshot::take(&replica).unwrap().unwrap();
    send::send(manager, &replica, ReplicaId(73), StoreId(3), Bytes::new(), &applied, snapshot).await
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_for_a_dead_store_waits_without_a_permit() {
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    let (mut sent, mut sending) = (sent_by(&multi), pin!(send_to_store_3(&multi)));
    for _ in 0..10 {
        assert!((&mut sending).now_or_never().is_none());
        let free = multi.node.snapshots.permits.small.available_permits();
        assert_eq!(free, SNAPSHOTS_SENT_MAX, "a snapshot for a dead store took a permit");
        assert!(replica.retention().is_idle() && sent.try_recv().is_err());
        advance(Duration::from_secs(1)).await;
    }
    hear(&multi, 3);
    assert!(sending.await.is_err(), "the snapshot is old by now");
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_a_quorum_needs_does_not_wait_for_others() {
    let (multi, _replica, _) = store_with(range_on(3), 2).await;
    multi.node.snapshots.permits.small.forget_permits(SNAPSHOTS_SENT_MAX);
    let (mut sent, mut sending) = (sent_by(&multi), pin!(send_to_store_3(&multi)));
    for (live, is_offered) in [([2, 3], false), ([3, 3], true)] {
        for _ in 0..15 {
            live.into_iter().for_each(|store| hear(&multi, store));
            assert!((&mut sending).now_or_never().is_none());
            advance(Duration::from_millis(100)).await;
        }
        assert_eq!(sent.try_recv().is_ok(), is_offered);
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_waits_long_leaves_its_turn_to_a_newer_one() {
    let (multi, _replica, _) = store_with(range_on(3), 2).await;
    let permits = &multi.node.snapshots.permits.small;
    permits.forget_permits(SNAPSHOTS_SENT_MAX);
    let (mut sent, mut old) = (sent_by(&multi), pin!(send_to_store_3(&multi)));
    let step = Duration::from_millis(100);
    for _ in 0..send::QUEUED_MAX.as_millis() / step.as_millis() + 10 {
        [2, 3].into_iter().for_each(|store| hear(&multi, store));
        assert!((&mut old).now_or_never().is_none());
        advance(step).await;
    }
    permits.add_permits(1);
    assert!(old.await.is_err() && sent.try_recv().is_err(), "an old snapshot was sent");
    assert_eq!(permits.available_permits(), 0, "another snapshot could take the turn");
    let mut new = pin!(send_to_store_3(&multi));
    for _ in 0..3 {
        assert!((&mut new).now_or_never().is_none());
        advance(step).await;
    }
    assert!(sent.try_recv().is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_sender_frees_its_permit_soon_after_its_receiver_has_died() {
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    let (context, mut sent) = (replica.context(), sent_by(&multi));
    let begun = context.runtime.now();
    hear(&multi, 3);
    let accept = async {
        context.rpcs.answer(
            StoreId(3),
            sent.recv().await.unwrap().call,
            "yes".into(),
            Duration::default,
        )
    };
    let (result, ()) = futures::future::join(send_to_store_3(&multi), accept).await;
    assert!(result.is_err() && context.metrics.snapshots_sent.get() == 1);
    assert!(context.runtime.now() - begun < Duration::from_secs(10));
}

/// Sends a snapshot, and receives it on the same store. Returns the applied index and the rows that arrive.
async fn transfer(
    multi: &MultiRaft,
    (applied, snapshot): (AppliedRecord, RangeSnapshot),
) -> (u64, WriteBatch) {
    let (manager, peer, mut sent) = (&multi.node.snapshots, StoreId(3), sent_by(multi));
    let replica = multi.replica(snapshot.descriptor.id).unwrap();
    hear(multi, peer.get());
    let receiving = async {
        loop {
            let message = sent.recv().await.unwrap();
            let answer = || {
                replica.context().rpcs.answer(peer, message.call, "yes".into(), Duration::default)
            };
            match manager.take(peer, &message, &replica).unwrap() {
                Taken::Part => {}
                Taken::Accepted | Taken::Asked(_) => answer(),
                Taken::Whole(whole) => {
                    answer();
                    return Ok(whole);
                }
            }
        }
    };
    let sending =
        send::send(manager, &replica, ReplicaId(73), peer, Bytes::new(), &applied, snapshot);
    let (_, whole) = futures::future::try_join(sending, receiving).await.unwrap();
    let SnapshotData::Received(rows) = whole.data.data else { panic!("it fits into memory") };
    (whole.applied.position.unwrap().index, rows)
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_carries_the_locks_and_the_index_at_which_it_was_taken() {
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    let lock = |key| row(Cf::Lock, key, "lock");
    apply(&multi, &replica, vec![Body::Write(lock("earlier"))]).await;
    let taken = RangeSnapshot::take(&replica).unwrap().unwrap();
    apply(&multi, &replica, vec![Body::Write(lock("later"))]).await;
    let (index, rows) = transfer(&multi, taken).await;
    assert_eq!(rows, lock("earlier"), "a snapshot did not carry the range's locks");
    assert_eq!(index, 1, "a snapshot claimed an entry whose data it lacks");
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_of_the_placement_group_carries_its_tables() {
    let group = RangeDescriptor { id: RangeId::PLACEMENT, ..range_on(3) };
    let (multi, replica, _) = store_with(group, 2).await;
    let table = row(Cf::Meta, "a table", "row");
    apply(&multi, &replica, vec![Body::Write(table.clone())]).await;
    let (_, rows) = transfer(&multi, RangeSnapshot::take(&replica).unwrap().unwrap()).await;
    assert_eq!(rows, table, "a snapshot did not carry the placement tables");
}
