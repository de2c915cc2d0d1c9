//! Derives a verdict from a survey. No I/O.
//!
//! Each fault is reported once, by its cause. For example, all peers of a dead store lose contact with it, but that is
//! not a second problem.

mod encryption;
mod links;
mod outlook;
mod ports;
mod stalls;

use std::collections::BTreeSet;

use cribwork_placement::StoreState;
use cribwork_proto::cribwork::admin::NodeInfo;
use cribwork_proto::cribwork::monitor::NodeReport;

use super::UNREACHABLE;
use super::survey::{Contact, NoAnswer, Survey, store_of};
use super::verdict::{Health, Problem, ProblemKind as Kind, Verdict};

/// Maximum number of ids in one message.
const LISTED_MAX: usize = 8;

/// The number of nodes, and of replicas, that survive two failures.
const FOR_TWO_FAILURES: u64 = 5;

const CHECK_NETWORK: &str =
    "check the network between the nodes; `cribwork nodes` lists their addresses";
const RESTORE_QUORUM: &str =
    "start the stopped nodes; if they are permanently lost, see `cribwork store recover --help`";

const CHECK_SILENT: &str = "check the machines and logs of the nodes that time out: they may be paused, \
     cut off or blocked by their disks; only if they are permanently lost, see `cribwork store recover --help`";

/// Says whether the surveyed cluster can serve, and what is wrong with it.
pub fn judge(survey: &Survey) -> Health {
    let mut stores = survey.listed();
    stores.retain(|node| node.state != StoreState::Decommissioned.name());
    let (problems, warnings, notes) = Default::default();
    let mut judge = Judge { survey, stores, problems, warnings, notes };
    if survey.cluster().is_none() {
        judge.no_cluster();
        return judge.conclude();
    }
    judge.stalls(true);
    let mut stores = judge.stores.clone();
    stores.retain(|node| !judge.concerns(node.store));
    stores.iter().for_each(|node| judge.address(node));
    // The stores that have passed so far: only their reports, and only reports about them, add anything.
    let present = stores.iter().map(|node| node.store).filter(|store| !judge.concerns(*store));
    let present: BTreeSet<u64> = present.collect();
    let reports: Vec<&NodeReport> = present.iter().filter_map(|it| survey.report(*it)).collect();
    let connected = judge.cut_off(&reports, &present);
    for report in &reports {
        if connected.contains(&store_of(report)) {
            judge.network(report, &connected);
        }
        judge.machine(report);
        judge.replicas(report);
    }
    judge.stalls(false);
    judge.links(&reports);
    judge.placement();
    judge.ranges();
    reports.iter().for_each(|report| judge.readiness(report));
    survey.contacts.iter().filter(|it| it.is_endpoint).for_each(|it| judge.endpoint(it));
    judge.add_notes();
    judge.note_resigned();
    judge.outlook(&reports);
    judge.conclude()
}

struct Judge<'s> {
    survey: &'s Survey,
    /// All but the decommissioned ones.
    stores: Vec<NodeInfo>,
    problems: Vec<Problem>,
    warnings: Vec<Problem>,
    notes: Vec<String>,
}

