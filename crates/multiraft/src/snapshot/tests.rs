//! The limits on received snapshots.

#![allow(clippy::unwrap_used, reason = "tests unwrap")]

use bytes::Bytes;
use cribwork_transport::Message;
use cribwork_types::ReplicaId;

use super::*;
use crate::format::kind;
use crate::options::SNAPSHOTS_RECEIVED_MAX;
use crate::snapshot::chunk::{Head, LARGE, LAST, OFFER, encode_chunk, encode_head};
use crate::store::tests::{RANGE, follower};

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
