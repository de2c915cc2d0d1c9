//! Drains, restart loops and full disks.

use std::time::Duration;

use cribwork_placement::{IndexedView, Operator};
use cribwork_proto::cribwork::admin::{HeartbeatRequest, RegisterRequest};
use cribwork_proto::cribwork::monitor::NodeReport;
use cribwork_types::{FeatureLevel, StoreId};

use super::cursors::{now, upgraded};
use super::harness::TestNode;

fn risks(node: &TestNode) -> NodeReport {
    let mut report = NodeReport::default();
    // The paused clock applies only within the runtime.
    node.wait(async { node.driver.report_risks(&mut report) });
    report
}

#[test]
fn a_store_that_keeps_restarting_is_replaced_and_gets_no_leaders() {
    let node = TestNode::paused(6, 1);
    let address = node.plan.stores[0].address.replace("127.0.0.1", "localhost");
    let feature_level = FeatureLevel::OWN.0;
    let joining = RegisterRequest { address: address.clone(), feature_level, ..Default::default() };
    node.wait(node.driver.register(joining)).unwrap();
    node.wait(node.driver.config("repair_after", Some("20s"))).unwrap();
    let led: Vec<_> = node.plan.ranges.iter().map(|range| (range.clone(), 1)).collect();
    let looping = StoreId(3);
    // Store 3 restarts every two seconds, so it never misses enough heartbeats to be down.
    let run = |seconds: std::ops::Range<u64>, ranges: &[_]| {
        for second in seconds {
            node.heartbeat(1, true, ranges);
            node.heartbeat(2, true, &[]);
            let usual = || node.heartbeat_request(3, &[]);
            let restarted = HeartbeatRequest { incarnation: second / 2, ..usual() };
            let spare = HeartbeatRequest { store: 4, address: address.clone(), ..usual() };
            for request in [restarted, spare] {
                node.wait(node.driver.heartbeat(request)).unwrap();
            }
            node.run_for(Duration::from_secs(1));
        }
    };
    let has_started = |is_wanted: &dyn Fn(Operator) -> bool| {
        let found = node.driver.with_state(|state| {
            state.history.iter().filter_map(|record| record.operator).any(is_wanted)
        });
        found.unwrap()
    };
    let gives_leader = |it| matches!(it, Operator::TransferLeader { to, .. } if to == looping);
    let replaces =
        |it| matches!(it, Operator::ChangeReplicas { remove, .. } if remove == Some(looping));
    run(0..8, &[]);
    run(8..18, &led);
    assert!(!has_started(&gives_leader), "a store in a restart loop counted as up");
    assert!(!has_started(&replaces), "it was replaced before repair_after");
    run(18..35, &led);
    assert!(has_started(&replaces));
    assert_eq!(risks(&node).restart_loops[0].store, 3);
}

#[test]
fn a_store_without_space_for_entries_is_replaced_after_repair_after() {
    let node = TestNode::paused(6, 1);
    let address = node.plan.stores[0].address.replace("127.0.0.1", "localhost");
    let feature_level = FeatureLevel::OWN.0;
    let joining = RegisterRequest { address: address.clone(), feature_level, ..Default::default() };
    node.wait(node.driver.register(joining)).unwrap();
    node.wait(node.driver.config("repair_after", Some("20s"))).unwrap();
    let led: Vec<_> = node.plan.ranges.iter().map(|range| (range.clone(), 1)).collect();
    let run = |seconds: u64, disk_spent: bool| {
        for _ in 0..seconds {
            node.heartbeat(1, true, &led);
            node.heartbeat(2, true, &[]);
            let usual = || node.heartbeat_request(3, &[]);
            let full = HeartbeatRequest { disk_full: true, disk_spent, ..usual() };
            let spare = HeartbeatRequest { store: 4, address: address.clone(), ..usual() };
            for request in [full, spare] {
                node.wait(node.driver.heartbeat(request)).unwrap();
            }
            node.run_for(Duration::from_secs(1));
        }
    };
    let counts_as_down = || {
        let now = node.wait(async { node.driver.parts().runtime.now() });
        let found = node.driver.with_state(|state| {
            let mut view = IndexedView::default();
            state.update_view(&mut view, now);
            view.stores.iter().any(|it| it.id == StoreId(3) && it.heartbeat_age_ms > 20_000)
        });
        found.unwrap()
    };
    run(25, false);
    run(15, true);
    run(1, false);
    run(15, true);
    assert!(!counts_as_down(), "it has not been without space for repair_after");
    run(10, true);
    assert!(counts_as_down(), "a store that takes no entries counted as up");
    run(1, false);
    assert!(!counts_as_down());
}

#[test]
fn the_age_of_a_drain_survives_a_change_of_the_placement_leader() {
    let node = upgraded();
    let drain = |node: &TestNode, undo| node.wait(node.driver.drain(StoreId(2), undo)).unwrap();
    let drained_ms = |node: &TestNode| node.driver.with_state(|it| it.drained_ms.clone()).unwrap();
    drain(&node, false);
    node.run_with_heartbeats(10);
    drain(&node, true);
    assert!(risks(&node).drains.is_empty());
    drain(&node, false);
    node.run_with_heartbeats(5);
    drain(&node, false);
    assert_eq!(risks(&node).drains[0].age_ms / 1000, 5, "a repeated command changes nothing");

    let before = drained_ms(&node);
    let node = node.crash();
    now(&node);
    assert_eq!(drained_ms(&node), before);
}
