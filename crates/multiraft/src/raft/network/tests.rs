//! The vote requests of a candidate that has fortified a leader, the lease that an acknowledgement earns, and the
//! appends of a deposed leader.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "tests unwrap")]

use std::time::Duration;

use cribwork_types::{ReplicaRole, StoreId};
use futures::{FutureExt, StreamExt, stream};
use openraft_rt_tokio::TokioRuntime;

use super::*;
use crate::format::log_id::LogId;
use crate::raft::types;
use crate::store::MultiRaft;
use crate::store::tests::{RANGE, follower, heartbeat_from_store_1, range_on, sent_by, store_with};

/// The immediate error of requesting a vote in term 6.
fn ask(multi: &MultiRaft, asked_to: bool) -> String {
    let replica = multi.replica(RANGE).unwrap();
    let factory =
        NetworkFactory::<TokioRuntime>::new(multi.node.snapshots.clone(), replica.clone());
    let mut network = factory.client(71, &OnStore(StoreId(1)), false);
    let mut request = VoteRequest::new(Vote::new(6, replica.replica_id().get()), None);
    request.leadership_transfer = asked_to;
    let option = RPCOption::new(Duration::from_secs(1));
    let answer = network.vote(request, option).now_or_never().expect("nothing to wait for");
    answer.unwrap_err().to_string()
}

#[tokio::test]
async fn a_candidate_with_a_fortified_leader_requests_no_votes() {
    let multi = follower(true);
    heartbeat_from_store_1(&multi);
    let replica = multi.replica(RANGE).unwrap();
    assert!(replica.leadership().fortification().acknowledge(
        &replica.context().support,
        5,
        StoreId(1),
        Duration::ZERO
    ));
    assert!(ask(&multi, false).contains("bound to a leader"));
    assert_eq!(replica.leadership().fortification().term(), 5);
    // The store has no transport, so the attempt to send fails.
    assert!(ask(&multi, true).contains("unknown"));
    assert_eq!(
        replica.leadership().fortification().term(),
        6,
        "it no longer acknowledges a leader of term 5"
    );
}

/// Has the member on `store` acknowledge a request of term 1 after `round_trip`.
async fn acknowledge(multi: &MultiRaft, store: u64, round_trip: Duration) {
    let (snapshots, leader) = (multi.node.snapshots.clone(), multi.replica(RANGE).unwrap());
    let factory = NetworkFactory::<TokioRuntime>::new(snapshots, leader);
    let network = factory.client(70 + store, &OnStore(StoreId(store)), true);
    let asked = network.asking(1);
    tokio::time::advance(round_trip).await;
    network.answered(asked, &Appended { result: Ok(None), promised: true });
}

#[tokio::test(start_paused = true)]
async fn a_leader_lease_ends_before_the_vote_lease_of_its_request() {
    let (multi, leader, _) = store_with(range_on(3), 1).await;
    let vote_lease = leader.context().options.lease;
    acknowledge(&multi, 2, Duration::ZERO).await;
    assert!(leader.try_read().is_some());
    tokio::time::advance(vote_lease).await;
    assert!(leader.try_read().is_none(), "the leader lease outlasted the vote lease");
    acknowledge(&multi, 2, vote_lease).await;
    assert!(leader.try_read().is_none(), "an ack that outlived its vote lease renewed the lease");
}

#[tokio::test(start_paused = true)]
async fn only_voters_grant_a_leader_lease() {
    let mut range = range_on(4);
    range.replicas[3].role = ReplicaRole::Learner;
    let (multi, leader, _) = store_with(range, 1).await;
    acknowledge(&multi, 4, Duration::ZERO).await;
    assert!(leader.try_read().is_none(), "a learner's ack earned a lease");
    acknowledge(&multi, 2, Duration::ZERO).await;
    assert!(leader.try_read().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_does_not_send_the_commit_index_of_its_successor() {
    let (multi, leader, _) = store_with(range_on(3), 1).await;
    let mut sent = sent_by(&multi);
    let factory = NetworkFactory::<TokioRuntime>::new(multi.node.snapshots.clone(), leader);
    let network = factory.client(72, &OnStore(StoreId(2)), false);
    let at = |term, index| Some(types::log_id(LogId { term, index }));
    let mut append = |leader_commit| {
        let (vote, prev_log_id) = (Vote::new_committed(1, 71), at(1, 5));
        let request = AppendEntriesRequest { vote, prev_log_id, entries: vec![], leader_commit };
        let answer = outbound::pipeline(&network, stream::iter([request])).next().now_or_never();
        (sent.try_recv().is_ok(), matches!(answer, Some(Some(Err(_)))))
    };
    assert_eq!(append(at(1, 5)), (true, false));
    assert_eq!(append(at(2, 5)), (false, true), "an old vote was sent with a newer commit index");
}
