//! Fault injection: chooses faults, injects them, and heals them on schedule.
//!
//! - `disk_loss`: finds the disks that can be lost without losing a quorum.
//! - `machines`: what an operator does to machines.
//! - `network`: the lasting faults of the network scenarios.
//! - `outage`: a node that falls behind and catches up, as part of those.
//! - `operator_errors`: restored and duplicated disks, and starts with a wrong clock.

mod disk_loss;
pub(crate) mod machines;
pub(crate) mod network;
mod operator_errors;
mod outage;

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_types::namespace::Name;

use crate::cluster::Cluster;
use crate::env::clock::Stall;
use crate::env::disk::DiskFault;
use crate::faults::disk_loss::dispensable;
use crate::faults::operator_errors::{OperatorErrors, Restarts};
use crate::plan::{CLOCK_JUMP_MAX_MS, FaultKind, Plan};
use crate::random::Random;
use crate::recorder::Recorder;
use crate::traffic::AdminOp;

/// A scheduled step of a fault, usually its end.
#[derive(Clone, Debug)]
enum Action {
    /// Crashes a host, as part of a fault with several restarts.
    Stop(usize),
    Restart(usize),
    /// Heals these links.
    HealLinks(Vec<(String, String)>),
    /// Cuts the next link of `cut`. Once all are cut, heals the next link of `heal`.
    Swizzle {
        cut: Vec<(String, String)>,
        heal: Vec<(String, String)>,
    },
    /// Cuts or heals the link, and repeats `left` more times.
    Flap {
        link: (String, String),
        left: u32,
    },
    ResetLatency(Vec<(String, String)>),
    Resume(usize),
    EndStall(usize),
    ResetWallClock(usize),
    RepairDisk(usize),
}

/// A pending power loss for the next machine that installs a snapshot.
struct SnapshotTrigger {
    until: Duration,
    /// The number of snapshots that each node had installed at the last check.
    installed: Vec<Option<u64>>,
}

/// How long a pending power loss waits for a snapshot, and a pending disk loss for a dispensable disk.
const TRIGGER_WAIT_MAX: Duration = Duration::from_secs(10);

/// In a run with etcd clients, the chance that a fault of one node hits the leader of the head, percent.
const HEAD_PERCENT: u64 = 60;

/// In a run with a shared prefix and crashes, the chance that a crash interrupts a split or a merge, percent.
const INTERRUPTED_PERCENT: u64 = 30;

/// The fault injector.
pub(crate) struct Faults {
    random: Random,
    kinds: Vec<(FaultKind, u64)>,
    pause: Duration,
    next: Duration,
    has_etcd: bool,
    /// Whether crashes are aimed at the steps of splits and merges.
    interrupts: bool,
    scheduled: Vec<(Duration, Action)>,
    snapshot_trigger: Option<SnapshotTrigger>,
    /// The deadline of a pending disk loss, which happens as soon as a disk is dispensable.
    disk_loss_deadline: Option<Duration>,
    operator_errors: OperatorErrors,
    /// Injected faults, by kind.
    pub(crate) counts: BTreeMap<FaultKind, u64>,
    recorder: Recorder,
}

impl Faults {
    pub(crate) fn new(plan: &Plan, recorder: &Recorder, from: Duration) -> Self {
        Self {
            random: Random::new(plan.seed, 3),
            kinds: plan.faults.clone(),
            pause: plan.pause,
            next: from + plan.pause,
            has_etcd: plan.has_etcd(),
            interrupts: plan.layout().is_prefixed() && plan.has(FaultKind::Crash),
            scheduled: Vec::new(),
            snapshot_trigger: None,
            disk_loss_deadline: None,
            operator_errors: OperatorErrors::new(plan.seed),
            counts: BTreeMap::new(),
            recorder: recorder.clone(),
        }
    }

