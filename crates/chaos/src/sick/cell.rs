//! One cell: measures the loads, injects the fault, measures them again, ends the fault and checks the data.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, ClusterSpec};
use crate::load::{Load, options};
use crate::nemesis::health::{Probes, Timing};
use crate::nemesis::unix_ms;
use crate::report::round;
use crate::sick::inject::Injected;
use crate::sick::loads::Loads;
use crate::sick::places::{Places, prefix_followed_by, ranges};
use crate::sick::row::{Elections, LIMIT, Row};
use crate::sickness::Sickness;
use crate::system::probe::Capabilities;
use crate::system::stop::Stop;

/// A rate is measured over this time, at least.
const WINDOW: Duration = Duration::from_secs(3);
/// The second rate is measured this long after the fault began. A workload's progress is up to a second old.
const SETTLE: Duration = LIMIT.saturating_add(Duration::from_secs(1));
/// Pause between two runs of `cribwork health`.
const HEALTH_PAUSE: Duration = Duration::from_millis(500);
/// Time limit for the write pressure to reach 1.
const PRESSURE_LIMIT: Duration = Duration::from_secs(30);
const PRESSURE_PERIOD: Duration = Duration::from_millis(250);
/// The writes that raise the write pressure, and how many there are in a second.
const LARGE_WRITES: [&str; 2] = ["--value-size=128KiB", "--ranges=1"];
const LARGE_WRITES_RATE: &str = "--rate=20";
/// How a node must exit after a panic.
const PANIC_EXIT: &str = "exit status 70";

/// What all cells share.
pub(super) struct Plan {
    /// Operations per second of each load; 0 means no limit.
    pub(super) rate: u32,
    pub(super) seed: u64,
    /// Duration of a fault that affects all nodes.
    pub(super) duration: Duration,
    pub(super) stop: Stop,
}

/// Runs the cell of `row`, and records its results there.
pub(super) fn run(
    plan: &Plan,
    spec: &ClusterSpec,
    logs: &Path,
    row: &mut Row,
) -> anyhow::Result<()> {
    let fault = row.cell.fault;
    let mut cluster = Cluster::start(spec, &Capabilities::default(), &plan.stop)?;
    let places = Places::choose(&cluster, row.cell.role)?;
    row.store = places.sick.map(|node| node + 1);
    let mut loads = Loads::start(&cluster, logs, plan.rate, plan.seed, places.sick)?;
    places.arrange(&cluster)?;
    loads.wait_begun()?;
    let before = loads.watch(WINDOW, || {})?;
    // Transfers that the balancer had already planned may have undone the first arrangement.
    places.arrange(&cluster)?;
    let elections = fault.affects_all().then(|| count_elections(&cluster)).transpose()?;

    let injected = Injected::start(&mut cluster, fault, places.sick, logs)?;
    loads.reset_feed_pause();
    let mut causes = fault.causes();
    if let (Sickness::CompactionsStop, Some(sick)) = (fault, places.sick) {
        let pressure = raise_pressure(&cluster, sick, plan, logs, &mut loads)?;
        if pressure < 1.0 {
            row.inconclusive(format!("the write pressure reached only {pressure:.2}"));
            causes = &[];
        }
    }
    let hold = if fault.affects_all() { plan.duration } else { Duration::ZERO };
    let after = observe(&cluster, &mut loads, hold.saturating_sub(SETTLE).max(WINDOW), row)?;
    row.judge_naming(causes);
    injected.heal(&mut cluster)?;
    let panicked = places.sick.filter(|_| fault == Sickness::Panic);
    restart(&mut cluster, panicked, row)?;
    wait_healthy(&cluster, row)?;

    let pauses = loads.finish(&cluster, row)?;
    row.judge_loads(before, after, pauses);
    if let Some(earlier) = elections {
        // The placement group is one more Raft group.
        let groups = ranges(&cluster)?.len() + 1;
        row.judge_elections(count_elections(&cluster)?.since(earlier), groups, hold);
    }
    if let (Sickness::LogReaderStalls, Some(sick)) = (fault, places.sick) {
        let dropped = cluster.nodes[sick].metric("cribwork_log_dropped_lines_total")?;
        row.dropped_lines = Some(dropped as u64);
    }
    restart(&mut cluster, None, row)?;
    let expected = panicked.map(|node| cluster.nodes[node].setup.name.as_str());
    for panic in cluster.panics() {
        if expected.is_none_or(|name| !panic.starts_with(name)) {
            row.violation(panic);
        }
    }
    Ok(())
}

