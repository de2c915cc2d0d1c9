//! Injects the lasting fault of a network scenario.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::outage::{Outage, Stop};
use crate::cluster::Cluster;
use crate::env::clock::Stall;
use crate::env::links::{Links, transfer_time};
use crate::env::network::{CLIENTS, name};
use crate::plan::{NetworkFault, Plan, ROUND_TRIP_MAX_MS};
use crate::progress::PROGRESS_MAX;
use crate::random::Random;
use crate::traffic::Shared;

/// Round trips between nodes, milliseconds.
const SHORT: Range<u64> = 0..10;
const LONG: Range<u64> = 220..ROUND_TRIP_MAX_MS + 1;
const ANY: Range<u64> = SHORT.start..LONG.end;
/// The bandwidth of a slow link: 2 to 4 Mbit/s. A faster one would need more data, and so more CPU time.
const BYTES_PER_SECOND: Range<u64> = 250_000..500_000;
/// A slow link needs this long for the data that is written.
const BACKLOG_SECONDS: u64 = 10;
/// The duration of a slow lookup, milliseconds. glibc waits 5 s for a name server before it asks the next.
const LOOKUP_MS: Range<u64> = 1000..5001;

pub(crate) struct NetworkFaults {
    fault: NetworkFault,
    nodes: usize,
    random: Random,
    links: Arc<Links>,
    shared: Arc<Shared>,
    /// When the next change is due. The first step sets it, and so does the first after an outage.
    next: Option<Duration>,
    outage: Option<Outage>,
    /// The number of changes so far.
    changes: u64,
}

impl NetworkFaults {
    /// `None` unless `plan` is a network scenario. Changing delays begin now, so the cluster is created under them.
    pub(crate) fn new(plan: &Plan, cluster: &Cluster<'_>, shared: &Arc<Shared>) -> Option<Self> {
        let mut faults = Self {
            fault: plan.network_fault()?,
            nodes: plan.nodes,
            random: Random::new(plan.seed, 9),
            links: cluster.links.clone()?,
            shared: shared.clone(),
            next: None,
            outage: None,
            changes: 0,
        };
        if faults.fault == NetworkFault::ChangingDelays {
            faults.set_delays(LONG);
        }
        Some(faults)
    }

    pub(crate) fn step(&mut self, cluster: &mut Cluster<'_>) {
        self.outage = self.outage.take().and_then(|outage| outage.step(cluster, &self.shared));
        if self.outage.is_some() {
            return;
        }
        let now = cluster.now();
        if now >= *self.next.get_or_insert_with(|| now + self.random.millis(1000..4000)) {
            self.next = None;
            self.change(cluster);
            self.changes += 1;
        }
    }

    /// Ends the fault. A node that is shutting down is killed, and the caller restarts it.
    pub(crate) fn heal(self, cluster: &mut Cluster<'_>) {
        self.links.reset();
        if let Some(outage) = self.outage {
            outage.abort(cluster, &self.shared);
        }
    }

    fn change(&mut self, cluster: &mut Cluster<'_>) {
        let host = self.random.below(self.nodes as u64) as usize;
        self.shared.recorder.note(&format!("{:?} {:?} {host}", cluster.now(), self.fault));
        tracing::info!(now = ?cluster.now(), fault = ?self.fault, node = host + 1, "fault");
        let (stop, extra) = match self.fault {
            NetworkFault::ChangingDelays => {
                let round_trips = self.random.pick(&[SHORT, ANY, ANY, LONG]).clone();
                return self.set_delays(round_trips);
            }
            NetworkFault::LongDelays if self.changes == 0 => return self.set_delays(LONG),
            NetworkFault::Cuts if self.changes % 2 == 1 => return self.links.reset(),
            NetworkFault::Cuts => {
                self.next = Some(cluster.now() + PROGRESS_MAX + self.random.millis(2000..6000));
                return self.cut(host + 1);
            }
            NetworkFault::Bandwidth => {
                let stays_up = self.changes % 2 == 1;
                let stop = if stays_up { Stop::None } else { Stop::Crash(Duration::ZERO) };
                (stop, self.throttle(host + 1))
            }
            NetworkFault::LongDelays => {
                (Stop::Crash(self.random.millis(100..14_000)), Duration::ZERO)
            }
            NetworkFault::SlowLookups => {
                let delay = self.random.millis(LOOKUP_MS);
                *self.links.lookup_delay.lock() = delay;
                (Stop::Crash(self.random.millis(100..3000)), delay)
            }
            NetworkFault::Stalls => {
                let lasts = PROGRESS_MAX + self.random.millis(2000..4000);
                (Stop::Stall(*self.random.pick(&Stall::ALL), lasts), Duration::ZERO)
            }
            NetworkFault::PlannedRestarts => {
                (Stop::Planned(self.random.millis(100..2000)), Duration::ZERO)
            }
        };
        self.outage = Some(Outage::begin(host, stop, PROGRESS_MAX + extra, cluster, &self.shared));
    }

    /// Draws a round trip for each pair of nodes, and divides it unequally between the directions. Each client is
    /// beside the node with its number.
    fn set_delays(&mut self, round_trips: Range<u64>) {
        let site = |node: usize| {
            let client = CLIENTS.get(node - 1).map(|client| (*client).to_owned());
            client.into_iter().chain([name(node)])
        };
        for (a, b) in (1..=self.nodes).flat_map(|a| (1..a).map(move |b| (a, b))) {
            let round_trip = self.random.millis(round_trips.clone());
            let there = round_trip * self.random.within(10..91) as u32 / 100;
            tracing::info!(a, b, ?round_trip, ?there, "delay");
            for from in site(a) {
                for to in site(b) {
                    self.links.link(&from, &to).lock().delay = there;
                    self.links.link(&to, &from).lock().delay = round_trip - there;
                }
            }
        }
    }

    /// Cuts a link of `node`: both directions, one direction, or the connections that `node` opens.
    fn cut(&mut self, node: usize) {
        let other = (node + self.random.below(self.nodes as u64 - 1) as usize) % self.nodes + 1;
        let (from, to) = (name(node), name(other));
        let (there, back) = (self.links.link(&from, &to), self.links.link(&to, &from));
        let (mut there, mut back) = (there.lock(), back.lock());
        match self.random.below(3) {
            0 => (there.is_cut, back.is_cut) = (true, true),
            1 => there.is_cut = true,
            _ => there.is_filtered = true,
        }
        tracing::info!(from, to, ?there, ?back, "cut");
    }

    /// Limits the links between `node` and its peers, and has a client write a backlog. Returns its transfer time.
    fn throttle(&mut self, node: usize) -> Duration {
        let rate = self.random.within(BYTES_PER_SECOND);
        tracing::info!(node, rate, "bandwidth");
        self.links.reset();
        for other in (1..=self.nodes).filter(|other| *other != node) {
            for (from, to) in [(node, other), (other, node)] {
                self.links.link(&name(from), &name(to)).lock().bytes_per_second = Some(rate);
            }
        }
        let bytes = rate * BACKLOG_SECONDS;
        self.shared.probes.lock().bulk_bytes = bytes;
        transfer_time(bytes, rate)
    }
}
