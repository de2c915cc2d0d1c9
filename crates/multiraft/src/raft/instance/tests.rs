//! How an instance handles snapshots and elections.

use cribwork_testkit::wait_for;
use cribwork_types::{Cf, Timestamp, WriteBatch};
use openraft_rt_tokio::TokioRuntime;

use super::*;
use crate::format::keys;
use crate::format::log_id::LogId;
use crate::format::message::{Ballot, Candidacy};
use crate::format::records::{AppliedRecord, Payload, encode_entry};
use crate::raft::RaftRuntime;
use crate::snapshot::{RangeSnapshot, SnapshotData};
use crate::store::tests::{RANGE, follower_with, range_on, sent_by, store_with};

/// The acknowledgements of these entries were lost, and the leader has compacted its log since.
#[tokio::test]
async fn a_snapshot_that_ends_within_the_log_only_tells_what_is_committed() {
    let (multi, replica, _) = store_with(range_on(2), 2).await;
    let services =
        Services { applier: multi.node.applier.clone(), snapshots: multi.node.snapshots.clone() };
    let log = replica.open_log().unwrap();
    let raft = open::<TokioRuntime>(&services, &replica, &log, false, None).await.unwrap();
    let (vote, at) = (types::vote(log.vote().unwrap()), |index| LogId { term: 1, index });
    let entries = (1..=3).map(|index| types::entry(at(index), Payload::Blank)).collect();
    let prev_log_id = Some(types::log_id(at(0)));
    let append = AppendEntriesRequest { vote, prev_log_id, entries, leader_commit: None };
    assert!(raft.append_entries(append).await.unwrap().is_success());

    let data = RangeSnapshot {
        descriptor: (*replica.descriptor()).clone(),
        merging: None,
        safe_point: Timestamp::ZERO,
        destroyed: None,
        data: SnapshotData::Received(WriteBatch::new()),
    };
    let applied = AppliedRecord { position: Some(at(2)), ..AppliedRecord::default() };
    let header = codec::encode_vote(&vote);
    let complete = Complete { header: header.clone(), applied, data };
    assert_eq!(install(&log, raft.clone(), complete).await, Some(header));
    raft.wait(Some(Duration::from_secs(10))).applied_index(Some(2), "its own").await.unwrap();
    assert_eq!(log.bounds(), (None, Some(at(3))));
    assert_eq!(multi.node.context.metrics.snapshots_installed.get(), 0);
}

/// The disk holds a snapshot up to entry 6 of term 3, and still the four entries that it replaced. They may be from a
/// later term, whose leader committed nothing.
#[tokio::test]
async fn a_purge_interrupted_after_an_installation_is_redone() {
    let (installed, next) = (LogId { term: 3, index: 6 }, LogId { term: 5, index: 7 });
    for replaced_term in 2..=4 {
        let mut left = WriteBatch::new();
        for index in 0..4 {
            left.put(
                Cf::Raft,
                keys::entry(RANGE, index),
                encode_entry(replaced_term, &Payload::Blank),
            );
        }
        let applied = AppliedRecord { position: Some(installed), ..AppliedRecord::default() };
        left.put(Cf::State, keys::applied(RANGE), applied.encode());
        let multi = follower_with(true, left);
        let services = Services {
            applier: multi.node.applier.clone(),
            snapshots: multi.node.snapshots.clone(),
        };
        let replica = multi.replica(RANGE).unwrap();
        let log = replica.open_log().unwrap();
        let raft = open::<TokioRuntime>(&services, &replica, &log, false, None).await.unwrap();

        let append = AppendEntriesRequest {
            vote: types::vote(log.vote().unwrap()),
            prev_log_id: Some(types::log_id(installed)),
            entries: vec![types::entry(next, Payload::Blank)],
            leader_commit: None,
        };
        assert!(raft.append_entries(append).await.unwrap().is_success(), "term {replaced_term}");
        let on_disk = replica.open_log().unwrap().bounds();
        assert_eq!(on_disk, (Some(installed), Some(next)), "term {replaced_term}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_votes_only_after_its_vote_lease() {
    check_vote_lease(false).await;
}

#[tokio::test(start_paused = true)]
async fn a_vote_lease_outlasts_the_instance() {
    check_vote_lease(true).await;
}

/// A follower acknowledges a heartbeat, and gets a new instance if `is_replaced`. Then another member asks for its vote.
async fn check_vote_lease(is_replaced: bool) {
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    let (mut sent, lease) = (sent_by(&multi), replica.context().options.lease);
    let mut call = async |store: u64, kind, payload| {
        let (from, to) = (ReplicaId(70 + store), replica.replica_id());
        let request = Message { range: RANGE, from, to, kind, call: 1, payload };
        multi.handler().on_message(StoreId(store), request);
        wait_for("a response", async || sent.recv().await).await.payload
    };
    // No store votes during its first lease.
    tokio::time::advance(lease).await;
    let last = Some(LogId { term: 1, index: 0 });
    let heartbeat = codec::encode_append::<TokioRuntime>(&AppendEntriesRequest {
        vote: types::vote(HardState { term: 1, candidate: ReplicaId(72), committed: true }),
        prev_log_id: last.map(types::log_id),
        entries: vec![],
        leader_commit: None,
    });
    call(2, kind::HEARTBEAT, heartbeat).await;
    if is_replaced {
        replica.restart(&replica.active().unwrap()).await;
    }
    // openraft itself refuses at the very instant at which it has loaded or renewed a vote.
    tokio::time::advance(Duration::from_millis(1)).await;

    let vote = HardState { term: 2, candidate: ReplicaId(73), committed: false };
    let request = Candidacy { vote, last, transfer: false };
    let early = Ballot::decode(call(3, kind::VOTE, request.encode()).await).unwrap();
    assert!(!early.granted, "a follower voted during its vote lease");
    tokio::time::advance(lease).await;
    let late = Ballot::decode(call(3, kind::VOTE, request.encode()).await).unwrap();
    assert!(late.granted, "the vote lease for a dead leader did not end");
}

/// With a higher term, it would depose a healthy leader when it returns.
#[tokio::test(start_paused = true)]
async fn a_candidate_that_gets_no_response_keeps_its_term() {
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    let (mut sent, active) = (sent_by(&multi), replica.instance().await.unwrap());
    // openraft starts no pre-vote at the very instant at which it was built.
    tokio::time::advance(Duration::from_millis(1)).await;
    active.raft.campaign().await;
    let request = wait_for("a request", async || sent.recv().await).await;
    assert_eq!(active.raft.vote().term, 1, "a candidate raised its term without a pre-vote");
    assert_eq!(request.kind, kind::PRE_VOTE);
}

/// Each election makes the core send two notifications to itself, and it reads none while requests are queued.
#[tokio::test(start_paused = true)]
async fn a_burst_of_requests_does_not_block_the_core() {
    const ELECTIONS: u64 = 900;
    let (multi, replica, _) = store_with(range_on(3), 2).await;
    let services =
        Services { applier: multi.node.applier.clone(), snapshots: multi.node.snapshots.clone() };
    let log = replica.open_log().unwrap();
    let raft = open::<RaftRuntime>(&services, &replica, &log, false, None).await.unwrap();
    tokio::time::advance(Duration::from_millis(1)).await;
    vote_lease::release(&log, &raft).await;
    for _ in 0..ELECTIONS {
        raft.trigger().elect(false).await.unwrap();
    }
    let metrics = raft.wait(Some(Duration::from_secs(600)));
    let done = metrics.metrics(|it| it.current_term > ELECTIONS, "the last election").await;
    assert!(done.is_ok(), "the core waited for room in its own queue");
}
