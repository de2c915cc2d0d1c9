//! One run, from the first step to the verdict.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cribwork_checker::{History, Op, Outcome};
use cribwork_types::{quirk, seeded};

use crate::checks::final_state;
use crate::checks::invariants::InvariantChecker;
use crate::checks::members::MemberChecker;
use crate::checks::residue::ResidueChecker;
use crate::cluster::Cluster;
use crate::entropy;
use crate::faults::Faults;
use crate::faults::machines::Machines;
use crate::faults::network::NetworkFaults;
use crate::plan::{NetworkFault, Plan};
use crate::recorder::Recorder;
use crate::report::{Found, Report};
use crate::traffic::operator::Stage;
use crate::traffic::{self, Phase, Shared, applications};

/// Simulated time limit for bootstrapping the cluster and loading the initial data.
const SETUP_MAX: Duration = Duration::from_secs(60);
/// Simulated time limit for an operator's review and cleanup, whose steps have their own limits.
const OPERATOR_MAX: Duration = Duration::from_secs(1800);
/// Simulated time limit for every worker to make progress after all faults are healed.
const RECOVERY_MAX: Duration = Duration::from_secs(60);
/// Simulated time limit for drains and decommissions to finish, and for the final reads.
const FINAL_MAX: Duration = Duration::from_secs(120);
/// Simulated time limit for replicas to converge and locks to be resolved.
const SETTLE_MAX: Duration = Duration::from_secs(120);
/// How long all range epochs must stay unchanged for the cluster to count as settled.
const REST: Duration = Duration::from_secs(4);
/// Interval between checks of whether the cluster has settled.
const SETTLE_PERIOD: Duration = Duration::from_millis(200);
/// Interval between checks of whether the wanted checkers have reported.
const POLL_PERIOD: Duration = Duration::from_millis(250);

/// Runs `plan`. A process can run only one plan at a time, and should run only one in all. A panic in a node ends the
/// simulation and counts as a violation.
///
/// # Errors
/// If a disk cannot be created.
pub fn run(plan: &Plan) -> anyhow::Result<Report> {
    simulate(plan, false, &[])
}

/// Like [`run`], but stops when the first invariant is violated. The report's first violation is the same.
///
/// # Errors
/// If a disk cannot be created.
pub fn run_until_violation(plan: &Plan) -> anyhow::Result<Report> {
    simulate(plan, true, &[])
}

/// Like [`run`], but stops once all of `checkers` have reported a violation, unless that list is empty. The history of
/// a stopped run is not checked, because it lacks the operations in flight.
///
/// # Errors
/// If a disk cannot be created.
#[doc(hidden)]
pub fn run_until_reported(plan: &Plan, checkers: &[&str]) -> anyhow::Result<Report> {
    simulate(plan, false, checkers)
}

fn simulate(plan: &Plan, fail_fast: bool, wanted: &[&str]) -> anyhow::Result<Report> {
    let begun = Instant::now();
    entropy::seed(plan.seed);
    seeded::put_in(plan.bug);
    plan.layout().enter();
    let recorder = Recorder::default();
    let limit = SETUP_MAX + plan.duration + OPERATOR_MAX + RECOVERY_MAX + FINAL_MAX + SETTLE_MAX;
    let cluster = Cluster::new(plan, limit * 2)?;
    let mut run = Run {
        shared: Shared::new(plan, recorder.clone(), cluster.links.clone()),
        invariants: InvariantChecker::default(),
        faults: Faults::new(plan, &recorder, Duration::ZERO),
        machines: Machines::new(plan.seed),
        members: MemberChecker::default(),
        residue: ResidueChecker::default(),
        cluster,
        recorder,
        ranges: 0,
        panicked: false,
        fail_fast,
        wanted,
        next_poll: Duration::ZERO,
        stopped: false,
    };
    traffic::start(&mut run.cluster.sim, plan, &run.shared);
    if plan.has_lease_outages() {
        traffic::etcd::start_lease_outages(&mut run.cluster.sim, run.shared.clone());
    }
    if plan.has_lease_churn() {
        traffic::etcd::start_lease_churn(&mut run.cluster.sim, run.shared.clone());
    }
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run.phases(plan))) {
        run.panicked = true;
        run.invariants.found("panic", text_of(&*panic));
    }
    seeded::put_in(None);
    Ok(run.report(plan, begun))
}

