//! What the persistent tables guarantee across restarts.

use std::time::{Duration, Instant};

use cribwork_placement::IdKind;
use cribwork_proto::cribwork::admin::RegisterRequest;
use cribwork_rpc::ServerError;
use cribwork_testkit::wait_until_blocking;
use cribwork_types::{FeatureLevel, StoreId, Timestamp};
use futures::FutureExt;
use tonic::Code;

use super::harness::TestNode;
use crate::leader::view::DOWN_AFTER;

fn register_request(address: &str, instance: u64) -> RegisterRequest {
    let (address, feature_level) = (address.to_owned(), FeatureLevel::OWN.0);
    RegisterRequest { address, instance, feature_level, ..RegisterRequest::default() }
}

#[test]
fn timestamps_rise_over_restarts() {
    let mut node = TestNode::first(2);
    let mut last = Timestamp::ZERO;
    for _ in 0..3 {
        for count in [1, 5, 64] {
            let next = node.wait(node.driver.tso(count)).unwrap();
            assert!(next.logical() + 1 >= u64::from(count), "all in one millisecond");
            assert!(next.get() - u64::from(count) >= last.get(), "{next} after {last}");
            last = next;
        }
        node = node.crash();
    }
    let limit = Timestamp::LOGICAL_LIMIT as u32;
    assert!(node.wait(node.driver.tso(limit)).unwrap() > last);
    for count in [0, limit + 1] {
        let error = node.wait(node.driver.tso(count)).unwrap_err();
        assert_eq!(error.grpc_code(), Code::InvalidArgument, "{error}");
    }
}

#[test]
fn timestamps_rise_over_a_restart_that_sets_the_clock_back() {
    let node = TestNode::paused(1, 1);
    // Several windows.
    node.run_for(Duration::from_secs(10));
    let before = node.wait(node.driver.tso(1)).unwrap();
    let node = node.crash();
    assert!(
        node.wait(node.driver.tso(1)).unwrap() > before,
        "timestamps went back after a restart"
    );
}

#[test]
fn a_deposed_leader_issues_no_timestamp() {
    let node = TestNode::paused(1, 3);
    node.wait(node.driver.tso(1)).unwrap();
    node.fail_over();
    let issued = node.wait(node.driver.serve_tso(1, true));
    assert!(issued.is_err(), "a deposed placement leader issued a timestamp");
}

/// A leader that did not know its stored safe point would accept a service safe point below it.
#[test]
fn a_change_whose_caller_is_cancelled_reaches_the_leaders_memory() {
    let node = TestNode::first(1);
    // The safe point stays below the newest timestamp.
    let now = node.wait(node.driver.tso(3)).unwrap().get() - 2;
    wait_until_blocking("the safe point to rise", || {
        // Polls the call once and drops it, as the server does when the client's deadline passes.
        node.wait(async { drop(node.driver.raise_safe_point(now).now_or_never()) });
        node.driver.gc_status().is_some_and(|status| status.target_ts == now)
    });
    let lowest = node.wait(node.driver.service_safe_point("backup".into(), 60, now - 1));
    assert_eq!(lowest.unwrap(), now, "the lower point is refused");
}

#[test]
fn timestamps_for_many_at_once_are_all_different() {
    let node = TestNode::first(1);
    let asked = (0..200).map(|_| node.driver.tso(3));
    let mut all: Vec<u64> = node
        .wait(futures::future::join_all(asked))
        .into_iter()
        .flat_map(|last| (0..3).map(move |back| last.as_ref().unwrap().get() - back))
        .collect();
    all.sort_unstable();
    all.dedup();
    assert_eq!(all.len(), 600);
}

#[test]
fn ids_are_never_handed_out_twice() {
    let mut node = TestNode::paused(2, 1);
    let mut next = 0;
    for round in 0..3 {
        for count in [1, 7] {
            let first = node.wait(node.driver.alloc_ids(IdKind::Range, count)).unwrap();
            // Three ranges are planned.
            assert!(first >= next.max(4), "an id was allocated twice: {first} in round {round}");
            next = first + u64::from(count);
        }
        node = node.crash();
    }
    assert!(node.wait(node.driver.alloc_ids(IdKind::Replica, 1)).unwrap() > 9);
}

#[test]
fn a_new_store_keeps_its_id() {
    let node = TestNode::first(1);
    let first = node.wait(node.driver.register(register_request("n:4", 9))).unwrap();
    assert_eq!((first.cluster_id, first.store_id), (77, 4));
    assert_eq!((first.stores.len(), first.placement_members), (4, vec![1]));
    let again = node.wait(node.driver.register(register_request("n:4", 9))).unwrap();
    assert_eq!(again.store_id, 4);
    let node = node.crash();
    assert_eq!(node.wait(node.driver.register(register_request("n:4", 9))).unwrap().store_id, 4);
    let wiped = node.wait(node.driver.register(register_request("n:4", 77))).unwrap_err();
    assert_eq!(wiped.grpc_code(), Code::InvalidArgument, "another process, without the data");
    for address in ["", "n", "n:", ":4", "n:0", "n:x", "n:70000"] {
        let refused = node.wait(node.driver.register(register_request(address, 1))).unwrap_err();
        assert_eq!(refused.grpc_code(), Code::InvalidArgument, "{address}: {refused}");
    }
    assert_eq!(node.wait(node.driver.register(register_request("n:5", 10))).unwrap().store_id, 5);
}