    /// Runs the actions that are due, and injects a fault if one is due. Returns it if it is an admin operation.
    pub(crate) fn step(&mut self, cluster: &mut Cluster<'_>) -> Option<AdminOp> {
        let now = cluster.now();
        self.run_due(cluster, now);
        self.handle_fatal_errors(cluster, now);
        self.cut_power_after_snapshot(cluster, now);
        self.lose_disk(cluster, now);
        self.operator_errors.clean_up(cluster);
        if let Some((kind, restarts)) =
            self.operator_errors.use_copy(cluster, self.scheduled.is_empty())
        {
            self.count(kind);
            self.recorder.note(&format!("{now:?} copy used {restarts:?}"));
            tracing::info!(?now, ?kind, ?restarts, "a copy of a disk is used");
            self.restart_later(restarts, now);
        }
        if now < self.next || self.kinds.is_empty() || self.operator_errors.needs_quiet(now) {
            return None;
        }
        let spread = self.pause.as_millis() as u64;
        self.next = now + self.random.millis(spread / 2..spread * 3 / 2 + 1);
        let kind = self.choose();
        // These are counted when they take effect.
        use FaultKind::{BootWrongClock, DuplicateStore, LoseDisk, RestoreCopy};
        if !matches!(kind, LoseDisk | RestoreCopy | DuplicateStore | BootWrongClock) {
            self.count(kind);
        }
        self.recorder.note(&format!("{now:?} {kind:?}"));
        tracing::info!(?now, ?kind, "fault");
        let order = self.admin_op(kind);
        if order.is_none() {
            self.inject(kind, cluster, now);
        } else if self.interrupts && matches!(kind, FaultKind::Split | FaultKind::Merge) {
            self.interrupt(cluster, now);
        }
        order
    }

    /// Sometimes crashes a node while the split or merge that was just requested runs. A split at a raw key and a merge
    /// both take several steps.
    fn interrupt(&mut self, cluster: &Cluster<'_>, now: Duration) {
        if self.random.chance(INTERRUPTED_PERCENT) {
            let (host, at) = (self.host(cluster), now + self.random.millis(10..200));
            self.count(FaultKind::Crash);
            self.scheduled.push((at, Action::Stop(host)));
            self.scheduled.push((at + self.random.millis(5..600), Action::Restart(host)));
        }
    }

    fn count(&mut self, kind: FaultKind) {
        *self.counts.entry(kind).or_default() += 1;
    }

    fn restart_later(&mut self, restarts: Restarts, now: Duration) {
        let restart = |(host, after)| (now + after, Action::Restart(host));
        self.scheduled.extend(restarts.into_iter().map(restart));
    }

    /// Ends every fault.
    pub(crate) fn heal_all(&mut self, cluster: &mut Cluster<'_>) {
        self.scheduled.clear();
        self.snapshot_trigger = None;
        self.disk_loss_deadline = None;
        cluster.stop_duplicate();
        cluster.heal_network();
        for host in 0..cluster.hosts.len() {
            cluster.hosts[host].clock.resume();
            cluster.hosts[host].clock.set_stall(None);
            cluster.hosts[host].clock.set_wall(0);
            cluster.hosts[host].disk.repair();
            cluster.restart(host);
        }
        self.reset_latency(cluster, &all_links(cluster));
    }

    /// Stops each node that has had a fatal error, and restarts it later with a repaired disk.
    pub(crate) fn handle_fatal_errors(&mut self, cluster: &mut Cluster<'_>, now: Duration) {
        for host in 0..cluster.hosts.len() {
            let Some(why) = cluster.hosts[host].fatal().filter(|_| cluster.is_up(host)) else {
                continue;
            };
            self.recorder.note(&format!("{now:?} fatal {host} {why}"));
            tracing::info!(?now, host, why, "a node had a fatal error");
            if cluster.hosts[host].is_refused() {
                // As under `--rebuild-damaged`.
                cluster.lose_disk(host);
                cluster.restart(host);
                continue;
            }
            // After a failed sync the disk's contents are unknown: the kernel may have dropped the dirty pages.
            cluster.crash(host, Some(&mut self.random));
            let after = now + self.random.millis(200..3000);
            self.scheduled.push((after, Action::Restart(host)));
        }
    }