impl Judge<'_> {
    fn add(&mut self, kind: Kind, store: Option<u64>, message: String, hint: impl Into<String>) {
        self.problems.push(Problem { kind, store, subject: None, message, hint: hint.into() });
    }

    fn concerns(&self, store: u64) -> bool {
        self.problems.iter().any(|problem| problem.store == Some(store))
    }

    fn has(&self, kind: Kind, store: u64) -> bool {
        self.problems.iter().any(|problem| problem.kind == kind && problem.store == Some(store))
    }

    /// No member of a cluster has answered.
    fn no_cluster(&mut self) {
        let contacts = &self.survey.contacts;
        if contacts.iter().any(|contact| contact.answer.is_ok()) {
            let message = "not initialised: no endpoint is a member of a cluster".to_owned();
            let hint = "when all nodes of the --join list run, run `cribwork init` once";
            self.add(Kind::NotInitialised, None, message, hint);
            return contacts.iter().for_each(|contact| self.refused_to_join(contact));
        }
        let first = contacts.first().and_then(|it| Some((&it.address, it.answer.as_ref().err()?)));
        let message = match first {
            Some((address, why)) => format!("no node answers ({address}: {why})"),
            None => "no endpoint is given".to_owned(),
        };
        let hint = match first {
            Some((_, NoAnswer::NotANode)) => {
                "--endpoints takes the gRPC port (--listen, 20160 by default), not the HTTP port"
            }
            Some((_, NoAnswer::TimedOut)) => "check the node's process, and firewalls on the way",
            _ => "start a node with `cribwork start`, or name a running one with --endpoints",
        };
        self.add(Kind::NoNode, None, message, hint);
    }

    fn refused_to_join(&mut self, contact: &Contact) {
        let Ok(report) = &contact.answer else { return };
        if !report.join_refusal.is_empty() {
            let address = &contact.address;
            let message = format!("the node at {address} cannot join: {}", report.join_refusal);
            let hint =
                format!("check its --advertise: `cribwork node-config --endpoints {address}`");
            self.add(Kind::NotMember, None, message, hint);
        }
    }

    /// Whether a store runs, once, at the address that it advertises.
    fn address(&mut self, node: &NodeInfo) {
        let (survey, id, address) = (self.survey, node.store, &node.address);
        let copies = survey.members().filter(|(_, report)| store_of(report) == id);
        let copies: Vec<(&str, &NodeReport)> = copies.collect();
        if let Some(((one, first), rest)) = copies.split_first()
            && let Some((other, _)) = rest.iter().find(|(_, it)| it.instance != first.instance)
        {
            let message = format!("store {id} runs twice, at {one} and at {other}");
            let hint = "stop the node that runs on a copy of the data directory";
            return self.add(Kind::DuplicateStore, Some(id), message, hint);
        }
        let fix = format!(
            "restart it with an --advertise address of its own that nodes and clients can reach; \
             `cribwork node-config {id}` shows the current one"
        );
        if survey.answers_at_its_address(node) {
            if node.state == UNREACHABLE {
                let message = format!("the placement leader cannot reach store {id} at {address}");
                self.add(Kind::Unreachable, Some(id), message, fix);
            } else if survey.report(id).is_some_and(|report| report.stopping) {
                let message = format!("store {id} is stopping");
                self.add(Kind::Stopping, Some(id), message, "start it again: `cribwork start`");
            }
            return;
        }
        let answer = survey.contact(address).map(|contact| &contact.answer);
        let other = survey.store_at(address);
        let why = match (other, answer) {
            (Some(other), _) => format!("store {other} answers there"),
            (None, Some(Ok(_))) => "a node outside this cluster answers there".to_owned(),
            (None, Some(Err(why))) => why.to_string(),
            (None, None) => "not asked".to_owned(),
        };
        if survey.runs(node) {
            // With only heartbeats to go by, it may also have died or hung a moment ago.
            let is_proven = survey.report(id).is_some() || node.state == UNREACHABLE;
            let fix =
                if is_proven { fix } else { format!("check its process and network, or {fix}") };
            let kind = if other.is_some() { Kind::DuplicateAddress } else { Kind::Unreachable };
            let message = format!("store {id} runs, but does not answer at {address} ({why})");
            return self.add(kind, Some(id), message, fix);
        }
        let hint = match node.state == StoreState::Decommissioning.name() {
            true => format!("`cribwork decommission {id}` waits until its replicas are replaced"),
            false if matches!(answer, Some(Err(NoAnswer::TimedOut))) => format!(
                "check its machine, and read its log: it may be paused, cut off or blocked by its disk; \
                 if it is permanently lost, run `cribwork decommission {id}`"
            ),
            false => {
                format!(
                    "start its node; if it is permanently lost, run `cribwork decommission {id}`"
                )
            }
        };
        self.add(Kind::Down, Some(id), format!("store {id} is down ({address}: {why})"), hint);
    }

    /// Reports each store that receives nothing from any other, unless that is true of half or more. Returns the
    /// remaining stores.
    fn cut_off(&mut self, reports: &[&NodeReport], present: &BTreeSet<u64>) -> BTreeSet<u64> {
        let is_alone = |report: &&&NodeReport| {
            let silent = report.silent_peers.iter().filter(|peer| present.contains(peer));
            silent.count() + 1 == present.len()
        };
        let mut alone: BTreeSet<u64> =
            reports.iter().filter(is_alone).map(|it| store_of(it)).collect();
        if alone.len() * 2 >= present.len() {
            alone.clear();
        }
        for id in &alone {
            let message = format!("store {id} is cut off from the other stores");
            self.add(Kind::Disconnected, Some(*id), message, CHECK_NETWORK);
        }
        present - &alone
    }

    /// Checks that a store is in contact with the `present` ones and with the placement leader.
    fn network(&mut self, report: &NodeReport, present: &BTreeSet<u64>) {
        let id = store_of(report);
        let among = |peers: &[u64]| -> Vec<u64> {
            peers.iter().copied().filter(|peer| present.contains(peer)).collect()
        };
        let (silent, unstable) = (among(&report.silent_peers), among(&report.unstable_peers));
        let is_down = |node: &NodeInfo| node.store == id && node.state == StoreState::Down.name();
        let hint = CHECK_NETWORK;
        let level = self.survey.placement.as_ref().map_or(0, |view| view.status.feature_level);
        // A build that does not report its level has 0 here.
        if (1..level).contains(&report.feature_level) && self.stores.iter().any(is_down) {
            let message = format!(
                "store {id} runs a build of feature level {}, but the cluster is at level {level}",
                report.feature_level
            );
            let hint =
                "restart it with the build of the other nodes; `cribwork version` lists them";
            self.add(Kind::Disconnected, Some(id), message, hint);
        } else if !unstable.is_empty() {
            let message =
                format!("store {id} keeps losing contact with {}", ids("store", &unstable));
            self.add(Kind::UnstableNetwork, Some(id), message, hint);
        } else if !silent.is_empty() {
            let message = format!("store {id} does not hear {}", ids("store", &silent));
            self.add(Kind::Disconnected, Some(id), message, hint);
        } else if self.survey.placement.is_some() && self.stores.iter().any(is_down) {
            let message = format!("store {id} runs, but its heartbeats do not reach placement");
            self.add(Kind::Disconnected, Some(id), message, hint);
        }
    }

    /// Checks a store's disk and clock.
    fn machine(&mut self, report: &NodeReport) {
        let id = store_of(report);
        // An older build does not report this itself, so the placement leader's list counts too.
        if report.node.iter().chain(&self.stores).any(|node| node.store == id && node.disk_full) {
            let message = format!("the disk of store {id} is full");
            let hint = "free space there, delete keys or add a node; `cribwork nodes` shows usage";
            self.add(Kind::DiskFull, Some(id), message, hint);
        }
        if report.wrong_clock {
            let message = format!("the wall clock of store {id} is wrong");
            let hint = "set that machine's clock; `timedatectl` shows whether it is synchronised";
            self.add(Kind::WrongClock, Some(id), message, hint);
        }
    }

    /// Replicas on a store that are behind their leaders, or differ from them.
    fn replicas(&mut self, report: &NodeReport) {
        let id = store_of(report);
        let lagging = self.survey.members().flat_map(|(_, leader)| &leader.lagging);
        let ranges: BTreeSet<u64> =
            lagging.filter(|it| it.store == id).map(|it| it.range).collect();
        let ranges: Vec<u64> = ranges.into_iter().collect();
        if !ranges.is_empty() && !self.has(Kind::Disconnected, id) {
            let message = format!("store {id} does not keep up with {}", ids("range", &ranges));
            let hint = format!(
                "read its log; if it does not catch up, add a node and run `cribwork decommission {id}`"
            );
            self.add(Kind::Lagging, Some(id), message, hint);
        }
        if report.differing > 0 {
            let replicas = count(report.differing, "replica");
            let message = format!("store {id} has {replicas} with inconsistent data");
            self.add(Kind::Differing, Some(id), message, "`cribwork verify` names the ranges");
        }
    }

    fn placement(&mut self) {
        let survey = self.survey;
        let remembered = survey.members().map(|(_, report)| &report.placement_stores);
        let current = survey.placement.iter().map(|view| &view.status.placement_stores);
        let members =
            current.chain(remembered).find(|it| !it.is_empty()).cloned().unwrap_or_default();
        let down: Vec<u64> =
            members.iter().copied().filter(|it| self.has(Kind::Down, *it)).collect();
        if !members.is_empty() && down.len() * 2 >= members.len() {
            let (left, all) = (members.len() - down.len(), members.len());
            let message =
                format!("no quorum: only {left} of placement's {all} stores can be reached");
            self.add(Kind::NoQuorum, None, message, RESTORE_QUORUM);
        } else if survey.placement.is_none() {
            let hint = "an election takes about a second; if this persists, check that a majority of \
                        the nodes run and reach each other (`cribwork nodes`)";
            self.add(Kind::NoPlacementLeader, None, "placement has no leader".to_owned(), hint);
        }
    }

    fn ranges(&mut self) {
        let Some(view) = &self.survey.placement else { return };
        let of_all = |some: u64| format!("{some} of {}", count(view.status.ranges, "range"));
        let without_quorum = self.survey.figures().map_or(0, |figures| figures.without_quorum);
        let is_any_down = self.problems.iter().any(|problem| problem.kind == Kind::Down);
        if without_quorum > 0 && is_any_down {
            let message = format!("no quorum in {}", of_all(without_quorum));
            self.add(Kind::NoQuorum, None, message, RESTORE_QUORUM);
        } else if view.status.leaderless > 0 {
            let message = format!("no leader in {}", of_all(view.status.leaderless));
            let hint = "`cribwork ranges` lists them, with the stores of their replicas";
            self.add(Kind::Leaderless, None, message, hint);
        }
        if view.status.under_replicated > 0 {
            let ranges = of_all(view.status.under_replicated);
            let message = format!("too few working replicas in {ranges}");
            let hint = "`cribwork ranges` lists them; `cribwork explain range ID` shows the repair";
            self.add(Kind::UnderReplicated, None, message, hint);
            return;
        }
        // The figures of ranges leave out the placement group, which may wait for a node in another zone.
        let factor = self.survey.figures().map_or(0, |it| it.replication_factor as usize);
        let members = view.status.placement_stores.len();
        let leaving = [StoreState::Decommissioning.name(), StoreState::Decommissioned.name()];
        let staying = view.nodes.iter().filter(|node| !leaving.contains(&node.state.as_str()));
        if (1..factor).contains(&members) && staying.count() >= factor {
            let message = format!("placement has only {members} of its {factor} replicas");
            let hint = "`cribwork explain range 0` shows the repair";
            self.add(Kind::UnderReplicated, None, message, hint);
        }
    }

    fn readiness(&mut self, report: &NodeReport) {
        let id = store_of(report);
        let is_explained =
            self.concerns(id) || self.problems.iter().any(|it| it.kind.stops_service());
        if !report.not_ready.is_empty() && !is_explained {
            let message = format!("store {id} is not ready: {}", report.not_ready);
            let hint = format!("read its log, and `cribwork explain store {id}`");
            self.add(Kind::NotReady, Some(id), message, hint);
        }
    }

    /// An endpoint that is not one of the cluster's stores.
    fn endpoint(&mut self, contact: &Contact) {
        let (address, cluster) = (&contact.address, self.survey.cluster().unwrap_or_default());
        let is_listed = self.stores.iter().any(|node| node.address == *address);
        match &contact.answer {
            Err(_) if is_listed => {}
            Err(why) => self.notes.push(format!("the endpoint {address} does not answer ({why})")),
            Ok(report) if report.cluster_id == cluster => {}
            Ok(report) if !report.join_refusal.is_empty() => self.refused_to_join(contact),
            Ok(report) if report.cluster_id == 0 => {
                let message = format!("the node at {address} is not a member of the cluster");
                let hint = "restart it with `cribwork start --join` and the address of a member";
                self.add(Kind::NotMember, None, message, hint);
            }
            Ok(report) => {
                let other = report.cluster_id;
                let message = format!("{address} belongs to cluster {other}, not to {cluster}");
                let hint = "name the nodes of one cluster only in --endpoints";
                self.add(Kind::OtherCluster, None, message, hint);
            }
        }
    }

    fn add_notes(&mut self) {
        let stores = self.stores.len() as u64;
        if let Some(figures) = self.survey.figures() {
            let factor = u64::from(figures.replication_factor);
            if stores < 3 || factor == 1 {
                let why = match factor {
                    1 => "the replication factor is 1".to_owned(),
                    _ => format!(
                        "{}, and it takes 3 to survive the loss of one",
                        count(stores, "node")
                    ),
                };
                self.notes.push(format!("no redundancy: {why}"));
            } else if stores < factor {
                let note =
                    format!("the replication factor is {factor}, but there are {stores} nodes");
                self.notes.push(note);
            } else if stores >= FOR_TWO_FAILURES && self.has_namespace_with_three_replicas() {
                self.notes.push(format!(
                    "etcd clients see {stores} members, but with {factor} replicas a namespace survives \
                     only one failure; to survive two, run `cribwork config set replication_factor 5`"
                ));
            }
        }
        for NodeInfo { store, state, .. } in &self.stores {
            if *state == StoreState::Draining.name() {
                let undo = format!("`cribwork drain {store} --undo`");
                self.notes
                    .push(format!("store {store} is drained, and gets no leaders until {undo}"));
            } else if *state == StoreState::Decommissioning.name() {
                self.notes.push(format!("store {store} is being decommissioned"));
            }
        }
        let is_old =
            |store: &u64| self.survey.report(*store).is_some_and(|it| it.version.is_empty());
        let old: Vec<u64> = self.stores.iter().map(|node| node.store).filter(is_old).collect();
        if !old.is_empty() {
            let old = ids("store", &old);
            self.notes.push(format!("{old}: an older build, which reports less about itself"));
        }
    }

    /// The placement group has five members if the replication factor or the default rule gives ranges five replicas.
    fn has_namespace_with_three_replicas(&self) -> bool {
        let factor = self.survey.figures().map_or(0, |figures| figures.replication_factor);
        let members =
            self.survey.placement.as_ref().map_or(0, |it| it.status.placement_stores.len());
        let mut ports = self.survey.members().flat_map(|(_, report)| &report.ports);
        u64::from(factor).max(members as u64) < FOR_TWO_FAILURES
            && ports.any(|port| !port.namespace.is_empty())
    }

    fn conclude(mut self) -> Health {
        // Decommissioning needs a quorum.
        if self.problems.iter().any(|problem| problem.kind == Kind::NoQuorum) {
            let timed_out = |it: &Contact| it.answer == Err(NoAnswer::TimedOut);
            let hint = if self.survey.contacts.iter().any(timed_out) {
                CHECK_SILENT
            } else {
                RESTORE_QUORUM
            };
            let down = self
                .problems
                .iter_mut()
                .filter(|it| matches!(it.kind, Kind::Down | Kind::NoQuorum));
            down.for_each(|problem| problem.hint = hint.to_owned());
        }
        if let Some(stalled) = self.problems.iter().find(|it| it.kind == Kind::Stalled).cloned() {
            let leaderless =
                self.problems.iter_mut().filter(|it| it.kind == Kind::NoPlacementLeader);
            leaderless.for_each(|it| it.hint = format!("{}: {}", stalled.message, stalled.hint));
        }
        self.problems.sort_by_key(|problem| (problem.kind.rank(), problem.store));
        self.warnings.sort_by_key(|warning| (warning.kind, warning.store));
        let none_answers = !self.stores.iter().any(|node| self.survey.answers_at_its_address(node));
        let (verdict, summary) = match &self.problems[..] {
            [] => {
                let ranges = self.survey.placement.as_ref().map_or(0, |view| view.status.ranges);
                let nodes = count(self.stores.len() as u64, "node");
                (Verdict::Healthy, format!("{nodes}, {}", count(ranges, "range")))
            }
            [worst, others @ ..] => {
                let summary = match others.len() {
                    0 => worst.message.clone(),
                    more => {
                        format!("{}, and {}", worst.message, count(more as u64, "more problem"))
                    }
                };
                match worst.kind.stops_service() || none_answers || self.are_most_stuck() {
                    true => (Verdict::Unavailable, summary),
                    false => (Verdict::Degraded, summary),
                }
            }
        };
        let Self { problems, warnings, notes, .. } = self;
        Health { verdict, summary, problems, warnings, notes }
    }
}

/// "1 range", "2 ranges".
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// "store 2", "stores 2, 3", and a count for the rest of a long list.
fn ids(noun: &str, ids: &[u64]) -> String {
    let listed: Vec<String> = ids.iter().take(LISTED_MAX).map(u64::to_string).collect();
    match ids.len() {
        1 => format!("{noun} {}", ids[0]),
        ..=LISTED_MAX => format!("{noun}s {}", listed.join(", ")),
        all => format!("{noun}s {} and {} more", listed.join(", "), all - LISTED_MAX),
    }
}

#[cfg(test)]
pub(super) mod tests;
