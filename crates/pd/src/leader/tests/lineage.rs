//! The eras of placement leaders. The simulator's `cluster::tests::rollback` forks whole clusters.

use cribwork_proto::cribwork::feed::{CheckRequest, CheckResponse};
use cribwork_rpc::ServerError;
use cribwork_types::feed::{DESTROYED_CODE, Position};
use cribwork_types::{FeatureLevel, Timestamp};

use super::cursors::{code, commit, named, now, open, upgraded};
use super::harness::TestNode;
use crate::leader::lineage::Lineage;
use crate::leader::meta_storage::{Era, Stored};

/// Checks the position that `earlier` has returned.
fn check(node: &TestNode, earlier: CheckResponse) -> Result<CheckResponse, ServerError> {
    let after = Some(Position::at(Timestamp(earlier.now)).into());
    let history_id = earlier.history_id;
    let request = CheckRequest { after, history_id, identified: true, ..Default::default() };
    node.wait(node.driver.check_feed(request))
}

#[test]
fn a_position_outlives_restarts() {
    let node = upgraded();
    let first = check(&node, CheckResponse::default()).unwrap();
    assert!(first.history_id != 0 && first.now < first.history_until);
    let node = node.crash();
    assert!(now(&node).get() >= first.history_until);
    let node = node.crash();
    now(&node);
    check(&node, first).unwrap();
    check(&node, CheckResponse { history_id: 0, ..first }).unwrap();
    let foreign = CheckResponse { history_id: first.history_id ^ 1, ..first };
    assert_eq!(code(check(&node, foreign)), DESTROYED_CODE);
}

#[test]
fn no_era_is_stored_or_named_while_a_store_runs_an_older_build() {
    let node = TestNode::paused(1, 1);
    for store in 1..=3 {
        node.heartbeat_of_build(store, FeatureLevel::SAFEGUARDS).unwrap();
    }
    let node = node.crash();
    now(&node);
    let held = check(&node, CheckResponse::default()).unwrap();
    let stored = Stored::load(&*node.engine().snapshot()).unwrap();
    let new_formats = (stored.eras.len(), stored.window_written_ms, held.history_id);
    assert_eq!(new_formats, (0, None, 0), "an older build could not read the tables");

    for store in 1..=3 {
        node.heartbeat_of_build(store, FeatureLevel::OWN).unwrap();
    }
    let node = node.crash();
    now(&node);
    assert_ne!(check(&node, held).unwrap().history_id, 0);
}

#[test]
fn a_consumer_whose_cursor_was_rolled_back_is_not_told_of_another_consumer() {
    let node = upgraded();
    let mut cursor = open(&node, named("a")).unwrap();
    // The lost history has opened the cursor again, and has issued a position.
    cursor.generation += 1;
    let began = now(&node);
    let lost = Position::at(Timestamp::new(began.physical_ms() - 1, 513));
    let era = Era { id: 1, previous_end: Timestamp::ZERO, began };
    let (lineage, _) = Lineage::begin(Vec::new(), era, Timestamp::ZERO);
    node.driver.with_state(|state| state.lineage = lineage).unwrap();
    assert_eq!(code(commit(&node, &cursor, lost)), DESTROYED_CODE);
}
