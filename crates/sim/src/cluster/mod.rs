//! The simulated cluster: its hosts, the network between them, and the reference clock.
//!
//! - `conf_change`: random conf changes, proposed directly on a range's leader.
//! - `host`: one machine and the node that runs on it.

mod conf_change;
pub(crate) mod host;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::cluster::conf_change::Leaving;
use crate::cluster::host::Host;
use crate::env::clock::SimTime;
use crate::env::links::Links;
use crate::env::network::clients;
use crate::env::store::Store;
use crate::plan::{FaultKind, Plan};
use crate::random::Random;
use crate::traffic::operator::MACHINES_MAX;

/// Simulated time per step. Packets are delivered between steps.
const TICK: Duration = Duration::from_millis(2);
/// The same in a run with an operator, which lasts minutes and looks for faults that take seconds.
const OPERATOR_TICK: Duration = Duration::from_millis(8);
/// Most packets in flight on one TCP connection. A simulated sender that exceeds it panics.
const TCP_CAPACITY: usize = 64 * 1024;

pub(crate) struct Cluster<'s> {
    pub(crate) sim: turmoil::Sim<'s>,
    pub(crate) hosts: Vec<Arc<Host>>,
    /// The names of the client hosts.
    pub(crate) clients: &'static [&'static str],
    /// The hosts that [`Self::join`] adds.
    joining: VecDeque<Arc<Host>>,
    /// The host that runs duplicates of stores, if the plan has that fault.
    pub(crate) duplicate: Option<Arc<Host>>,
    /// The links, in a network scenario.
    pub(crate) links: Option<Arc<Links>>,
    stepped: SimTime,
}

impl Cluster<'_> {
    /// # Errors
    /// If a disk cannot be created.
    pub(crate) fn new(plan: &Plan, limit: Duration) -> anyhow::Result<Self> {
        let mut random = Random::new(plan.seed, 2);
        let sim = turmoil::Builder::new()
            .rng_seed(random.next())
            .simulation_duration(limit)
            .tick_duration(if plan.has_operator() { OPERATOR_TICK } else { TICK })
            .min_message_latency(Duration::from_micros(500))
            .max_message_latency(random.millis(2..12))
            .tcp_capacity(TCP_CAPACITY)
            .enable_random_order()
            .build();
        let stepped = SimTime::default();
        let leaving = Leaving::default();
        let links = plan.network_fault().map(|_| Arc::default());
        let host =
            |number| Host::new(number, plan, stepped.clone(), leaving.clone(), links.clone());
        let hosts = (1..=plan.nodes).map(host).collect::<anyhow::Result<Vec<_>>>()?;
        let last = match plan.has_operator() {
            true => MACHINES_MAX,
            false => plan.nodes + usize::from(plan.has(FaultKind::JoinStore)),
        };
        let joining = (plan.nodes + 1..=last).map(host).collect::<anyhow::Result<_>>()?;
        let duplicate =
            plan.has(FaultKind::DuplicateStore).then(|| host(plan.nodes + 2)).transpose()?;
        let clients = clients(plan.has_tenants());
        let mut cluster =
            Self { sim, hosts: Vec::new(), clients, joining, duplicate, links, stepped };
        if let Some(duplicate) = cluster.duplicate.clone() {
            let name = duplicate.name.clone();
            cluster.sim.host(name, move || duplicate.clone().run());
            cluster.stop_duplicate();
        }
        hosts.into_iter().for_each(|host| cluster.add(host));
        Ok(cluster)
    }

    fn add(&mut self, host: Arc<Host>) {
        let machine = host.clone();
        self.sim.host(host.name.as_str(), move || machine.clone().run());
        self.hosts.push(host);
    }

    /// Starts one additional node, if the plan has another. The node joins the cluster by itself.
    pub(crate) fn join(&mut self) {
        if let Some(joining) = self.joining.pop_front() {
            self.add(joining);
        }
    }

    /// The hosts that no operator has switched off.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Arc<Host>> {
        self.hosts.iter().filter(|host| !host.is_switched_off())
    }

    /// Starts the duplicate host on a copy of another node's disk.
    pub(crate) fn start_duplicate(&mut self, copy: Store) {
        self.stop_duplicate();
        if let Some(duplicate) = &self.duplicate {
            duplicate.disk.restore(copy);
            self.sim.bounce(duplicate.name.as_str());
        }
    }

    pub(crate) fn stop_duplicate(&mut self) {
        if let Some(duplicate) = &self.duplicate {
            self.sim.crash(duplicate.name.as_str());
            duplicate.drop_node();
        }
    }

    /// Advances by one step. Returns true once every client has finished.
    pub(crate) fn step(&mut self) -> turmoil::Result<bool> {
        let done = self.sim.step()?;
        self.stepped.store(self.sim.elapsed().as_nanos() as u64, Ordering::Relaxed);
        Ok(done)
    }

    pub(crate) fn now(&self) -> Duration {
        self.sim.elapsed()
    }

    pub(crate) fn is_up(&mut self, host: usize) -> bool {
        self.sim.is_host_running(self.hosts[host].name.as_str())
    }

    /// Kills a node's process. With `power`, the machine also loses power.
    pub(crate) fn crash(&mut self, host: usize, power: Option<&mut Random>) {
        let host = self.hosts[host].clone();
        self.sim.crash(host.name.as_str());
        host.drop_node();
        host.clock.resume();
        host.disk.crash(power);
    }

    /// Kills a node and replaces its disk with an empty one.
    pub(crate) fn lose_disk(&mut self, host: usize) {
        self.crash(host, None);
        self.hosts[host].disk.replace_with_empty();
    }

    pub(crate) fn restart(&mut self, host: usize) {
        if !self.is_up(host) && !self.hosts[host].is_switched_off() {
            let name = self.hosts[host].name.clone();
            self.sim.bounce(name);
        }
    }

    /// Ends all partitions and releases all held packets.
    pub(crate) fn heal_network(&mut self) {
        let names: Vec<String> = self.hosts.iter().map(|host| host.name.clone()).collect();
        let mut all: Vec<&str> = names.iter().map(String::as_str).collect();
        all.extend_from_slice(self.clients);
        for (at, a) in all.iter().enumerate() {
            for b in &all[at + 1..] {
                self.sim.release(*a, *b);
                self.sim.repair(*a, *b);
            }
        }
    }
}
