//! Replicated writes: three nodes in one process, each with its own RocksDB and thread, connected over loopback TCP. 64
//! proposers run at the leaders, each with one command in flight.

#![forbid(unsafe_code)]

use std::time::Duration;

use cribwork_benches::{Cluster, Leader, spread, system};
use criterion::{BenchmarkId, Throughput};

const GROUPS: u32 = 1000;
const PROPOSERS: usize = 64;
const VALUE: &[u8] = &[b'v'; 128];

fn main() {
    system("propose", |group| {
        group.throughput(Throughput::Elements(1));
        // The same cluster for all: idle groups cost almost nothing.
        let cluster = Cluster::start(GROUPS);
        for busy in [1, PROPOSERS] {
            let leaders: Vec<Leader> =
                cluster.leaders()[..busy].iter().cycle().take(PROPOSERS).cloned().collect();
            let workers: Vec<_> = leaders.iter().map(|leader| leader.handle.clone()).collect();
            group.bench_function(BenchmarkId::new("busy_groups", busy), |bencher| {
                bencher.iter_custom(|commands| {
                    let leaders = leaders.clone();
                    spread(&workers, commands, move |worker, number| {
                        let leader = leaders[worker].clone();
                        async move { leader.put(number, VALUE).await }
                    })
                });
            });
        }
        group.bench_function(BenchmarkId::new("round_among", GROUPS), |bencher| {
            bencher.iter_custom(|commands| one_round_per_command(&cluster, commands));
        });
        group.bench_function(BenchmarkId::new("wake", GROUPS), |bencher| {
            bencher.iter_custom(|commands| wake_groups(&cluster, commands));
        });
    });
}

/// Each proposer moves through all groups that its node leads, so two commands almost never share an entry.
fn one_round_per_command(cluster: &Cluster, commands: u64) -> Duration {
    let nodes = cluster.leaders_by_node();
    let handle = |worker: usize| nodes[worker % nodes.len()][0].handle.clone();
    let workers: Vec<_> = (0..PROPOSERS).map(handle).collect();
    spread(&workers, commands, move |worker, number| {
        let led = &nodes[worker % nodes.len()];
        let leader = led[number as usize % led.len()].clone();
        async move { leader.put(number, VALUE).await }
    })
}

/// Sends one command to each quiesced group, and returns the mean time for `commands` of them. Criterion asks for very
/// few, because it also sees the wait for quiescence.
fn wake_groups(cluster: &Cluster, commands: u64) -> Duration {
    cluster.quiesce();
    let leaders = cluster.leaders().to_vec();
    let workers: Vec<_> = leaders[..PROPOSERS].iter().map(|leader| leader.handle.clone()).collect();
    let elapsed = spread(&workers, GROUPS.into(), move |_, number| {
        let leader = leaders[number as usize].clone();
        // The command runs on the leader's own host, whichever proposer takes it.
        let put = leader.handle.clone().spawn(async move { leader.put(number, VALUE).await });
        async { put.await.expect("the command is applied") }
    });
    elapsed.mul_f64(commands as f64 / f64::from(GROUPS))
}