/// Writes large values until the write pressure of the node `sick` is 1. Returns the highest pressure.
///
/// The values go to a range that another node leads, because a leader slows its own writers down.
fn raise_pressure(
    cluster: &Cluster,
    sick: usize,
    plan: &Plan,
    logs: &Path,
    loads: &mut Loads,
) -> anyhow::Result<f64> {
    let mut flags = options(PRESSURE_LIMIT, 2, plan.seed);
    flags.extend(LARGE_WRITES.map(str::to_owned));
    flags.extend((plan.rate > 0).then(|| LARGE_WRITES_RATE.to_owned()));
    flags.push(format!("--key-prefix={}", prefix_followed_by(cluster, sick)?));
    let _writer = Load::start(cluster, cluster.binary(), logs, "kv", &flags)?;
    let (begun, mut highest) = (Instant::now(), 0.0_f64);
    while highest < 1.0 && begun.elapsed() < PRESSURE_LIMIT {
        loads.watch(PRESSURE_PERIOD, || {})?;
        let pressure = cluster.nodes[sick].metric("cribwork_rocksdb_write_pressure");
        highest = highest.max(pressure.unwrap_or_default());
    }
    Ok(highest)
}

/// Lets the cluster react, and then measures the rates for `window`. Runs `cribwork health` until it names the cause.
fn observe(
    cluster: &Cluster,
    loads: &mut Loads,
    window: Duration,
    row: &mut Row,
) -> anyhow::Result<[f64; 4]> {
    let (fault, store, begun_ms) = (row.cell.fault, row.store.unwrap_or_default(), unix_ms());
    let must_be_named = !fault.causes().is_empty();
    let mut probes = must_be_named.then(|| Probes::start(cluster, HEALTH_PAUSE)).transpose()?;
    let mut look = || {
        let Some(running) = &probes else { return };
        row.health_problems = running.last_problems();
        if let Some(at_ms) = running.first_listing(|problem| fault.is_named_by(problem, store)) {
            row.named_s = Some(round((at_ms - begun_ms) / 1e3, 1));
            probes = None;
        }
    };
    loads.watch(SETTLE, &mut look)?;
    loads.watch(window, look)
}

/// Restarts the nodes that have exited. The node `panicked` must have, and no other.
fn restart(cluster: &mut Cluster, panicked: Option<usize>, row: &mut Row) -> anyhow::Result<()> {
    for (number, node) in cluster.nodes.iter_mut().enumerate() {
        let (ended, must_exit) = (node.ended()?, Some(number) == panicked);
        if ended.as_deref() != must_exit.then_some(PANIC_EXIT) {
            let how = ended.as_deref().unwrap_or("still running after its panic");
            row.violation(format!("{}: {how}", node.setup.name));
        }
        if must_exit {
            node.kill9();
        }
        node.restart_if_down()?;
    }
    Ok(())
}

fn wait_healthy(cluster: &Cluster, row: &mut Row) -> anyhow::Result<()> {
    let healed_ms = unix_ms();
    let probes = Probes::start(cluster, HEALTH_PAUSE)?.finish(&cluster.stop, healed_ms)?;
    let timing = Timing::of(&probes, None, healed_ms);
    row.healthy_s = timing.pass_ms.map(|ms| round(ms / 1e3, 1));
    if row.healthy_s.is_none() {
        let summary = timing.last_message.unwrap_or_default();
        row.violation(format!("not healthy after the fault: {summary}"));
    }
    Ok(())
}

/// The sums over all nodes, since they started.
fn count_elections(cluster: &Cluster) -> anyhow::Result<Elections> {
    let mut sum = Elections::default();
    for node in &cluster.nodes {
        sum.campaigns += node.metric("cribwork_raft_campaigns_total")? as u64;
        sum.leader_changes += node.log().lines().filter_map(leaderships_taken).sum::<u64>();
    }
    Ok(sum)
}

/// The number of groups that a node began to lead, if a line of its log reports any.
fn leaderships_taken(line: &str) -> Option<u64> {
    if line.contains("is now the placement leader") {
        return Some(1);
    }
    line.split_once("took over ")?.1.split(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_changes_are_read_from_the_log() {
        let lines = [
            "INFO cribwork_server::monitor: took over 11 ranges",
            "INFO cribwork_pd::leader: this node is now the placement leader",
            "WARN cribwork_server::monitor: store 2 is down",
        ];
        assert_eq!(lines.map(leaderships_taken), [Some(11), Some(1), None]);
    }
}
