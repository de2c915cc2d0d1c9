//! Admin operations and `explain`. The other stores never respond, so operators stay in progress.

use std::sync::Arc;
use std::time::Duration;

use cribwork_placement::{Decision, MERGE, Operator};
use cribwork_proto::cribwork::admin::admin_server::Admin;
use cribwork_proto::cribwork::admin::{
    DecisionInfo, InitResponse, MergeRequest, MoveReplicaRequest, RegisterRequest, ScatterRequest,
};
use cribwork_rpc::ServerError;
use cribwork_testkit::wait_until_blocking;
use cribwork_types::{FeatureLevel, RangeId, StoreId};
use tonic::{Code, Request};

use super::harness::TestNode;
use crate::{AdminService, InitHook};

/// A cluster of four stores. The fourth joined later and has no replicas.
fn four_stores(ranges: u32) -> TestNode {
    with_fourth_store(TestNode::first(ranges))
}

fn with_fourth_store(node: TestNode) -> TestNode {
    let request = RegisterRequest {
        address: "127.0.0.1:9".to_owned(),
        instance: 1,
        feature_level: FeatureLevel::OWN.0,
        ..Default::default()
    };
    assert_eq!(node.wait(node.driver.register(request)).unwrap().store_id, 4);
    node
}

/// Sends heartbeats from all stores. Store 1 leads all ranges but the top one. With one other range, the leader
/// balancer then has no work that could race with a request.
fn heartbeat_all(node: &TestNode) {
    let (_, ranges) = node.plan.ranges.split_last().unwrap();
    let led: Vec<_> = ranges.iter().map(|range| (range.clone(), 1)).collect();
    node.heartbeat(1, true, &led);
    for store in [2, 3] {
        node.heartbeat(store, true, &[]);
    }
    node.heartbeat_of(4, "127.0.0.1:9");
}

fn move_replica(range: u64, from_store: u64, to_store: u64, watch: bool) -> MoveReplicaRequest {
    MoveReplicaRequest { range, from_store, to_store, watch }
}

fn says(decisions: &[DecisionInfo], text: &str) -> bool {
    decisions.iter().any(|decision| decision.summary.contains(text))
}

#[test]
fn a_move_starts_once_and_each_invalid_request_has_its_own_error() {
    let node = four_stores(1);
    heartbeat_all(&node);
    let ask = |ask: MoveReplicaRequest| node.driver.move_replica(&ask);
    assert_eq!(ask(move_replica(99, 1, 4, false)).unwrap_err().grpc_code(), Code::NotFound);
    for (from, to, text) in [
        (4, 77, "store 4 holds no replica"),
        (1, 2, "already holds a replica of range 1"),
        (1, 77, "store 77 is down"),
    ] {
        let error = ask(move_replica(1, from, to, false)).unwrap_err();
        assert!(error.to_string().contains(text), "{from} to {to}: {error}");
    }
    let watched = ask(move_replica(1, 2, 4, true)).unwrap_err();
    assert!(watched.to_string().contains("did not move"), "{watched}");

    assert!(!ask(move_replica(1, 2, 4, false)).unwrap().done);
    let again = ask(move_replica(1, 2, 4, false)).unwrap();
    assert!(!again.done, "the same request again: {again:?}");
    let other = ask(move_replica(1, 3, 4, false)).unwrap_err();
    assert_eq!(other.grpc_code(), Code::ResourceExhausted, "{other}");
    let explained = node.driver.explain_range(RangeId(1)).unwrap();
    assert_eq!(explained.subject, "range 1");
    assert!(says(&explained.decisions, "on request"), "{explained:?}");
    assert!(says(&explained.decisions, "in progress"), "{explained:?}");
}

#[test]
fn a_requested_move_takes_its_first_step() {
    let node = four_stores(1);
    heartbeat_all(&node);
    node.driver.move_replica(&move_replica(1, 2, 4, false)).unwrap();
    wait_until_blocking("a step", || {
        heartbeat_all(&node);
        let explained = node.driver.explain_range(RangeId(1)).unwrap();
        says(&explained.decisions, "add a learner on store 4")
    });
}

struct Initialised;

#[tonic::async_trait]
impl InitHook for Initialised {
    async fn init(&self, _ranges: u32) -> Result<InitResponse, ServerError> {
        Err(ServerError::Shutdown)
    }
}