fn text_of(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .unwrap_or_else(|| "a panic without a message".to_owned())
}

/// The violations that the nodes' own checks have counted.
fn found_by_nodes(coverage: &BTreeMap<String, u64>) -> Vec<Found> {
    let mut violations = Vec::new();
    if coverage.contains_key("cribwork_verify_differing") {
        let what = "a consistency check found inconsistent replicas".to_owned();
        violations.push(Found { checker: "verify".into(), what });
    }
    if coverage.contains_key("cribwork_raft_invariant_violations") {
        let what = "a replica stopped at a violated invariant of apply".to_owned();
        violations.push(Found { checker: "apply".into(), what });
    }
    violations
}

struct Run<'s> {
    shared: Arc<Shared>,
    invariants: InvariantChecker,
    faults: Faults,
    machines: Machines,
    members: MemberChecker,
    residue: ResidueChecker,
    cluster: Cluster<'s>,
    recorder: Recorder,
    ranges: u64,
    panicked: bool,
    fail_fast: bool,
    /// The checkers whose violations stop the run.
    wanted: &'s [&'s str],
    next_poll: Duration,
    /// Whether they have all reported.
    stopped: bool,
}

impl Run<'_> {
    fn phases(&mut self, plan: &Plan) {
        let shared = self.shared.clone();
        let network = NetworkFaults::new(plan, &self.cluster, &shared);
        if !self.until("set-up", SETUP_MAX, || shared.phase() >= Phase::Load) {
            return;
        }
        self.load(plan, network);
        if plan.has_operator() && !self.await_operator() {
            return;
        }
        shared.enter(Phase::Recovery);
        let calm = || shared.unrecovered.load(std::sync::atomic::Ordering::Relaxed) == 0;
        if !self.until("liveness", RECOVERY_MAX, calm) {
            return;
        }
        shared.enter(Phase::Final);
        if self.until("liveness", FINAL_MAX, || shared.phase() == Phase::Done) {
            self.settle();
        }
    }

    /// Lets the operator review the cluster and clean up. Returns false if the run must end.
    fn await_operator(&mut self) -> bool {
        let shared = self.shared.clone();
        shared.site.lock().stage = Stage::Review;
        let is_done =
            self.until("liveness", OPERATOR_MAX, || shared.site.lock().stage == Stage::Done);
        // An operator that gives up leaves nodes stopped, and operations in flight that no checker may judge.
        self.stopped = self.stopped || !shared.operator.lock().violations().is_empty();
        for range in shared.site.lock().ranges.keys().filter(|_| self.stopped) {
            tracing::info!(
                "range {range}: {}",
                final_state::describe_replicas(&self.cluster, *range)
            );
        }
        is_done && !self.stopped
    }

    /// Advances the simulation by one tick. Returns false if the run must end.
    fn step(&mut self) -> bool {
        self.stopped = self.stopped || self.have_wanted_reported();
        if self.stopped || (self.fail_fast && !self.invariants.found.is_empty()) {
            return false;
        }
        if let Err(error) = self.cluster.step() {
            self.invariants.found("simulator", error.to_string());
            return false;
        }
        self.invariants.step(&mut self.cluster, &self.recorder);
        let now = self.cluster.now();
        self.faults.handle_fatal_errors(&mut self.cluster, now);
        if self.shared.has_operator {
            let site = &mut *self.shared.site.lock();
            self.machines.step(&mut self.cluster, site);
            for harm in self.members.step(&mut self.cluster, site) {
                self.invariants.found("no-harm", harm);
            }
            self.residue.step(&self.cluster, site);
        }
        true
    }

    fn have_wanted_reported(&mut self) -> bool {
        if self.wanted.is_empty() {
            return false;
        }
        // The invariants count at once, because a node may panic soon after it has violated one.
        let mut polled = Vec::new();
        if self.cluster.now() >= self.next_poll {
            self.next_poll = self.cluster.now() + POLL_PERIOD;
            polled = self.shared.violations();
            if self.wanted.iter().any(|name| matches!(*name, "verify" | "apply")) {
                polled.extend(found_by_nodes(&self.coverage()));
            }
        }
        let found = || self.invariants.found.iter().chain(&polled);
        self.wanted.iter().all(|name| found().any(|it| it.checker == *name))
    }

    /// Steps until `reached` returns true. Returns false on a timeout, or if the run must end.
    fn until(&mut self, what: &str, limit: Duration, reached: impl Fn() -> bool) -> bool {
        let deadline = self.cluster.now() + limit;
        while !reached() {
            if !self.step() {
                return false;
            }
            if self.cluster.now() > deadline {
                let why = self.shared.last_error.lock().clone();
                self.invariants
                    .found(what, format!("timed out after {limit:?}; last error: {why}"));
                return false;
            }
        }
        true
    }

    fn load(&mut self, plan: &Plan, mut network: Option<NetworkFaults>) {
        let end = self.cluster.now() + plan.duration;
        self.faults = Faults::new(plan, &self.recorder, self.cluster.now());
        if plan.workers.overtaken > 0 {
            quirk::force(&["late-oracle"]);
        } else if plan.workers.skew > 0 {
            quirk::force(&["held-check", "short-check", "older-store"]);
        }
        quirk::put_to_work(&plan.quirks, plan.seed);
        // A call that hangs must not be saved by the end of the fault.
        let shared = self.shared.clone();
        let is_undecided = || plan.checks_progress() && shared.progress.lock().is_undecided(end);
        while (self.cluster.now() < end || is_undecided()) && self.step() {
            if let Some(order) = self.faults.step(&mut self.cluster) {
                self.shared.admin_ops.lock().push(order);
            }
            if let Some(network) = &mut network {
                network.step(&mut self.cluster);
                self.check_progress(plan);
            }
        }
        quirk::put_to_work(&[], 0);
        if let Some(network) = network {
            network.heal(&mut self.cluster);
        }
        self.faults.heal_all(&mut self.cluster);
    }

    fn check_progress(&mut self, plan: &Plan) {
        if !plan.checks_progress() {
            return;
        }
        let may_fail = plan.network_fault() != Some(NetworkFault::PlannedRestarts);
        if let Some(what) = self.shared.progress.lock().check(self.cluster.now(), may_fail) {
            self.invariants.found("progress", what);
        }
    }

    /// Waits until all replicas are equal, no lock is left and the placement driver has stopped moving replicas. Then
    /// checks the replicas' data.
    fn settle(&mut self) {
        let deadline = self.cluster.now() + SETTLE_MAX;
        let mut next = Duration::ZERO;
        let (mut shape, mut since) = (BTreeMap::new(), self.cluster.now());
        loop {
            if self.cluster.now() >= next {
                next = self.cluster.now() + SETTLE_PERIOD;
                let now = final_state::shape(&self.cluster);
                if now != shape {
                    (shape, since) = (now, self.cluster.now());
                }
                let unsettled = final_state::unsettled(&self.cluster).map(|why| {
                    let moving = self.cluster.now() < since + REST;
                    why.or(moving.then(|| "ranges keep changing".to_owned()))
                });
                match unsettled {
                    Ok(None) => break,
                    Ok(Some(why)) if self.cluster.now() > deadline => {
                        self.invariants
                            .found("settle", format!("timed out after {SETTLE_MAX:?}: {why}"));
                        break;
                    }
                    Ok(Some(_)) => {}
                    Err(error) => return self.invariants.found("settle", error.to_string()),
                }
            }
            if !self.step() {
                return;
            }
        }
        match final_state::inspect(&self.cluster, &self.recorder) {
            Ok((ranges, found)) => {
                self.ranges = ranges;
                self.invariants.found.extend(found);
            }
            Err(error) => self.invariants.found("settle", error.to_string()),
        }
    }

    /// The summed counters of all nodes and of the client-go model.
    fn coverage(&self) -> BTreeMap<String, u64> {
        let mut coverage = BTreeMap::new();
        for (name, count) in self.cluster.hosts.iter().flat_map(|host| host.counters()) {
            *coverage.entry(name).or_default() += count;
        }
        coverage.extend(self.shared.go_findings.coverage());
        coverage
    }

    /// An unfinished run lacks the calls in flight, so it is not checked.
    fn check_applications(&self) -> anyhow::Result<()> {
        if self.shared.phase() == Phase::Done {
            let archive = final_state::archive(&self.cluster)?;
            let deadlines = final_state::deadlines(&self.cluster)?;
            let feed = &mut *self.shared.feed.lock();
            self.shared.applications.lock().check(&archive, &deadlines, feed);
        }
        Ok(())
    }

    /// Checks the histories of all workloads. Returns how much each checker has checked, and the violations.
    fn check(&mut self, plan: &Plan, history: &mut History) -> (BTreeMap<String, u64>, Vec<Found>) {
        // This checker also compares the timestamps of ordinary transactions with real time.
        if !self.shared.one_shots.lock().is_empty() || plan.workers.overtaken > 0 {
            match final_state::archive(&self.cluster) {
                Ok(archive) => self.shared.one_shots.lock().check(history, &archive),
                Err(error) => self.invariants.found("dump", error.to_string()),
            }
        }
        if plan.has_applications()
            && let Err(error) = self.check_applications()
        {
            self.invariants.found("dump", error.to_string());
        }
        let dump = match final_state::dump(&self.cluster) {
            Ok(dump) => Some(applications::keys::others(&dump)),
            Err(error) => {
                self.invariants.found("dump", error.to_string());
                None
            }
        };
        let settled = self.shared.phase() == Phase::Done;
        let safe_point = final_state::safe_point(&self.cluster);
        let (mut checked, mut violations) =
            final_state::check_history(history, dump.as_ref().filter(|_| settled), safe_point);
        checked.insert("expiry".to_owned(), self.shared.expiry.lock().reads);
        violations.extend(self.shared.expiry.lock().violations());
        violations.extend(self.shared.one_shots.lock().report(&mut checked));
        violations.extend(self.shared.applications.lock().results.report(&mut checked));
        violations.extend(self.shared.backups.lock().report(&mut checked));
        violations.extend(self.shared.tenants.lock().report(&mut checked));
        violations.extend(self.shared.rows.lock().report(&mut checked));
        violations.extend(self.shared.operator.lock().report(&mut checked));
        violations.extend(self.shared.feed.lock().report(history, &mut checked));
        self.shared.progress.lock().report(&mut checked);
        if plan.has_etcd() {
            violations.extend(self.shared.etcd.lock().report(&mut checked));
        }
        (checked, violations)
    }

    fn report(mut self, plan: &Plan, begun: Instant) -> Report {
        let ops = self.recorder.len() as u64;
        let (mut history, mut trace, errors) = self.recorder.take();
        for host in &self.cluster.hosts {
            trace.note(&host.disk.syncs().to_be_bytes());
        }
        let (checked, found) = match self.stopped {
            true => (BTreeMap::new(), self.shared.violations()),
            false => self.check(plan, &mut history),
        };
        let mut violations = std::mem::take(&mut self.invariants.found);
        violations.extend(found);
        violations
            .extend(errors.into_iter().map(|what| Found { checker: "recorder".into(), what }));
        let broken = self.shared.go_findings.violations().into_iter();
        violations.extend(broken.map(|what| Found { checker: "client-go".into(), what }));
        let is_client = |op: &Op| !matches!(op, Op::Watermark { .. } | Op::Fingerprint { .. });
        let clients = history.operations().iter().filter(|operation| is_client(&operation.op));
        let unknown = clients.filter(|operation| operation.outcome == Outcome::Unknown).count();
        let simulated_s = self.cluster.now().as_secs_f64();
        let (elections, faults) = (self.invariants.elections(), self.faults.counts.clone());
        let (ranges, coverage) = (self.ranges, self.coverage());
        violations.extend(found_by_nodes(&coverage));
        // Dropping a simulation that has panicked would panic again. So would an unfinished commit of a tenant or a
        // probe, which is dropped outside its runtime and spawns a task.
        let has_local_tasks = plan.has_tenants()
            || plan.has_applications()
            || plan.network_fault().is_some()
            || plan.has_operator();
        if self.panicked || (has_local_tasks && self.shared.phase() != Phase::Done) {
            std::mem::forget(self.cluster);
        }
        Report {
            seed: plan.seed,
            bug: plan.bug.map(|bug| bug.name().to_owned()),
            trace_hash: format!("{:016x}", trace.hash()),
            simulated_s,
            wall_s: begun.elapsed().as_secs_f64(),
            ops,
            unknown: unknown as u64,
            faults,
            elections,
            ranges,
            coverage,
            checked,
            ok: violations.is_empty(),
            violations,
        }
    }
}