    fn choose(&mut self) -> FaultKind {
        let total: u64 = self.kinds.iter().map(|(_, weight)| weight).sum();
        let mut at = self.random.below(total.max(1));
        for (kind, weight) in &self.kinds {
            if at < *weight {
                return *kind;
            }
            at -= weight;
        }
        self.kinds[0].0
    }

    /// A fault duration: usually about as long as a lease or an election, sometimes much longer.
    fn fault_duration(&mut self) -> Duration {
        match self.random.chance(70) {
            true => self.random.millis(100..1500),
            false => self.random.millis(1500..8000),
        }
    }

    fn host(&mut self, cluster: &Cluster<'_>) -> usize {
        self.aim_at_head(cluster)
            .unwrap_or_else(|| self.random.below(cluster.hosts.len() as u64) as usize)
    }

    /// The leader of the etcd namespace's head, if the next fault is to hit it.
    fn aim_at_head(&mut self, cluster: &Cluster<'_>) -> Option<usize> {
        (self.has_etcd && self.random.chance(HEAD_PERCENT)).then(|| head_leader(cluster)).flatten()
    }

    /// The admin operation for `kind`, if it is one.
    fn admin_op(&mut self, kind: FaultKind) -> Option<AdminOp> {
        let order: fn(u64) -> AdminOp = match kind {
            FaultKind::Split => AdminOp::Split,
            FaultKind::Merge => AdminOp::Merge,
            FaultKind::TransferLeader => AdminOp::TransferLeader,
            FaultKind::Drain => AdminOp::Drain,
            FaultKind::Scatter => AdminOp::Scatter,
            FaultKind::LeaveStore => AdminOp::Leave,
            _ => return None,
        };
        Some(order(self.random.next()))
    }

    fn inject(&mut self, kind: FaultKind, cluster: &mut Cluster<'_>, now: Duration) {
        match kind {
            FaultKind::JoinStore => cluster.join(),
            FaultKind::LoseDisk => self.disk_loss_deadline = Some(now + TRIGGER_WAIT_MAX),
            FaultKind::RestoreCopy | FaultKind::DuplicateStore | FaultKind::BootWrongClock => {
                self.begin_operator_error(kind, cluster, now);
            }
            FaultKind::ChangeMembers => {
                // At most one for each node, which picks among the ranges that it leads.
                for host in &cluster.hosts {
                    if self.random.chance(60) {
                        host.changes.lock().push(self.random.next());
                    }
                }
            }
            FaultKind::Crash
            | FaultKind::CrashPlacement
            | FaultKind::PowerLoss
            | FaultKind::PowerLossMajority
            | FaultKind::PowerLossAll => self.stop(kind, cluster, now),
            FaultKind::PowerLossSnapshot => {
                self.snapshot_trigger = Some(SnapshotTrigger {
                    until: now + TRIGGER_WAIT_MAX,
                    installed: installed(cluster),
                });
            }
            FaultKind::Halves => self.partition_halves(cluster, now),
            FaultKind::Deaf => self.drop_inbound(cluster, now),
            FaultKind::RestartStorm => self.restart_all(cluster, now),
            FaultKind::IsolatePlacement => self.cut_off_placement(cluster, now),
            FaultKind::Amnesia => self.cut_off_and_restart(cluster, now),
            FaultKind::Pause => {
                let host = self.host(cluster);
                cluster.hosts[host].clock.pause();
                let links = links_of(cluster, host);
                for (a, b) in &links {
                    cluster.sim.hold(a.as_str(), b.as_str());
                }
                let end = now + self.fault_duration();
                self.scheduled.push((end, Action::HealLinks(links)));
                self.scheduled.push((end, Action::Resume(host)));
            }
            FaultKind::ClockJump => {
                let host = self.host(cluster);
                let off =
                    self.random.below(2 * CLOCK_JUMP_MAX_MS) as i64 - CLOCK_JUMP_MAX_MS as i64;
                cluster.hosts[host].clock.set_wall(off);
                self.scheduled
                    .push((now + self.random.millis(500..10_000), Action::ResetWallClock(host)));
            }
            FaultKind::WriteFails | FaultKind::SyncFails | FaultKind::DiskFull => {
                self.fail_disk(kind, cluster, now);
            }
            FaultKind::BitFlip => {
                let host = self.host(cluster);
                cluster.hosts[host].disk.flip_a_bit(self.random.next());
                let end = now + self.fault_duration();
                self.scheduled.push((end, Action::RepairDisk(host)));
            }
            _ => self.network_fault(kind, cluster, now),
        }
    }

