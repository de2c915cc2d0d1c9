//! How an instance handles a snapshot.

use cribwork_types::{Cf, Timestamp, WriteBatch};
use openraft_rt_tokio::TokioRuntime;

use super::*;
use crate::format::keys;
use crate::format::log_id::LogId;
use crate::format::records::{AppliedRecord, Payload, encode_entry};
use crate::snapshot::{RangeSnapshot, SnapshotData};
use crate::store::tests::{RANGE, follower, follower_with};

/// The acknowledgements of these entries were lost, and the leader has compacted its log since.
#[tokio::test]
async fn a_snapshot_that_ends_within_the_log_only_tells_what_is_committed() {
    let multi = follower(true);
    let services =
        Services { applier: multi.node.applier.clone(), snapshots: multi.node.snapshots.clone() };
    let replica = multi.replica(RANGE).unwrap();
    let log = replica.open_log().unwrap();
    let raft = open::<TokioRuntime>(&services, &replica, &log, false).await.unwrap();
    let (vote, at) = (types::vote(log.vote().unwrap()), |index| LogId { term: 5, index });
    let entries = (0..=3).map(|index| types::entry(at(index), Payload::Blank)).collect();
    let append = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None };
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
        let raft = open::<TokioRuntime>(&services, &replica, &log, false).await.unwrap();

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
