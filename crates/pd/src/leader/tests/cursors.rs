//! Named cursors.

use std::time::Duration;

use cribwork_proto::cribwork::admin::HeartbeatRequest;
use cribwork_proto::cribwork::feed::{CommitRequest, Cursor, OpenRequest};
use cribwork_rpc::ServerError;
use cribwork_types::feed::{
    DESTROYED_CODE, FENCED_CODE, NO_CURSOR_CODE, Position, TOO_OLD_CODE, UNSUPPORTED_CODE,
};
use cribwork_types::{FeatureLevel, KeyRange, Timestamp};
use tonic::Code;

use super::harness::TestNode;
use crate::leader::cursor_room::{BACKUP_CURSORS_EXTRA, CURSORS_MAX};
use crate::leader::state::LeaderState;

pub(super) fn upgraded() -> TestNode {
    let node = TestNode::paused(1, 1);
    for store in 1..=3 {
        node.heartbeat_of_build(store, FeatureLevel::OWN).unwrap();
    }
    node
}

pub(super) fn named(name: &str) -> OpenRequest {
    OpenRequest { name: name.to_owned(), ..OpenRequest::default() }
}

pub(super) fn open(node: &TestNode, request: OpenRequest) -> Result<Cursor, ServerError> {
    node.wait(node.driver.open_cursor(request, None))
}

pub(super) fn commit(
    node: &TestNode,
    cursor: &Cursor,
    position: Position,
) -> Result<Position, ServerError> {
    let (name, generation) = (cursor.name.clone(), cursor.generation);
    let request = CommitRequest { name, generation, position: Some(position.into()) };
    node.wait(node.driver.commit_cursor(request, None))
        .map(|cursor| cursor.position.unwrap().into())
}

pub(super) fn now(node: &TestNode) -> Timestamp {
    node.wait(node.driver.tso(1)).unwrap()
}

pub(super) fn code<T: std::fmt::Debug>(result: Result<T, ServerError>) -> String {
    let status = result.unwrap_err().status();
    status.metadata().get("cribwork-code").unwrap().to_str().unwrap().to_owned()
}

#[test]
fn no_cursor_is_written_while_a_store_runs_an_older_build() {
    let node = TestNode::first(1);
    node.heartbeat_of_build(2, FeatureLevel(FeatureLevel::FEED.0 - 1)).unwrap();
    assert_eq!(code(open(&node, named("a"))), UNSUPPORTED_CODE);
}

#[test]
fn a_cursor_is_durable_moves_only_forward_and_fences_earlier_consumers() {
    let node = upgraded();
    let spans = vec![KeyRange::new("a", "b").into(), KeyRange::new("x", "").into()];
    let first = open(&node, OpenRequest { spans: spans.clone(), ..named("a") }).unwrap();
    let (earlier, later) = (now(&node), now(&node));
    let position = Position::after(later, earlier, "key".into());
    assert_eq!(commit(&node, &first, position.clone()).unwrap(), position);
    assert_eq!(commit(&node, &first, Position::at(earlier)).unwrap(), position);
    assert_eq!(code(commit(&node, &first, Position::at(Timestamp::MAX))), "CW-SERVER-INVALID");

    let node = node.crash();
    assert!(now(&node) > later, "the node leads again");
    let other_keys = OpenRequest { spans: spans[..1].to_vec(), ..named("a") };
    assert_eq!(code(open(&node, other_keys)), "CW-SERVER-INVALID");
    let second = open(&node, named("a")).unwrap();
    assert_eq!((&second.spans, &second.position), (&spans, &Some(position.clone().into())));
    let late = commit(&node, &first, position.clone());
    assert!(late.is_err(), "a replaced consumer committed to the cursor");
    assert_eq!(code(late), FENCED_CODE);

    assert!(node.wait(node.driver.delete_cursor("a", None)).unwrap());
    assert_eq!(code(commit(&node, &second, position.clone())), NO_CURSOR_CODE);
    open(&node, named("a")).unwrap();
    assert_eq!(code(commit(&node, &first, position)), FENCED_CODE, "a generation never repeats");
}

#[test]
fn a_change_applies_only_to_the_cursor_that_was_checked() {
    let node = upgraded();
    let reset = || OpenRequest { reset: true, ..named("a") };
    let first = node.wait(node.driver.open_cursor(named("a"), Some(0))).unwrap();
    let Cursor { name, generation, position, .. } = open(&node, reset()).unwrap();
    let moved = CommitRequest { name, generation, position };
    for stale in [Some(0), Some(first.generation)] {
        let errors = [
            node.wait(node.driver.open_cursor(reset(), stale)).unwrap_err(),
            node.wait(node.driver.commit_cursor(moved.clone(), stale)).unwrap_err(),
            node.wait(node.driver.delete_cursor("a", stale)).unwrap_err(),
        ];
        assert_eq!(errors.map(|error| error.grpc_code()), [Code::Aborted; 3]);
    }
    assert!(node.wait(node.driver.delete_cursor("a", Some(generation))).unwrap());
    // Without spans, this would create a cursor over all keys.
    let reopened = node.wait(node.driver.open_cursor(named("a"), Some(generation)));
    assert_eq!(reopened.unwrap_err().grpc_code(), Code::Aborted);
}