    fn begin_operator_error(&mut self, kind: FaultKind, cluster: &mut Cluster<'_>, now: Duration) {
        let restarts = match kind {
            FaultKind::BootWrongClock => {
                self.operator_errors.set_clocks_wrong(cluster).inspect(|_| self.count(kind))
            }
            _ => Some(self.operator_errors.take_copy(kind, cluster)),
        };
        self.restart_later(restarts.unwrap_or_default(), now);
    }

    /// Fails or fills one node's disk. A full disk usually shows as low free space rather than as a write error.
    fn fail_disk(&mut self, kind: FaultKind, cluster: &Cluster<'_>, now: Duration) {
        let host = self.host(cluster);
        let disk = &cluster.hosts[host].disk;
        let lasts = match kind {
            FaultKind::DiskFull if self.random.chance(70) => {
                disk.set_available_bytes(*self.random.pick(&[800 << 20, 1 << 20]));
                500..8000
            }
            _ => {
                disk.set_fault(match kind {
                    FaultKind::WriteFails => DiskFault::WriteFails,
                    FaultKind::SyncFails => DiskFault::SyncFails,
                    _ => DiskFault::Full,
                });
                20..2000
            }
        };
        self.scheduled.push((now + self.random.millis(lasts), Action::RepairDisk(host)));
    }

    /// Crashes one or more hosts, and schedules their restarts.
    fn stop(&mut self, kind: FaultKind, cluster: &mut Cluster<'_>, now: Duration) {
        let count = cluster.hosts.len();
        let first = match kind {
            FaultKind::CrashPlacement => placement_leader(cluster).unwrap_or(0),
            _ => self.host(cluster),
        };
        let (victims, power) = match kind {
            FaultKind::Crash | FaultKind::CrashPlacement => (1, false),
            FaultKind::PowerLoss => (1, true),
            FaultKind::PowerLossMajority => (count / 2 + 1, true),
            _ => (count, true),
        };
        for host in (0..victims).map(|next| (first + next) % count) {
            if cluster.is_up(host) {
                cluster.crash(host, power.then_some(&mut self.random));
                // The machine restarts with a healthy disk.
                cluster.hosts[host].disk.repair();
            }
            let after = match self.random.chance(50) {
                true => self.random.millis(20..400),
                false => self.fault_duration(),
            };
            self.scheduled.push((now + after, Action::Restart(host)));
        }
    }

    /// Cuts the power of a host that has just installed a snapshot, before its next sync.
    fn cut_power_after_snapshot(&mut self, cluster: &mut Cluster<'_>, now: Duration) {
        let Some(snapshot_trigger) =
            self.snapshot_trigger.take().filter(|snapshot_trigger| now < snapshot_trigger.until)
        else {
            return;
        };
        let seen = installed(cluster);
        let more = |(before, after): (&Option<u64>, &Option<u64>)| {
            before.zip(*after).is_some_and(|(before, after)| after > before)
        };
        let Some(host) = snapshot_trigger.installed.iter().zip(&seen).position(more) else {
            self.snapshot_trigger = Some(SnapshotTrigger { installed: seen, ..snapshot_trigger });
            return;
        };
        self.recorder.note(&format!("{now:?} power off {host}"));
        cluster.crash(host, Some(&mut self.random));
        cluster.hosts[host].disk.repair();
        let after = self.random.millis(20..1500);
        self.scheduled.push((now + after, Action::Restart(host)));
    }

