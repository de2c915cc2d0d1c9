//! The nemesis: injects one fault, waits, heals it, and waits until the cluster has recovered.
//!
//! - `schedule`: the sequence of faults that a seed selects.
//! - `health`: checks that `cribwork health` reports each fault.
//! - `corruption`: bit flips in a node's files.

mod corruption;
pub(crate) mod health;
pub(crate) mod schedule;

use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::{Cluster, READY_LIMIT};
use crate::kind::Kind;
use crate::nemesis::health::{Probes, Timing, Window};
use crate::nemesis::schedule::{Fault, victim, victims};
use crate::system::clock;
use crate::system::nft::Rule;
use crate::system::process::Process;
use crate::system::throttle::Throttle;

/// Pause between two runs of `cribwork health`.
const HEALTH_PAUSE: Duration = Duration::from_millis(200);
/// Packet loss, percent.
const LOSS_PERCENT: u32 = 30;
/// Interval between admin commands.
const ADMIN_PERIOD: Duration = Duration::from_millis(400);
/// Most splits in one fault. Not all of them are merged again.
const SPLITS_MAX: u32 = 4;

/// Unix time in milliseconds, by the real clock: only nodes' clocks jump.
pub(crate) fn unix_ms() -> f64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_secs_f64() * 1e3
}

/// The record of a completed fault.
#[derive(Clone, Debug)]
pub(crate) struct FaultRecord {
    pub(crate) kind: Kind,
    /// What it affected.
    pub(crate) target: String,
    /// When it began, when it was healed, and when the cluster had recovered; Unix milliseconds.
    pub(crate) begun_ms: f64,
    pub(crate) healed_ms: f64,
    pub(crate) ready_ms: f64,
    /// Expected events that are worth reporting.
    pub(crate) notes: Vec<String>,
    /// Violations.
    pub(crate) problems: Vec<String>,
    /// Whether the cluster recovered in time.
    pub(crate) recovered: bool,
    /// How soon `cribwork health` failed, and passed again.
    pub(crate) health: Timing,
}

/// Injects and heals one fault.
///
/// # Errors
/// If the harness itself fails or is interrupted. The fault may then still be active.
pub(crate) fn run_fault(cluster: &mut Cluster, fault: &Fault) -> anyhow::Result<FaultRecord> {
    let probes = Probes::start(cluster, HEALTH_PAUSE)?;
    let (kind, begun_ms) = (fault.kind, unix_ms());
    let target =
        inject_and_heal(cluster, fault).with_context(|| format!("fault {}", kind.name()))?;
    let healed_ms = unix_ms();
    let Target { name: target, mut notes, mut problems, degraded } = target;
    let recovered = recover(cluster, kind, &mut notes, &mut problems)?;
    let ready_ms = unix_ms();
    let degraded = match degraded {
        Degraded::Throughout => Some(Window { from_ms: begun_ms, to_ms: healed_ms }),
        Degraded::During(window) => Some(window),
        Degraded::Never => None,
    };
    let health = Timing::of(&probes.finish(&cluster.stop, healed_ms)?, degraded, healed_ms);
    problems.extend(health.problems());
    Ok(FaultRecord {
        kind,
        target,
        begun_ms,
        healed_ms,
        ready_ms,
        notes,
        problems,
        recovered,
        health,
    })
}

/// When a fault degrades the cluster, so that `cribwork health` must fail.
pub(crate) enum Degraded {
    Throughout,
    During(Window),
    Never,
}

/// What a fault affected, and what was observed.
pub(crate) struct Target {
    name: String,
    notes: Vec<String>,
    problems: Vec<String>,
    pub(crate) degraded: Degraded,
}

impl Target {
    fn node(cluster: &Cluster, number: usize) -> Self {
        Self::new(cluster.nodes[number].setup.name.clone())
    }

    pub(crate) fn new(name: impl Into<String>) -> Self {
        let degraded = Degraded::Throughout;
        Self { name: name.into(), notes: Vec::new(), problems: Vec::new(), degraded }
    }

