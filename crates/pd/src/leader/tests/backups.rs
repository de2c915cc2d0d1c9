//! The records of backups.

use cribwork_proto::cribwork::backups::record_request::Report;
use cribwork_proto::cribwork::backups::{Backup, RecordRequest};
use cribwork_rpc::ServerError;
use cribwork_types::FeatureLevel;
use cribwork_types::feed::UNSUPPORTED_CODE;

use super::cursors::{code, now, upgraded};
use super::harness::TestNode;

fn record(node: &TestNode, location: &str, report: Report) -> Result<(), ServerError> {
    let (location, report) = (location.to_owned(), Some(report));
    node.wait(node.driver.record_backup(RecordRequest { location, report, ..Default::default() }))
}

#[test]
fn records_and_their_deletion_outlast_a_crash() {
    let node = upgraded();
    for location in ["/a", "/b"] {
        record(&node, location, Report::Succeeded(Backup::default())).unwrap();
    }
    record(&node, "/a", Report::Forget(true)).unwrap();
    let node = node.crash();
    now(&node);
    let chains = node.wait(node.driver.list_backups()).unwrap();
    assert_eq!(chains.into_iter().map(|it| it.location).collect::<Vec<_>>(), ["/b"]);
}

#[test]
fn nothing_is_recorded_while_a_store_could_not_read_it() {
    let node = TestNode::paused(1, 1);
    for store in 1..=3 {
        node.heartbeat_of_build(store, FeatureLevel::DISTANCE).unwrap();
    }
    assert_eq!(code(record(&node, "/a", Report::Succeeded(Backup::default()))), UNSUPPORTED_CODE);
}
