//! Feed positions and cursors after a restore from another cluster.

use cribwork_proto::cribwork::feed::{CheckRequest, OpenRequest, Span};
use cribwork_rpc::ServerError;
use cribwork_types::feed::{DESTROYED_CODE, Position, UNSUPPORTED_CODE};
use cribwork_types::{FeatureLevel, KeyRange, Timestamp};

use super::cursors::{code, commit, named, now, open, upgraded};
use super::harness::TestNode;

fn keys(start: &'static str, end: &'static str) -> Vec<Span> {
    vec![KeyRange::new(start, end).into()]
}

/// Records a restore of the keys from `a` to `b`.
fn restore(node: &TestNode) -> Result<(), ServerError> {
    node.wait(node.driver.record_restore(&keys("a", "b")))
}

fn from(after: Timestamp, spans: Vec<Span>) -> CheckRequest {
    CheckRequest { after: Some(Position::at(after).into()), spans, ..Default::default() }
}

fn check(node: &TestNode, request: CheckRequest) -> Result<Timestamp, ServerError> {
    node.wait(node.driver.check_feed(request)).map(|it| Timestamp(it.now))
}

#[test]
fn a_restore_refuses_the_earlier_positions_of_its_keys() {
    let node = upgraded();
    let before = now(&node);
    check(&node, from(before, Vec::new())).unwrap();
    restore(&node).unwrap();
    let (after, node) = (now(&node), node.crash());
    now(&node);
    for spans in [Vec::new(), keys("a1", "a2")] {
        let resumed = check(&node, from(before, spans.clone()));
        assert!(resumed.is_err(), "a feed resumed at a position of another history");
        assert_eq!(code(resumed), DESTROYED_CODE);
        check(&node, CheckRequest { identified: true, ..from(before, spans.clone()) }).unwrap();
        check(&node, from(Timestamp::ZERO, spans.clone())).unwrap();
        check(&node, from(after, spans)).unwrap();
    }
    check(&node, from(before, keys("b", ""))).unwrap();
}

#[test]
fn a_position_from_before_the_cluster_is_refused_without_any_restore() {
    let node = upgraded();
    let first = now(&node);
    let node = node.crash();
    now(&node);
    let older = Timestamp::new(first.physical_ms() - 60_000, 0);
    assert_eq!(code(check(&node, from(older, Vec::new()))), DESTROYED_CODE);
    let cursor = OpenRequest { after: Some(Position::at(older).into()), ..named("a") };
    assert_eq!(code(open(&node, cursor)), DESTROYED_CODE);
    check(&node, from(first, Vec::new())).unwrap();
    check(&node, from(Timestamp::ZERO, Vec::new())).unwrap();
}

#[test]
fn a_restore_expires_the_cursors_of_its_keys() {
    let node = upgraded();
    let early = open(&node, named("early")).unwrap();
    open(&node, named("backup/1-00000001")).unwrap();
    open(&node, OpenRequest { spans: keys("b", ""), ..named("other") }).unwrap();
    restore(&node).unwrap();
    let moved = commit(&node, &early, Position::at(now(&node)));
    assert!(moved.is_err(), "a cursor moved past a restore");
    assert_eq!([code(moved), code(open(&node, named("early")))], [DESTROYED_CODE; 2]);
    let cursors = node.wait(node.driver.list_cursors()).unwrap();
    let expired: Vec<_> = cursors.iter().filter(|it| it.expired).map(|it| &it.name).collect();
    assert_eq!(expired, ["early"]);
    open(&node, named("backup/1-00000001")).unwrap();
    open(&node, named("other")).unwrap();
    open(&node, OpenRequest { reset: true, ..named("early") }).unwrap();
    open(&node, named("early")).unwrap();
}

#[test]
fn after_a_restore_a_new_cursor_needs_a_deliberate_start() {
    let node = upgraded();
    let before = now(&node);
    restore(&node).unwrap();
    let at = |ts, name| OpenRequest { after: Some(Position::at(ts).into()), ..named(name) };
    for request in [named("a"), at(Timestamp::ZERO, "a"), at(before, "a")] {
        let opened = open(&node, request);
        assert!(opened.is_err(), "a lost cursor was created again");
        assert_eq!(code(opened), DESTROYED_CODE);
    }
    assert_eq!(code(open(&node, OpenRequest { reset: true, ..at(before, "a") })), DESTROYED_CODE);
    assert_eq!(node.wait(node.driver.list_cursors()).unwrap(), []);
    for request in [
        at(now(&node), "later"),
        at(before, "backup/1-00000001"),
        OpenRequest { reset: true, ..named("now") },
        OpenRequest { spans: keys("b", ""), ..named("other") },
    ] {
        assert!(!open(&node, request).unwrap().expired);
    }
}

#[test]
fn after_a_recovery_a_missing_cursor_is_not_created_silently() {
    let node = upgraded();
    let recovered_at = now(&node).get();
    node.driver.with_state(|state| state.recovered_at = recovered_at).unwrap();
    assert_eq!(code(open(&node, named("a"))), DESTROYED_CODE);
    open(&node, OpenRequest { reset: true, ..named("a") }).unwrap();
}

#[test]
fn no_restore_is_recorded_while_a_store_runs_an_older_build() {
    let node = TestNode::paused(1, 1);
    for store in 1..=3 {
        node.heartbeat_of_build(store, FeatureLevel::ETCD).unwrap();
    }
    assert_eq!(code(restore(&node)), UNSUPPORTED_CODE);
    open(&node, named("a")).unwrap();
}
