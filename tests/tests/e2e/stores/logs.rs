//! What nodes log: no warning in routine work, and one plain line for each thing that an operator looks for.

use std::time::Duration;

use cribwork_tests::{Cluster, Turn, run, wait_until};

use super::health::wait_healthy;

const LIMIT: Duration = Duration::from_secs(60);

fn complaints(log: &str) -> Vec<&str> {
    log.lines().filter(|line| line.contains("WARN") || line.contains("ERROR")).collect()
}

fn logs(cluster: &mut Cluster) -> String {
    cluster.nodes().iter().map(|node| node.log()).collect()
}

#[track_caller]
fn wait_for_line(cluster: &mut Cluster, words: &str) {
    wait_until(words, LIMIT, || match logs(cluster) {
        logs if logs.contains(words) => Ok(()),
        logs => Err(logs),
    });
}

#[test]
fn routine_work_logs_no_warning() {
    let mut cluster = Cluster::without_elections(3, 4);
    cluster.run(&["kv", "put", "k", "v"]).ok();
    cluster.grow(1);
    wait_healthy(&cluster);
    cluster.run(&["decommission", "1"]).ok();
    cluster.node(0).stop("TERM").ok();

    cluster.node(1).stop("TERM").ok();
    wait_for_line(&mut cluster, "store 2 is down");
    cluster.node(1).restart();
    wait_for_line(&mut cluster, "store 2 is back");
    wait_healthy(&cluster);
    for number in 1..4 {
        cluster.node(number).stop("TERM").ok();
    }
    assert_eq!(complaints(&logs(&mut cluster)), [""; 0]);
}

#[test]
fn the_demo_logs_no_warning() {
    let _turn = Turn::take();
    let demo = run(&["demo", "--duration", "1s", "--ranges", "4"], LIMIT);
    demo.ok();
    assert_eq!(complaints(&demo.stderr), [""; 0]);
}

#[test]
fn a_crash_is_one_warning_on_each_other_node() {
    let mut cluster = Cluster::without_elections(3, 6);
    wait_healthy(&cluster);
    // On a busy machine, the first elections may leave a store without leaders until they are balanced.
    wait_until("store 2 leads a range", LIMIT, || match cluster.led_by(2) {
        0 => Err("it leads none".to_owned()),
        _ => Ok(()),
    });
    cluster.node(1).kill9();
    wait_for_line(&mut cluster, "took over ");
    for number in [0, 2] {
        wait_until("the warning", LIMIT, || match cluster.node(number).log() {
            log if log.contains("store 2 is down") => Ok(()),
            log => Err(log),
        });
    }
    cluster.node(1).restart();
    wait_for_line(&mut cluster, "store 2 is back");
    let logs = logs(&mut cluster);
    let complaints = complaints(&logs);
    assert_eq!(complaints.len(), 2, "{logs}");
    assert!(complaints.iter().all(|line| line.contains("store 2 is down")), "{logs}");
}