    /// Executes a pending disk loss. The machine restarts with an empty disk, and joins as a new store.
    fn lose_disk(&mut self, cluster: &mut Cluster<'_>, now: Duration) {
        let Some(until) = self.disk_loss_deadline.take() else { return };
        let candidates = dispensable(cluster);
        if candidates.is_empty() {
            self.disk_loss_deadline = (now < until).then_some(until);
            return;
        }
        let host = *self.random.pick(&candidates);
        self.count(FaultKind::LoseDisk);
        self.recorder.note(&format!("{now:?} disk lost {host}"));
        tracing::info!(?now, host, "a disk is lost");
        cluster.lose_disk(host);
        let after = self.fault_duration();
        self.scheduled.push((now + after, Action::Restart(host)));
    }

    /// Partitions the nodes into two sides. Each client is on one side or reaches both.
    fn partition_halves(&mut self, cluster: &Cluster<'_>, now: Duration) {
        let hosts: Vec<(String, bool)> =
            cluster.hosts.iter().map(|host| (host.name.clone(), self.random.chance(50))).collect();
        let mut links = Vec::new();
        for (at, (a, side)) in hosts.iter().enumerate() {
            let others = hosts[at + 1..].iter().filter(|(_, other)| other != side);
            links.extend(others.map(|(b, _)| (a.clone(), b.clone())));
        }
        let clients = cluster.clients.iter().copied();
        for client in clients.filter(|_| self.random.chance(60)).collect::<Vec<_>>() {
            let side = self.random.chance(50);
            let others = hosts.iter().filter(|(_, other)| *other != side);
            links.extend(others.map(|(host, _)| (host.clone(), client.to_owned())));
        }
        let end = now + self.fault_duration();
        self.cut(cluster, links, end);
    }

    /// Restarts all machines a few times in quick succession, so that they crash during elections.
    fn restart_all(&mut self, cluster: &Cluster<'_>, now: Duration) {
        for host in 0..cluster.hosts.len() {
            let mut at = now;
            for _ in 0..self.random.within(1..6) {
                at += self.random.millis(1..300);
                self.scheduled.push((at, Action::Stop(host)));
                at += self.random.millis(5..150);
                self.scheduled.push((at, Action::Restart(host)));
            }
        }
    }

    /// Isolates one node and restarts the others, which must still honour the leases that they granted to it.
    fn cut_off_and_restart(&mut self, cluster: &Cluster<'_>, now: Duration) {
        let alone = self.host(cluster);
        let mut links = links_of(cluster, alone);
        links.retain(|(_, other)| !cluster.clients.contains(&other.as_str()));
        let end = now + self.fault_duration();
        self.cut(cluster, links, end);
        for host in (0..cluster.hosts.len()).filter(|host| *host != alone) {
            let at = now + self.random.millis(0..100);
            self.scheduled.push((at, Action::Stop(host)));
            self.scheduled.push((at + self.random.millis(5..150), Action::Restart(host)));
        }
    }

    /// Drops all packets from other nodes to one node, until its pending proposals have timed out.
    fn drop_inbound(&mut self, cluster: &Cluster<'_>, now: Duration) {
        let mut links = links_of(cluster, self.host(cluster));
        links.retain(|(_, other)| !cluster.clients.contains(&other.as_str()));
        for (deaf, other) in &links {
            cluster.sim.partition_oneway(other.as_str(), deaf.as_str());
        }
        self.scheduled.push((now + self.random.millis(3500..4000), Action::HealLinks(links)));
    }

    /// Isolates the placement leader, or that of the head. It keeps serving one client while the other client finds a
    /// new leader.
    fn cut_off_placement(&mut self, cluster: &Cluster<'_>, now: Duration) {
        let Some(leader) = self.aim_at_head(cluster).or_else(|| placement_leader(cluster)) else {
            return;
        };
        let spared = *self.random.pick(cluster.clients);
        let mut links = links_of(cluster, leader);
        links.retain(|(_, other)| other != spared);
        let end = now + self.random.millis(1500..6000);
        self.cut(cluster, links, end);
    }

