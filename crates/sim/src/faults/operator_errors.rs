//! Operator errors: a disk restored from an older copy, a disk that runs twice, and a start with a wrong clock.
//!
//! Only errors that the cluster guarantees to detect are injected. A copy is used after every other node has seen the
//! original advance, or while the original is reachable. At most one node's clock disagrees with the others.

use std::time::Duration;

use crate::cluster::Cluster;
use crate::env::store::Store;
use crate::faults::disk_loss::dispensable;
use crate::plan::{BOOT_CLOCK_OFF_MS, FaultKind};
use crate::random::Random;

/// How long the cluster runs without faults before a copy is used, so that all peers persist the original's progress.
const AGE_MIN: Duration = Duration::from_secs(3);
/// Longest time that a pending copy delays other faults.
const PREPARATION_MAX: Duration = Duration::from_secs(15);
/// Time allowed for a duplicate to detect its running original.
const SEARCH_TIME: Duration = Duration::from_secs(1);
/// Offset when all clocks are ahead together, milliseconds. It is less than the workload's long TTL.
const ALL_AHEAD_MS: i64 = 2 * 3_600_000;

/// Hosts that are down, each with the delay until its restart.
pub(crate) type Restarts = Vec<(usize, Duration)>;

/// A disk copy that has not been used yet.
struct Pending {
    kind: FaultKind,
    host: usize,
    /// Absent for a duplicate that is copied at the moment of its start.
    copy: Option<Store>,
    /// The start of the current fault-free period.
    calm_since: Duration,
    deadline: Duration,
}

/// The operator errors in progress.
pub(crate) struct OperatorErrors {
    random: Random,
    pending: Option<Pending>,
    /// No other fault begins before this.
    quiet_until: Duration,
    /// The one host that starts with a wrong clock.
    clock_host: u64,
    /// When the wrong clocks are corrected.
    clocks_right_at: Option<Duration>,
}

impl OperatorErrors {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed, 6);
        let clock_host = random.next();
        Self {
            random,
            pending: None,
            quiet_until: Duration::ZERO,
            clock_host,
            clocks_right_at: None,
        }
    }

    /// Whether other faults have to wait.
    pub(crate) fn needs_quiet(&self, now: Duration) -> bool {
        self.pending.is_some() || now < self.quiet_until
    }

    /// Copies the disk of a random node, which may be stopped first.
    pub(crate) fn take_copy(&mut self, kind: FaultKind, cluster: &mut Cluster<'_>) -> Restarts {
        let (host, now) = (self.random.below(cluster.hosts.len() as u64) as usize, cluster.now());
        if cluster.hosts[host].disk.is_copy() || cluster.hosts[host].store().is_none() {
            return Vec::new();
        }
        let is_fresh = kind == FaultKind::DuplicateStore && self.random.chance(40);
        let is_stopped = !is_fresh && self.random.chance(50);
        if is_stopped {
            cluster.crash(host, None);
        }
        let copy = (!is_fresh).then(|| cluster.hosts[host].disk.copy());
        let deadline = now + PREPARATION_MAX;
        self.pending = Some(Pending { kind, host, copy, calm_since: now, deadline });
        is_stopped.then(|| (host, self.random.millis(20..400))).into_iter().collect()
    }

    /// Uses the pending copy if it is ready. `is_calm` means that no other fault is active.
    pub(crate) fn use_copy(
        &mut self,
        cluster: &mut Cluster<'_>,
        is_calm: bool,
    ) -> Option<(FaultKind, Restarts)> {
        let now = cluster.now();
        self.pending.take_if(|pending| now > pending.deadline);
        let pending = self.pending.as_mut()?;
        if !is_calm || !is_live_on_all_nodes(cluster, pending.host) {
            pending.calm_since = now;
            return None;
        }
        let is_ready = |pending: &mut Pending| {
            let is_aged = pending.copy.is_none() || now >= pending.calm_since + AGE_MIN;
            let is_lost = pending.kind == FaultKind::RestoreCopy;
            is_aged && (!is_lost || dispensable(cluster).contains(&pending.host))
        };
        let Pending { kind, host, copy, .. } = self.pending.take_if(is_ready)?;
        let Some(copy) = copy else {
            cluster.start_duplicate(cluster.hosts[host].disk.copy());
            self.quiet_until = now + SEARCH_TIME;
            return Some((kind, Vec::new()));
        };
        // With all other nodes down, the copy passes its startup check, and only their persisted state can stop it.
        let mut restarts = Restarts::new();
        if self.random.chance(60) {
            let outage = *self.random.pick(&[300, 7_000]);
            for other in 0..cluster.hosts.len() {
                cluster.crash(other, Some(&mut self.random));
                restarts.push((other, self.random.millis(outage..outage + 500)));
            }
        }
        if kind == FaultKind::RestoreCopy {
            cluster.crash(host, None);
            cluster.hosts[host].disk.restore(copy);
            restarts.push((host, self.random.millis(20..200)));
        } else {
            cluster.start_duplicate(copy);
        }
        Some((kind, restarts))
    }

    /// Stops one node, or all, to restart with a wrong wall clock. Does nothing while a clock is already wrong.
    pub(crate) fn set_clocks_wrong(&mut self, cluster: &mut Cluster<'_>) -> Option<Restarts> {
        if self.clocks_right_at.is_some() {
            return None;
        }
        self.clocks_right_at = Some(cluster.now() + self.random.millis(2_000..8_000));
        let (count, off) = (cluster.hosts.len(), BOOT_CLOCK_OFF_MS as i64);
        let one = self.clock_host as usize % count;
        let (hosts, off_ms) = match self.random.below(5) {
            0 => (0..count, ALL_AHEAD_MS),
            1 => (one..one + 1, -off),
            _ => (one..one + 1, off),
        };
        let stop = |host: usize| {
            cluster.crash(host, None);
            cluster.hosts[host].clock.set_wall(off_ms);
            (host, self.random.millis(20..400))
        };
        Some(hosts.map(stop).collect())
    }

    /// Corrects the clocks when that is due, and stops a duplicate that was rejected.
    pub(crate) fn clean_up(&mut self, cluster: &mut Cluster<'_>) {
        if self.clocks_right_at.take_if(|at| *at <= cluster.now()).is_some() {
            cluster.hosts.iter().for_each(|host| host.clock.set_wall(0));
        }
        if cluster
            .duplicate
            .as_ref()
            .is_some_and(|duplicate| duplicate.fatal().is_some() && duplicate.multi().is_some())
        {
            cluster.stop_duplicate();
        }
    }
}

/// Whether every node is up and considers the store of `host` live.
fn is_live_on_all_nodes(cluster: &Cluster<'_>, host: usize) -> bool {
    let Some(store) = cluster.hosts[host].store() else { return false };
    let is_live = |multi: cribwork_multiraft::MultiRaft| multi.store_is_live(store);
    cluster.hosts.iter().all(|other| !other.disk.is_copy() && other.multi().is_some_and(is_live))
}