    /// Records an expected event.
    pub(crate) fn note(&mut self, message: String) {
        self.notes.push(message);
    }

    /// Records a violation.
    pub(crate) fn problem(&mut self, message: String) {
        self.problems.push(message);
    }
}

/// Whether a node may exit because of this kind of fault.
fn may_exit(kind: Kind) -> bool {
    matches!(kind, Kind::FailingDisk | Kind::DiskFull | Kind::PowerCutOne | Kind::PowerCutAll)
}

fn recover(
    cluster: &mut Cluster,
    kind: Kind,
    notes: &mut Vec<String>,
    problems: &mut Vec<String>,
) -> anyhow::Result<bool> {
    let until = Instant::now() + READY_LIMIT;
    loop {
        for node in &mut cluster.nodes {
            if let Some(how) = node.restart_if_down()? {
                let message = format!("{} exited by itself: {how}", node.setup.name);
                let list = if may_exit(kind) { &mut *notes } else { &mut *problems };
                list.push(message);
            }
        }
        // Waits briefly, so that a node that exits in the meantime is restarted.
        let error = match cluster.wait_ready(Duration::from_secs(2)) {
            Ok(()) => return Ok(true),
            Err(error) => error,
        };
        cluster.stop.check()?;
        if Instant::now() >= until {
            problems.push(format!("not recovered after {READY_LIMIT:?}: {error:#}"));
            return Ok(false);
        }
    }
}

fn inject_and_heal(cluster: &mut Cluster, fault: &Fault) -> anyhow::Result<Target> {
    let nodes = cluster.nodes.len();
    let one = victim(fault.pick, nodes);
    match fault.kind {
        Kind::KillOne => kill(cluster, fault, &[one]),
        Kind::KillMajority => kill(cluster, fault, &victims(fault.pick, nodes / 2 + 1, nodes)),
        Kind::KillAll => kill(cluster, fault, &victims(fault.pick, nodes, nodes)),
        Kind::PowerCutOne => power_cut(cluster, fault.hold, &[one]),
        Kind::PowerCutAll => power_cut(cluster, fault.hold, &victims(fault.pick, nodes, nodes)),
        Kind::Pause => pause(cluster, fault, one),
        Kind::Partition | Kind::PartitionOneWay | Kind::PartitionLeader | Kind::Loss => {
            network(cluster, fault, one)
        }
        Kind::ClockJump => clock_jump(cluster, fault, one),
        Kind::SlowDisk => slow_disk(cluster, fault, one),
        Kind::FailingDisk => failing_disk(cluster, fault, one),
        Kind::DiskFull => disk_full(cluster, fault, one),
        Kind::BitFlipTable => corruption::flip_table(cluster, fault, one),
        Kind::BitFlipLog => corruption::flip_log(cluster, fault, one),
        Kind::RollingRestart => rolling_restart(cluster, fault, one),
        Kind::Admin => admin(cluster, fault),
    }
}

fn names(cluster: &Cluster, numbers: &[usize]) -> String {
    let names = numbers.iter().map(|number| cluster.nodes[*number].setup.name.as_str());
    names.collect::<Vec<_>>().join(" ")
}

fn kill(cluster: &mut Cluster, fault: &Fault, numbers: &[usize]) -> anyhow::Result<Target> {
    // Sends all signals first: waiting for one node to exit would give the others time.
    for number in numbers {
        cluster.nodes[*number].signal("KILL")?;
    }
    for number in numbers {
        cluster.nodes[*number].kill9();
    }
    cluster.stop.sleep(fault.hold)?;
    for number in numbers {
        cluster.nodes[*number].start()?;
    }
    Ok(Target::new(names(cluster, numbers)))
}