    /// Injects a network fault.
    fn network_fault(&mut self, kind: FaultKind, cluster: &mut Cluster<'_>, now: Duration) {
        let host = self.host(cluster);
        let end = now + self.fault_duration();
        let mut links = links_of(cluster, host);
        // The dangerous case is a node that clients can reach but other nodes cannot.
        if kind != FaultKind::CutClient && self.random.chance(60) {
            links.retain(|(_, other)| !cluster.clients.contains(&other.as_str()));
        }
        match kind {
            FaultKind::Isolate => self.cut(cluster, links, end),
            FaultKind::Ring => self.cut(cluster, chords(cluster), end),
            FaultKind::CutClient => {
                let client = *self.random.pick(cluster.clients);
                links.retain(|(_, other)| other == client);
                self.cut(cluster, links, end);
            }
            FaultKind::OneWay => {
                let deaf = self.random.chance(50);
                for (a, b) in &links {
                    let (from, to) = if deaf { (b, a) } else { (a, b) };
                    cluster.sim.partition_oneway(from.as_str(), to.as_str());
                }
                self.scheduled.push((end, Action::HealLinks(links)));
            }
            FaultKind::Hold => {
                let link = self.random.pick(&links).clone();
                cluster.sim.hold(link.0.as_str(), link.1.as_str());
                self.scheduled.push((end, Action::HealLinks(vec![link])));
            }
            FaultKind::Slow => {
                let latency = self.random.millis(20..600);
                for (a, b) in &links {
                    cluster.sim.set_link_max_message_latency(a.as_str(), b.as_str(), latency);
                }
                self.scheduled.push((end, Action::ResetLatency(links)));
                self.stall(cluster, host, now);
            }
            FaultKind::Flap => {
                let link = self.random.pick(&links).clone();
                let left = self.random.within(4..20) as u32;
                self.scheduled.push((now, Action::Flap { link, left }));
            }
            _ => {
                let heal = self.shuffled(&links);
                self.scheduled.push((now, Action::Swizzle { cut: links, heal }));
            }
        }
    }

    /// Sometimes stalls a stage of `host`, for about as long as the node needs to notice it.
    fn stall(&mut self, cluster: &Cluster<'_>, host: usize, now: Duration) {
        if self.random.chance(50) {
            cluster.hosts[host].clock.set_stall(Some(*self.random.pick(&Stall::ALL)));
            self.scheduled.push((now + self.random.millis(2800..6000), Action::EndStall(host)));
        }
    }

    fn shuffled(&mut self, links: &[(String, String)]) -> Vec<(String, String)> {
        let mut rest = links.to_vec();
        let mut order = Vec::new();
        while !rest.is_empty() {
            order.push(rest.swap_remove(self.random.below(rest.len() as u64) as usize));
        }
        order
    }

    /// Cuts `links` until `end`. Packets are either dropped, which breaks their connections, or delayed, as by TCP
    /// retransmission.
    fn cut(&mut self, cluster: &Cluster<'_>, links: Vec<(String, String)>, end: Duration) {
        let lost = self.random.chance(50);
        for (a, b) in &links {
            match lost {
                true => cluster.sim.partition(a.as_str(), b.as_str()),
                false => cluster.sim.hold(a.as_str(), b.as_str()),
            }
        }
        self.scheduled.push((end, Action::HealLinks(links)));
    }

    fn run_due(&mut self, cluster: &mut Cluster<'_>, now: Duration) {
        let (due, later) = self.scheduled.drain(..).partition(|(at, _)| *at <= now);
        self.scheduled = later;
        let due: Vec<(Duration, Action)> = due;
        for (_, action) in due {
            self.run_action(action, cluster, now);
        }
    }

