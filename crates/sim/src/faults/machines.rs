//! Makes each machine do what the operator has asked for: join, stop, start, restart in a loop, or fill its disk.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::random::Random;
use crate::traffic::operator::{Duty, Site, Stage};

/// What a full disk has left.
const FULL_DISK_BYTES: u64 = 1 << 20;
/// How long a node in a restart loop lives, in milliseconds.
const LIFE_MS: std::ops::Range<u64> = 200..2500;
/// How long it is then down: for less than the shortest `repair_after`.
const RESTART_DELAY_MS: std::ops::Range<u64> = 500..3000;
/// After this time, a supervisor kills a node that is still stopping.
const STOP_MAX: Duration = Duration::from_secs(15);

/// What has been done to one machine.
#[derive(Clone, Copy, Default)]
struct Applied {
    duty: Duty,
    is_full: bool,
    /// When a looping node is next killed or started, or a stopping one is killed.
    due: Duration,
}

pub(crate) struct Machines {
    random: Random,
    applied: Vec<Applied>,
}

impl Machines {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed, 10), applied: Vec::new() }
    }

    pub(crate) fn step(&mut self, cluster: &mut Cluster<'_>, site: &mut Site) {
        for _ in cluster.hosts.len()..site.machines.len() {
            cluster.join();
        }
        update_join_lists(cluster, site);
        self.applied.resize(site.machines.len(), Applied::default());
        for (at, machine) in site.machines.iter_mut().enumerate() {
            let host = cluster.hosts[at].clone();
            machine.store = machine.store.or_else(|| host.store());
            // The end of another fault repairs the disk, so it is filled again in each step.
            if machine.is_full {
                host.disk.set_available_bytes(FULL_DISK_BYTES);
            } else if self.applied[at].is_full {
                host.disk.repair();
            }
            self.applied[at].is_full = machine.is_full;
            if machine.duty != self.applied[at].duty {
                self.begin(cluster, at, machine.duty);
            }
            self.go_on(cluster, at);
            // No fault injector restarts a node any more.
            if site.stage > Stage::Commands {
                cluster.restart(at);
            }
        }
    }

    fn begin(&mut self, cluster: &mut Cluster<'_>, at: usize, duty: Duty) {
        let host = cluster.hosts[at].clone();
        let was_stopping = self.applied[at].duty == Duty::Stopped;
        self.applied[at].duty = duty;
        self.applied[at].due = cluster.now();
        host.set_switched_off(duty != Duty::Running);
        match duty {
            Duty::Stopped => {
                host.request_shutdown();
                self.applied[at].due += STOP_MAX;
            }
            Duty::Running => {
                if was_stopping && cluster.is_up(at) {
                    cluster.crash(at, None);
                }
                cluster.restart(at);
            }
            Duty::Killed | Duty::Looping => {}
        }
    }

    fn go_on(&mut self, cluster: &mut Cluster<'_>, at: usize) {
        let now = cluster.now();
        let host = cluster.hosts[at].clone();
        let applied = &mut self.applied[at];
        let is_due = now >= applied.due;
        match (applied.duty, cluster.is_up(at)) {
            (Duty::Killed, true) => cluster.crash(at, None),
            (Duty::Stopped, true) if is_due || host.has_shut_down() => cluster.crash(at, None),
            (Duty::Looping, true) if is_due => {
                cluster.crash(at, None);
                applied.due = now + self.random.millis(RESTART_DELAY_MS);
            }
            (Duty::Looping, false) if is_due => {
                cluster.sim.bounce(host.name.as_str());
                applied.due = now + self.random.millis(LIFE_MS);
            }
            _ => {}
        }
    }
}

/// Names all machines in the join list of a new node, and of one whose list names only removed ones. Other lists stay
/// as they are, because operators rarely keep them current.
fn update_join_lists(cluster: &Cluster<'_>, site: &Site) {
    for (at, host) in cluster.hosts.iter().enumerate() {
        let listed = &site.machines[..host.join_count.load(Ordering::Relaxed)];
        let is_useless = listed.iter().enumerate().all(|(other, it)| other == at || it.is_removed);
        if is_useless || site.machines[at].store.is_none() && at >= listed.len() {
            host.join_count.store(site.machines.len(), Ordering::Relaxed);
        }
    }
}
