//! What an instance makes of a snapshot.

use cribwork_types::{Timestamp, WriteBatch};
use openraft_rt_tokio::TokioRuntime;

use super::*;
use crate::node::tests::{RANGE, follower};
use crate::position::Position;
use crate::records::{AppliedRecord, Payload};
use crate::snapshot::{RangeSnapshot, SnapshotData};

/// The acknowledgements of these entries were lost, and the leader has cut its log since.
#[tokio::test]
async fn a_snapshot_that_ends_within_the_log_only_tells_what_is_committed() {
    let multi = follower(true);
    let replica = multi.replica(RANGE).unwrap();
    let log = replica.open_log().unwrap();
    let raft = open::<TokioRuntime>(&replica, &log, false).await.unwrap();
    let (vote, at) = (types::vote(log.vote().unwrap()), |index| Position { term: 5, index });
    let entries = (0..=3).map(|index| types::entry(at(index), Payload::Blank)).collect();
    let append = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None };
    assert!(raft.append_entries(append).await.unwrap().is_success());

    let data = RangeSnapshot {
        descriptor: (*replica.descriptor()).clone(),
        merging: None,
        safe_point: Timestamp::ZERO,
        data: SnapshotData::Received(WriteBatch::new()),
    };
    let applied = AppliedRecord { position: Some(at(2)), ..AppliedRecord::default() };
    let header = codec::encode_vote(&vote);
    let complete = Complete { header: header.clone(), applied, data };
    assert_eq!(install(&log, raft.clone(), complete).await, Some(header));
    raft.wait(Some(Duration::from_secs(10))).applied_index(Some(2), "its own").await.unwrap();
    assert_eq!(log.bounds(), (None, Some(at(3))));
    assert_eq!(multi.shared.metrics.snapshots_installed.get(), 0);
}
