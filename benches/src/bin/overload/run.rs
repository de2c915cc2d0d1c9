//! One row: a new cluster, and a step for each number of callers.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use cribwork_benches::Host;
use cribwork_tests::{Cluster, Node, http_get, wait_until};
use cribwork_types::SplitMix64;

use crate::client::{Client, SETUP_LIMIT};
use crate::load::{self, CALL_LIMIT, Counts};
use crate::report::{self, MEMORY_MIB, Step};
use crate::{Options, Row};

const NODES: usize = 3;
/// The flood's clients. With 8,192 callers, each stays below the gRPC port's 1,024 streams per connection.
const CLIENTS: usize = 9;
/// The second user runs alone for twice this time. The second half shows its normal latency.
const IDLE: Duration = Duration::from_secs(2);
/// How long to wait for normal latency after a step.
const RECOVERY_LIMIT: Duration = Duration::from_secs(30);

/// Measures a row, and prints each step when it ends.
pub(crate) fn measure(row: Row, options: &Options) -> Vec<Step> {
    let (ranges, steps, duration) = match row {
        Row::Ranges => (1000, vec![512], options.ranges_duration),
        // Later steps meet more data and compaction, so 512 callers run both before and after 8,192.
        _ => (16, vec![64, 512, 8192, 512], options.duration),
    };
    let mut bench = Bench::start(row, ranges);
    sleep(IDLE);
    let begun = Instant::now();
    sleep(IDLE + CALL_LIMIT);
    let [get, put] = bench.p99_ms(begun, begun + IDLE);
    println!(
        "{}: alone, the second user's p99 is {get:.1} ms for gets and {put:.1} ms for puts",
        row.name()
    );
    let normal_ms = 2.0 * get.max(put);
    steps.into_iter().map(|callers| bench.step(callers, duration, normal_ms, options)).collect()
}

/// The threads come before the cluster, so that their tasks end before the nodes do.
struct Bench {
    clients: Vec<Client>,
    flood: Host,
    /// Runs the second user, the lease renewals and the probes.
    _observer: Host,
    counts: Arc<Counts>,
    cluster: Cluster,
}

impl Bench {
    fn start(row: Row, ranges: u32) -> Self {
        let settings = format!("memory = '{MEMORY_MIB}MiB'\netcd.listen = '127.0.0.1:0'\n");
        let mut cluster = Cluster::configured(NODES, &settings);
        cluster.init(ranges).ok();
        let endpoints = cluster.endpoints();
        let nodes: &[Node] = cluster.nodes();
        wait_until("all nodes are ready", SETUP_LIMIT, || {
            nodes.iter().try_for_each(Node::is_ready)
        });
        let etcd: Vec<String> = nodes.iter().map(etcd_address).collect();
        let connect = |host: &Host, count: usize| -> Vec<Client> {
            let addresses = etcd.iter().cycle().take(count);
            addresses
                .map(|it| host.handle().block_on(Client::connect(row, &endpoints, it)))
                .collect()
        };
        let (flood, observer, counts) = (Host::start(), Host::start(), Arc::new(Counts::default()));
        let (clients, mut second) = (connect(&flood, CLIENTS), connect(&observer, NODES));
        let tasks = observer.handle();
        tasks.block_on(Client::prepare(&mut second));
        for ((client, node), etcd) in second.iter().zip(nodes).zip(&etcd) {
            let lease = tasks.block_on(client.grant_lease());
            tasks.spawn(load::renew(client.clone(), lease, counts.clone()));
            tasks.spawn(load::probe(
                "HTTP port's probe",
                node.flags().http.clone(),
                counts.clone(),
            ));
            tasks.spawn(load::probe("etcd port's probe", etcd.clone(), counts.clone()));
        }
        tasks.spawn(load::second_user(second, counts.clone()));
        Self { clients, flood, _observer: observer, counts, cluster }
    }

    fn step(
        &mut self,
        callers: usize,
        duration: Duration,
        normal_ms: f64,
        options: &Options,
    ) -> Step {
        let campaigns = self.campaigns();
        let end = Instant::now() + options.warm_up + duration;
        for (number, client) in self.clients.iter().cycle().take(callers).enumerate() {
            let (seed, counts) = (SplitMix64::mix((callers + number) as u64), self.counts.clone());
            let caller = load::caller(client.clone(), counts, seed, end, options.backoff_max);
            self.flood.handle().spawn(caller);
        }
        sleep((end - duration).saturating_duration_since(Instant::now()));
        self.counts.successes.store(0, Ordering::Relaxed);
        let (begun, cpu) = (Instant::now(), own_cpu_seconds());
        sleep(end.saturating_duration_since(begun));
        let (successes, cpu) =
            (self.counts.successes.load(Ordering::Relaxed), own_cpu_seconds() - cpu);
        let seconds = begun.elapsed().as_secs_f64();
        let recovery_s = self.wait_for_recovery(end, normal_ms);
        let step = Step {
            goodput: successes as f64 / seconds,
            p99_ms: self.p99_ms(begun, end),
            recovery_s,
            faults: [
                self.campaigns() - campaigns,
                self.counts.expired_leases.swap(0, Ordering::Relaxed),
                self.counts.failed_probes.swap(0, Ordering::Relaxed),
            ],
            rss_mib: self.cluster.nodes().iter().map(|node| node.memory().peak >> 20).collect(),
        };
        println!("  {callers} callers: {step}; the benchmark used {:.2} cores", cpu / seconds);
        let mut errors = Vec::from_iter(std::mem::take(&mut *self.counts.errors.lock().unwrap()));
        errors.sort_by_key(|(_, count)| Reverse(*count));
        errors.iter().for_each(|(kind, count)| println!("{count:>10}  {kind}"));
        step
    }

    /// Returns the seconds from `end` until the second user's latency is normal, or infinity.
    fn wait_for_recovery(&self, end: Instant, normal_ms: f64) -> f64 {
        while end.elapsed() < RECOVERY_LIMIT {
            // After this, the step's last calls have ended, and each lease has been renewed again.
            sleep(CALL_LIMIT);
            let found = report::recovery(&self.counts.samples.lock().unwrap(), end, normal_ms);
            if let Some(recovery) = found {
                return recovery.as_secs_f64();
            }
        }
        f64::INFINITY
    }

    fn p99_ms(&self, from: Instant, to: Instant) -> [f64; 2] {
        report::p99_ms(&self.counts.samples.lock().unwrap(), from..to)
    }

    /// The election campaigns of all nodes since they started.
    fn campaigns(&mut self) -> u64 {
        let of_node = |node: &Node| -> u64 {
            let (_, page) = http_get(&node.flags().http, "/metrics").unwrap();
            let mut lines = page.lines();
            let count = lines.find_map(|line| line.strip_prefix("cribwork_raft_campaigns_total "));
            count.expect("a node counts its campaigns").parse().unwrap()
        };
        self.cluster.nodes().iter().map(of_node).sum()
    }
}

fn etcd_address(node: &Node) -> String {
    wait_until("the node announces its etcd port", SETUP_LIMIT, || {
        let log = node.log();
        let rest =
            log.split_once("etcd namespace default on ").and_then(|it| it.1.split_once('\n'));
        rest.map(|(address, _)| address.to_owned()).ok_or_else(|| log.clone())
    })
}

fn own_cpu_seconds() -> f64 {
    let stat = procfs::process::Process::myself().unwrap().stat().unwrap();
    (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64
}