/// Simulates a power cut on some nodes. Afterwards their disks are remounted, and the nodes are down.
///
/// The nodes get SIGSTOP first. An fdatasync that is in flight when ext4 shuts down may succeed although its data is
/// lost (Linux 6.18: in 2 of 40 cuts of one process that appends and syncs; in 0 of 40 if it is stopped first). After a
/// real power cut, no process could act on that result.
pub(crate) fn cut(cluster: &mut Cluster, hold: Duration, numbers: &[usize]) -> anyhow::Result<()> {
    for number in numbers {
        cluster.nodes[*number].pause(&cluster.stop)?;
    }
    for number in numbers {
        cluster.nodes[*number].disk.as_ref().context("no disk")?.cut()?;
    }
    for number in numbers {
        cluster.nodes[*number].kill9();
    }
    cluster.stop.sleep(hold)?;
    for number in numbers {
        cluster.nodes[*number].disk.as_ref().context("no disk")?.remount(&cluster.stop)?;
    }
    Ok(())
}

fn power_cut(cluster: &mut Cluster, hold: Duration, numbers: &[usize]) -> anyhow::Result<Target> {
    cut(cluster, hold, numbers)?;
    for number in numbers {
        cluster.nodes[*number].start()?;
    }
    Ok(Target::new(names(cluster, numbers)))
}

fn pause(cluster: &mut Cluster, fault: &Fault, one: usize) -> anyhow::Result<Target> {
    cluster.nodes[one].pause(&cluster.stop)?;
    let slept = cluster.stop.sleep(fault.hold);
    cluster.nodes[one].signal("CONT")?;
    slept?;
    Ok(Target::node(cluster, one))
}

fn network(cluster: &mut Cluster, fault: &Fault, one: usize) -> anyhow::Result<Target> {
    let leader = fault.kind == Kind::PartitionLeader;
    let one = if leader { cluster.busiest()? } else { one };
    let network = cluster.network.as_ref().context("no namespaces")?;
    let others = network.others(one);
    match fault.kind {
        Kind::Partition => network.set(one, &Rule::Partition(others))?,
        Kind::PartitionOneWay => network.set(one, &Rule::DropFrom(others))?,
        Kind::PartitionLeader => network.set(one, &Rule::Isolate)?,
        _ => {
            for number in 0..cluster.nodes.len() {
                network.set(number, &Rule::Lossy(LOSS_PERCENT, network.others(number)))?;
            }
        }
    }
    cluster.stop.sleep(fault.hold)?;
    for number in 0..cluster.nodes.len() {
        network.heal(number)?;
    }
    let lossy = fault.kind == Kind::Loss;
    Ok(if lossy { Target::new("all nodes") } else { Target::node(cluster, one) })
}

fn clock_jump(cluster: &mut Cluster, fault: &Fault, one: usize) -> anyhow::Result<Target> {
    let jump_s = clock::jump_s(fault.pick);
    let clock = cluster.nodes[one].clock.as_ref().context("no clock")?;
    clock.set(jump_s)?;
    cluster.stop.sleep(fault.hold)?;
    clock.set(0)?;
    let mut target = Target::new(format!("{} by {jump_s:+} s", names(cluster, &[one])));
    if jump_s.abs() <= clock::TOLERATED_S {
        target.degraded = Degraded::Never;
    }
    Ok(target)
}

fn slow_disk(cluster: &mut Cluster, fault: &Fault, one: usize) -> anyhow::Result<Target> {
    let node = &mut cluster.nodes[one];
    let throttle = Throttle::disk(&node.disk.as_ref().context("no disk")?.number()?)?;
    throttle.take(node.pid()?)?;
    cluster.stop.sleep(fault.hold)?;
    drop(throttle);
    Ok(Target::node(cluster, one))
}

fn failing_disk(cluster: &mut Cluster, fault: &Fault, one: usize) -> anyhow::Result<Target> {
    let only_sync = fault.pick >> 63 == 0;
    let failing = cluster.nodes[one].failing.as_ref().context("nothing preloaded")?;
    failing.fail(only_sync)?;
    cluster.stop.sleep(fault.hold)?;
    failing.heal()?;
    let what = if only_sync { "sync" } else { "sync and write" };
    Ok(Target::new(format!("{}, {what}", names(cluster, &[one]))))
}