/// Otherwise it takes the stores that have not reported yet for dead, and refuses or cancels the order.
#[test]
fn a_new_leader_takes_orders_once_the_stores_have_reported() {
    let node = TestNode::paused(3, 1);
    node.run_until("the driver leads", || node.driver.leads());
    let node = with_fourth_store(node);
    let admin = AdminService::new(node.driver.clone(), Arc::new(Initialised));
    let mut orders = [
        admin.move_replica(Request::new(move_replica(1, 2, 4, false))),
        admin.merge(Request::new(MergeRequest { range: 2, watched: 0 })),
        admin.scatter(Request::new(ScatterRequest { ranges: vec![1], watch: false })),
    ];
    for order in &mut orders {
        let early =
            node.wait(async { tokio::time::timeout(Duration::from_millis(100), order).await });
        assert!(early.is_err(), "{early:?}");
    }
    heartbeat_all(&node);
    let [moving, ..] = orders;
    let progress = node.wait(moving).unwrap().into_inner();
    assert_eq!(progress.text, "range 1: started");
}

#[test]
fn ranges_are_scattered_on_request_and_balancing_waits() {
    let node = four_stores(4);
    node.wait(node.driver.tso(1)).unwrap();
    let ask = |ranges: Vec<u64>, watch| node.driver.scatter(&ScatterRequest { ranges, watch });
    let watched = ask(Vec::new(), true).unwrap_err();
    assert!(watched.to_string().contains("nothing is being scattered"), "{watched}");
    assert_eq!(ask(vec![1, 99], false).unwrap_err().grpc_code(), Code::NotFound);
    assert!(!ask(Vec::new(), false).unwrap().done);
    let explained = node.driver.explain_range(RangeId(1)).unwrap();
    assert!(says(&explained.decisions, "the balance schedulers skip it"), "{explained:?}");

    let led: Vec<_> = node.plan.ranges.iter().map(|range| (range.clone(), 1)).collect();
    wait_until_blocking("a leadership transfer", || {
        // Store 1 reports last, so that its leaders have live targets.
        node.heartbeat(2, true, &[]);
        node.heartbeat(3, true, &[]);
        node.heartbeat(1, true, &led);
        let explained = node.driver.explain_range(RangeId(1)).unwrap();
        let mut decisions = explained.decisions.iter();
        decisions.any(|it| it.scheduler == "scatter" && it.summary.contains("leader from store 1"))
    });
    assert!(!ask(Vec::new(), true).unwrap().done, "no store executes the transfer");
}

#[test]
fn explain_names_a_store_that_has_just_restarted() {
    let mentions = |node: &TestNode| {
        wait_until_blocking("leadership", || node.driver.explain_range(RangeId(1)).is_ok());
        let [first, second] = [1, 2].map(|store| node.driver.explain_store(StoreId(store)));
        [node.driver.explain_range(RangeId(1)), first, second]
            .map(|it| says(&it.unwrap().decisions, "store 1 has just stopped or restarted"))
    };
    let node = TestNode::first(1);
    assert_eq!(mentions(&node), [false; 3]);
    assert_eq!(mentions(&node.crash()), [true, true, false]);
}

#[test]
fn explain_shows_a_result_for_all_ranges_and_stores_involved() {
    let node = four_stores(2);
    node.wait(node.driver.tso(1)).unwrap();
    let (range, into) = (RangeId(2), RangeId(1));
    let merge = Decision {
        subject: range,
        scheduler: MERGE,
        operator: Some(Operator::Merge { range, into }),
        chosen: None,
        candidates: Vec::new(),
        summary: "range 2: merge into range 1".to_owned(),
    };
    let begun_and_ended = node.driver.with_state(|state| {
        state.begin(merge, Duration::ZERO, 1);
        let running = state.operators.pop().expect("it has begun");
        state.record_result(&running, "cancelled: no response", 2);
    });
    begun_and_ended.unwrap();
    let reported = |decisions: &[DecisionInfo]| {
        ["range 2: merge into range 1", "range 2: cancelled: no response"]
            .map(|text| says(decisions, text))
    };
    for id in [range, into] {
        let explained = node.driver.explain_range(id).unwrap();
        assert_eq!(reported(&explained.decisions), [true; 2], "{explained:?}");
    }
    for (store, took_part) in [(1, true), (3, true), (4, false)] {
        let explained = node.driver.explain_store(StoreId(store)).unwrap();
        assert_eq!(reported(&explained.decisions), [took_part; 2], "{explained:?}");
    }
    wait_until_blocking("a note about the placement group", || {
        let explained = node.driver.explain_store(StoreId(1)).unwrap();
        says(&explained.decisions, "leads the placement group")
    });
}

/// Otherwise an empty history would suggest that nothing was ever decided.
#[test]
fn a_new_leader_says_when_its_history_begins() {
    let node = four_stores(1);
    heartbeat_all(&node);
    node.driver.move_replica(&move_replica(1, 2, 4, false)).unwrap();
    let crashed_ms = node.driver.parts().runtime.wall_ms();
    let node = node.crash();
    node.wait(node.driver.tso(1)).unwrap();
    heartbeat_all(&node);
    let of_range = node.driver.explain_range(RangeId(1)).unwrap().decisions;
    let of_store = node.driver.explain_store(StoreId(2)).unwrap().decisions;
    let now_ms = node.driver.parts().runtime.wall_ms();
    for decisions in [of_range, of_store] {
        assert!(!says(&decisions, "on request"), "{decisions:?}");
        let first = &decisions[0];
        assert!(first.summary.contains("store 1 became the placement leader"), "{first:?}");
        assert!((crashed_ms..=now_ms).contains(&first.time_ms), "{crashed_ms}: {first:?}");
    }
}