    fn run_action(&mut self, action: Action, cluster: &mut Cluster<'_>, now: Duration) {
        match action {
            Action::Stop(host) if cluster.is_up(host) => {
                let power = self.random.chance(50);
                cluster.crash(host, power.then_some(&mut self.random));
            }
            Action::Stop(_) => {}
            Action::Restart(host) => {
                cluster.hosts[host].disk.repair();
                cluster.restart(host);
            }
            Action::HealLinks(links) => links.iter().for_each(|link| heal_link(cluster, link)),
            Action::ResetLatency(links) => self.reset_latency(cluster, &links),
            Action::Resume(host) => cluster.hosts[host].clock.resume(),
            Action::EndStall(host) => cluster.hosts[host].clock.set_stall(None),
            Action::ResetWallClock(host) => cluster.hosts[host].clock.set_wall(0),
            Action::RepairDisk(host) => cluster.hosts[host].disk.repair(),
            Action::Swizzle { mut cut, mut heal } => {
                match (cut.pop(), heal.last()) {
                    (Some((a, b)), _) => cluster.sim.partition(a.as_str(), b.as_str()),
                    (None, Some(_)) => {
                        heal.pop().iter().for_each(|link| heal_link(cluster, link));
                    }
                    (None, None) => return,
                }
                let at = now + self.random.millis(20..1500);
                self.scheduled.push((at, Action::Swizzle { cut, heal }));
            }
            Action::Flap { link, left } => {
                match left % 2 {
                    0 if left > 0 => cluster.sim.partition(link.0.as_str(), link.1.as_str()),
                    _ => heal_link(cluster, &link),
                }
                if left > 0 {
                    let at = now + self.random.millis(20..600);
                    self.scheduled.push((at, Action::Flap { link, left: left - 1 }));
                }
            }
        }
    }

    fn reset_latency(&self, cluster: &Cluster<'_>, links: &[(String, String)]) {
        for (a, b) in links {
            let usual = Duration::from_millis(5);
            cluster.sim.set_link_max_message_latency(a.as_str(), b.as_str(), usual);
        }
    }
}

fn heal_link(cluster: &Cluster<'_>, (a, b): &(String, String)) {
    cluster.sim.release(a.as_str(), b.as_str());
    cluster.sim.repair(a.as_str(), b.as_str());
}

/// The links of one node, to nodes and clients.
fn links_of(cluster: &Cluster<'_>, host: usize) -> Vec<(String, String)> {
    let own = &cluster.hosts[host].name;
    let others = cluster.hosts.iter().map(|other| other.name.as_str()).filter(|other| other != own);
    let mut others: Vec<&str> = others.collect();
    others.extend_from_slice(cluster.clients);
    others.into_iter().map(|other| (own.clone(), other.to_owned())).collect()
}

fn all_links(cluster: &Cluster<'_>) -> Vec<(String, String)> {
    (0..cluster.hosts.len()).flat_map(|host| links_of(cluster, host)).collect()
}

/// Links between nodes that are not neighbours in a ring. With three nodes, one link.
fn chords(cluster: &Cluster<'_>) -> Vec<(String, String)> {
    let count = cluster.hosts.len();
    let name = |host: usize| cluster.hosts[host].name.clone();
    let mut links = Vec::new();
    for a in 0..count {
        for b in a + 1..count {
            let apart = (b - a).min(count - (b - a));
            if apart > 1 || (count == 3 && (a, b) == (0, 1)) {
                links.push((name(a), name(b)));
            }
        }
    }
    links
}

/// The number of snapshots that each node has installed in its current incarnation.
fn installed(cluster: &Cluster<'_>) -> Vec<Option<u64>> {
    cluster.hosts.iter().map(|host| Some(host.multi()?.snapshots_installed())).collect()
}

fn head_leader(cluster: &Cluster<'_>) -> Option<usize> {
    let name: Name = Name::DEFAULT.parse().ok()?;
    let mut heads = cluster.hosts.iter().map(|host| host.multi()?.replica_for_key(name.start()));
    heads.position(|head| head.is_some_and(|head| head.leader().is_self))
}

fn placement_leader(cluster: &Cluster<'_>) -> Option<usize> {
    let leads = |host: &std::sync::Arc<crate::cluster::host::Host>| {
        let replica = host.multi()?.replica(cribwork_types::RangeId::PLACEMENT)?;
        replica.leader().is_self.then_some(())
    };
    cluster.hosts.iter().position(|host| leads(host).is_some())
}