#[test]
fn a_cursor_holds_the_safe_point_only_within_its_lag_limit() {
    let node = upgraded();
    let at = now(&node);
    node.run_for(Duration::from_secs(5));
    let raise = || node.wait(node.driver.raise_safe_point(now(&node).get())).unwrap();
    open(&node, OpenRequest { after: Some(Position::at(at).into()), ..named("a") }).unwrap();
    assert_eq!(raise(), at.get(), "the GC safe point passed a cursor");

    open(&node, OpenRequest { max_lag_ms: 1000, ..named("a") }).unwrap();
    assert!(raise() > at.get());
    assert!(node.wait(node.driver.list_cursors()).unwrap()[0].expired);
    assert_eq!(code(open(&node, named("a"))), TOO_OLD_CODE);
    assert!(!open(&node, OpenRequest { reset: true, ..named("a") }).unwrap().expired);
}

/// A cluster with a GC life time of 10 s, and the cursors `a` and, a second later, `b`.
fn with_two_cursors() -> TestNode {
    let node = upgraded();
    let set = |state: &mut LeaderState| {
        state.settings = state.settings.with("gc_life_time", "10s").unwrap();
    };
    node.driver.with_state(set).unwrap();
    for name in ["a", "b"] {
        open(&node, named(name)).unwrap();
        node.run_with_heartbeats(1);
    }
    node
}

/// Runs for `seconds`, in which store 2 is short of disk space. Returns whether each cursor has expired.
fn expired_after_low_disk(node: &TestNode, seconds: u64) -> Vec<bool> {
    let ranges: Vec<_> = node.plan.ranges.iter().map(|range| (range.clone(), 1)).collect();
    for _ in 0..seconds {
        for store in 1..=3 {
            let mut usual = node.heartbeat_request(store, if store == 1 { &ranges } else { &[] });
            let unlocked_ts = node.driver.with_state(|state| state.safe_point).unwrap();
            usual.ranges.iter_mut().for_each(|report| report.unlocked_ts = unlocked_ts);
            let request = HeartbeatRequest { full: true, disk_low: store == 2, ..usual };
            node.wait(node.driver.heartbeat(request)).unwrap();
        }
        node.run_for(Duration::from_secs(1));
    }
    node.wait(node.driver.list_cursors()).unwrap().iter().map(|cursor| cursor.expired).collect()
}

#[test]
fn a_lasting_lack_of_disk_space_evicts_the_oldest_cursor_first() {
    let node = with_two_cursors();
    for _ in 0..2 {
        node.run_with_heartbeats(15);
        assert_eq!(expired_after_low_disk(&node, 8), [false, false], "it was brief");
    }
    assert_eq!(expired_after_low_disk(&node, 30), [true, false]);
    assert_eq!(code(open(&node, named("a"))), TOO_OLD_CODE);
    assert_eq!(expired_after_low_disk(&node, 40), [true, true]);
    assert_eq!(node.driver.parts().metrics.cursors.evictions.get(), 2);
}

#[test]
fn no_cursor_is_evicted_while_a_service_needs_its_history_too() {
    let node = with_two_cursors();
    let safe_point = node.driver.gc_status().unwrap().holds[0].ts;
    node.wait(node.driver.service_safe_point("scan".into(), 3600, safe_point)).unwrap();
    let expired = expired_after_low_disk(&node, 30);
    assert_eq!(expired, [false, false], "the GC safe point passed a service safe point");
}

#[test]
fn expired_cursors_make_room_and_a_dropped_consumer_gets_no_gap() {
    let node = upgraded();
    let brief = |name: &str| OpenRequest { max_lag_ms: 1000, ..named(name) };
    let chain = "backup/1-00000001";
    for name in ["oldest", "older", chain] {
        open(&node, brief(name)).unwrap();
    }
    node.run_for(Duration::from_secs(5));
    for number in 3..CURSORS_MAX {
        open(&node, named(&format!("live-{number}"))).unwrap();
    }
    assert_eq!(code(open(&node, named("a"))), "CW-SERVER-INVALID", "none has expired yet");
    node.wait(node.driver.raise_safe_point(now(&node).get())).unwrap();
    let expired = |node: &TestNode| {
        let all = node.wait(node.driver.list_cursors()).unwrap();
        assert_eq!(all.len(), CURSORS_MAX);
        all.into_iter().filter(|it| it.expired).map(|it| it.name).collect::<Vec<_>>()
    };
    open(&node, named("a")).unwrap();
    assert_eq!(expired(&node), ["older", "oldest"]);
    open(&node, named("b")).unwrap();

    let node = node.crash();
    now(&node);
    assert_eq!(expired(&node), ["older"]);
    let returned = open(&node, named("oldest"));
    assert!(returned.is_err(), "a consumer whose cursor was dropped missed changes");
    assert_eq!(code(returned), DESTROYED_CODE);
    open(&node, OpenRequest { reset: true, ..named("oldest") }).unwrap();
}

#[test]
fn the_cursors_of_applications_leave_room_for_those_of_backups() {
    let node = upgraded();
    for number in 0..CURSORS_MAX {
        open(&node, named(&format!("live-{number}"))).unwrap();
    }
    let chain = |number: usize| named(&format!("backup/{number}-00000001"));
    open(&node, OpenRequest { max_lag_ms: 1000, ..chain(1) }).unwrap();
    node.run_for(Duration::from_secs(5));
    for number in 2..=BACKUP_CURSORS_EXTRA {
        open(&node, chain(number)).unwrap();
    }
    assert_eq!(code(open(&node, chain(100))), "CW-SERVER-INVALID");
    for number in 0..CURSORS_MAX {
        open(&node, OpenRequest { reset: true, ..named(&format!("live-{number}")) }).unwrap();
    }
    node.wait(node.driver.raise_safe_point(now(&node).get())).unwrap();
    assert!(open(&node, named("a")).is_err(), "an application took the place of a backup");
    open(&node, chain(100)).unwrap();
}