#[test]
fn the_administrative_state_of_a_store_persists() {
    let node = four_stores(4);
    heartbeat_all(&node);
    let drained = node.wait(node.driver.drain(StoreId(1), false)).unwrap();
    assert!(!drained.done && drained.text.contains("leads 4 ranges"), "{drained:?}");
    let mute = node.wait(node.driver.drain(StoreId(2), false)).unwrap();
    assert!(mute.done, "it leads no ranges: {mute:?}");
    heartbeat_all(&node);
    let state =
        |node: &TestNode, store: usize| node.driver.stores().unwrap()[store - 1].info.state.name();
    assert_eq!((state(&node, 1), state(&node, 3)), ("draining", "up"), "heartbeats change nothing");

    let node = node.crash();
    node.wait(node.driver.tso(1)).unwrap();
    heartbeat_all(&node);
    assert_eq!(state(&node, 1), "draining");
    let explained = node.driver.explain_store(StoreId(1)).unwrap();
    assert!(says(&explained.decisions, "is draining"), "{explained:?}");
    assert!(node.wait(node.driver.drain(StoreId(1), true)).unwrap().done);
    assert_eq!(state(&node, 1), "up");
    let unknown = node.wait(node.driver.drain(StoreId(9), false)).unwrap_err();
    assert_eq!(unknown.grpc_code(), Code::NotFound);
}

#[test]
fn a_store_that_holds_nothing_is_gone_at_once_and_one_that_is_needed_stays() {
    let node = four_stores(1);
    heartbeat_all(&node);
    assert!(!node.wait(node.driver.decommission(StoreId(4))).unwrap().done);
    wait_until_blocking("store 4 is decommissioned", || {
        heartbeat_all(&node);
        node.wait(node.driver.decommission(StoreId(4))).unwrap().done
    });
    let refused = node.wait(node.driver.decommission(StoreId(3))).unwrap_err();
    assert!(refused.to_string().contains("add a node first"), "{refused}");
    let back = node.wait(node.driver.drain(StoreId(4), true)).unwrap_err();
    assert!(back.to_string().contains("decommissioned"), "{back}");
}

#[test]
fn settings_hold_over_restarts() {
    let node = TestNode::first(1);
    node.wait(node.driver.tso(1)).unwrap();
    let set = node.wait(node.driver.config("repair_after", Some("10s"))).unwrap();
    assert_eq!((set.len(), set[0].value.as_str()), (1, "10s"));
    let wrong = node.wait(node.driver.config("replication_factor", Some("4"))).unwrap_err();
    assert_eq!(wrong.grpc_code(), Code::InvalidArgument);
    let node = node.crash();
    node.wait(node.driver.tso(1)).unwrap();
    let all = node.wait(node.driver.config("", None)).unwrap();
    let values: Vec<_> = all.iter().map(|it| (it.key.as_str(), it.value.as_str())).collect();
    let kept = [
        ("replication_factor", "3"),
        ("repair_after", "10s"),
        ("moves_per_store", "8"),
        ("sends_per_store", "4"),
        ("shared_ranges", "256"),
        ("split_size", "256MiB"),
        ("split_rows", "2500000"),
        ("split_load", "20000"),
        ("merge", "on"),
        ("merge_below", "20MiB"),
        ("merge_after", "60m"),
        ("cold_after", "5m"),
        ("gc_life_time", "10m"),
        ("disk_reserve", "auto"),
        ("replace_differing", "off"),
        ("slow_sync", "100ms"),
        ("hold_features", "off"),
        ("etcd_history", "24h"),
        ("etcd_index_max", "4GiB"),
        ("slow_request", "500ms"),
    ];
    assert_eq!(values, kept);
}

#[test]
fn a_new_leader_counts_silence_from_its_takeover() {
    let node = four_stores(1);
    node.wait(node.driver.config("repair_after", Some("1m"))).unwrap();
    let node = node.crash();
    node.wait(node.driver.tso(1)).unwrap();
    let led: Vec<_> = node.plan.ranges.iter().map(|range| (range.clone(), 1)).collect();
    node.heartbeat(1, true, &led);
    node.heartbeat(2, true, &[]);
    node.heartbeat_of(4, "127.0.0.1:9");
    let explained = node.driver.explain_range(RangeId(1)).unwrap();
    assert!(says(&explained.decisions, "its replica is replaced after"), "{explained:?}");
    assert!(!says(&explained.decisions, "replaced by"), "{explained:?}");
}