/// A store's persisted state, as a heartbeat response reports it.
fn state(node: &TestNode, store: u64) -> String {
    let stores = node.heartbeat_of(1, &node.plan.stores[0].address).stores;
    stores.into_iter().find(|it| it.id == store).expect("a store of the cluster").state
}

#[test]
fn a_wiped_node_becomes_a_new_store_once_the_old_one_is_down() {
    let node = TestNode::paused(1, 1);
    assert_eq!(node.wait(node.driver.register(register_request("n:4", 9))).unwrap().store_id, 4);
    node.heartbeat_of(4, "n:4");
    let ask = || node.wait(node.driver.register(register_request("n:4", 77)));
    let refused = ask().unwrap_err().to_string();
    assert!(refused.contains("store 4") && refused.contains("a moment ago"), "{refused}");
    assert_eq!(state(&node, 4), "up");
    node.run_for(DOWN_AFTER);
    assert_eq!(ask().unwrap().store_id, 5, "a node without its data got its old store id");
    assert_eq!(ask().unwrap().store_id, 5, "the same process is the same store");
    assert!(state(&node, 4).starts_with("decommission"));
    // All of this is persisted.
    let node = node.crash();
    let again = node.wait(node.driver.register(register_request("n:4", 77))).unwrap();
    assert_eq!(again.store_id, 5);
    assert!(state(&node, 4).starts_with("decommission"));
}

#[test]
fn a_store_of_the_plan_is_replaced_only_after_it_has_been_there() {
    let node = TestNode::first(1);
    let address = node.plan.stores[2].address.clone();
    let said_so = |node: &TestNode| {
        let refused = node.wait(node.driver.register(register_request(&address, 77))).unwrap_err();
        refused.to_string().contains("waits for its part of `init`")
    };
    assert!(said_so(&node));
    // However long it takes, as long as store 3 sends no heartbeat.
    let node = node.crash();
    assert!(said_so(&node));
    node.heartbeat(3, true, &[]);
    let node = node.crash();
    let ask = || node.wait(node.driver.register(register_request(&address, 77)));
    wait_until_blocking("store 3 is silent", || {
        node.heartbeat(1, true, &[]);
        node.heartbeat(2, true, &[]);
        ask().is_ok()
    });
    assert_eq!(ask().unwrap().store_id, 4);
    assert!(state(&node, 3).starts_with("decommission"));
}

#[test]
fn concurrent_registrations_of_one_node_create_one_store() {
    let node = TestNode::first(1);
    let ask = || node.driver.register(register_request("n:4", 9));
    let (one, other) = node.wait(async { tokio::join!(ask(), ask()) });
    assert_eq!(one.unwrap().store_id, other.unwrap().store_id);
}

/// A caller's connection may break at any moment. A new leader must still find each new store exactly once, with the id
/// that was returned to it.
#[test]
fn a_caller_that_goes_away_leaves_memory_and_tables_equal() {
    let node = TestNode::first(1);
    node.wait(node.driver.tso(1)).unwrap();
    let mut reported = Vec::new();
    for step in 1..80 {
        let request = register_request(&format!("n:{step}"), step);
        let until = Instant::now() + Duration::from_micros(40 * step);
        node.wait(async {
            let mut call = Box::pin(node.driver.register(request.clone()));
            while futures::poll!(&mut call).is_pending() && Instant::now() < until {
                tokio::task::yield_now().await;
            }
        });
        let response = node.wait(node.driver.register(request.clone())).unwrap();
        reported.push((request.address, response.store_id));
    }
    let node = node.crash();
    let stores = node.wait(node.driver.register(register_request("last:1", 1000))).unwrap().stores;
    for (address, id) in reported {
        let found: Vec<_> = stores.iter().filter(|store| store.address == address).collect();
        assert_eq!(found.iter().map(|store| store.id).collect::<Vec<_>>(), [id], "{address}");
    }
}

#[test]
fn a_non_leader_rejects_a_forwarded_request() {
    let node = TestNode::of(StoreId(2), 1);
    let refused = node.wait(node.driver.serve_tso(1, true)).unwrap_err();
    assert!(matches!(refused, ServerError::NotPlacementLeader { .. }), "{refused}");
    assert_eq!(refused.grpc_code(), Code::Unavailable);
}

#[test]
fn large_requests_for_timestamps_do_not_drive_time_ahead() {
    let node = TestNode::first(1);
    let ahead_ms =
        |ts: Timestamp| ts.physical_ms().saturating_sub(node.driver.parts().runtime.wall_ms());
    let before = ahead_ms(node.wait(node.driver.tso(1)).unwrap());
    let whole_millisecond = || node.driver.tso(Timestamp::LOGICAL_LIMIT as u32);
    let taken = node.wait(futures::future::try_join_all((0..300).map(|_| whole_millisecond())));
    let after = ahead_ms(taken.unwrap().into_iter().max().unwrap());
    assert!(after <= before + 10, "{before} ms ahead before, {after} ms after");
}