/// The log's space is preallocated, so the node notices a full disk only after many bytes are written.
fn disk_full(cluster: &mut Cluster, fault: &Fault, one: usize) -> anyhow::Result<Target> {
    let disk = cluster.nodes[one].disk.as_ref().context("no disk")?;
    // The node reserves 5 % of the disk. This leaves less than half of that, or nothing.
    let left_percent = if fault.pick >> 63 == 0 { 2 } else { 0 };
    disk.fill(left_percent)?;
    let mut writer = Command::new(cluster.binary());
    writer.args(["workload", "kv", "--value-size", "32KiB", "--keys", "500", "--ranges", "1"]);
    writer.args(["--duration", &format!("{}ms", fault.hold.as_millis())]);
    writer.args(["--endpoints", &cluster.endpoints()]);
    let writer = Process::start(writer, &cluster.nodes[one].setup.directory, "writer");
    let slept = cluster.stop.sleep(fault.hold);
    disk.free()?;
    drop(writer?);
    slept?;
    Ok(Target::new(format!("{}, {left_percent} % left", names(cluster, &[one]))))
}

fn rolling_restart(cluster: &mut Cluster, fault: &Fault, one: usize) -> anyhow::Result<Target> {
    let nodes = cluster.nodes.len();
    let mut target = Target::new("each node");
    // Between two restarts the cluster is healthy, so the first one is measured.
    let from_ms = unix_ms();
    let to_ms = from_ms + fault.hold.as_secs_f64() * 1e3;
    target.degraded = Degraded::During(Window { from_ms, to_ms });
    for step in 0..nodes {
        if let Err(error) = cluster.bounce((one + step) % nodes, fault.hold) {
            cluster.stop.check()?;
            target.problem(format!("{error:#}"));
            break;
        }
    }
    Ok(target)
}

fn admin(cluster: &mut Cluster, fault: &Fault) -> anyhow::Result<Target> {
    let mut random = StdRng::seed_from_u64(fault.pick);
    let until = Instant::now() + fault.hold;
    let (mut splits, mut merges, mut moves, mut refused) = (0, 0, 0, 0);
    while Instant::now() < until {
        let what = random.random_range(0..6);
        let done = if splits < SPLITS_MAX && what < 2 {
            let table = if random.random() { "bank" } else { "wreg" };
            let hex: String = table.bytes().map(|byte| format!("{byte:02x}")).collect();
            let key = format!("0x{hex}{:08x}", random.random::<u32>());
            cluster.command(&["split", &key, "--timeout", "3s"]).map(|_| splits += 1)
        } else if what == 2 {
            merge(cluster, random.random()).map(|()| merges += 1)
        } else {
            let (choice, store) =
                (random.random::<u64>(), random.random_range(0..cluster.nodes.len()));
            transfer(cluster, choice, store + 1).map(|()| moves += 1)
        };
        refused += u32::from(done.is_err());
        cluster.stop.sleep(ADMIN_PERIOD)?;
    }
    let done = format!("{splits} splits, {merges} merges, {moves} leaders moved");
    Ok(Target { degraded: Degraded::Never, ..Target::new(format!("{done}, {refused} refused")) })
}

/// The id of the range that `choice` selects.
fn some_range(cluster: &Cluster, choice: u64) -> anyhow::Result<String> {
    let ranges = cluster.command(&["ranges", "--timeout", "3s"])?;
    let ranges = ranges.as_array().filter(|ranges| !ranges.is_empty()).context("no ranges")?;
    Ok(ranges[choice as usize % ranges.len()]["id"].to_string())
}

fn merge(cluster: &Cluster, choice: u64) -> anyhow::Result<()> {
    let id = some_range(cluster, choice)?;
    cluster.command(&["merge", &id, "--timeout", "10s"]).map(|_| ())
}

fn transfer(cluster: &Cluster, choice: u64, store: usize) -> anyhow::Result<()> {
    let id = some_range(cluster, choice)?;
    cluster.command(&["transfer-leader", &id, &store.to_string(), "--timeout", "3s"]).map(|_| ())
}
