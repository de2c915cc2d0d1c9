//! The vote requests of a candidate that has fortified a leader.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "tests unwrap")]

use std::time::Duration;

use cribwork_types::StoreId;
use futures::FutureExt;
use openraft_rt_tokio::TokioRuntime;

use super::*;
use crate::store::MultiRaft;
use crate::store::tests::{RANGE, follower, heartbeat_from_store_1};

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
