//! Transfers through the SDK client and gRPC, on three nodes in one process with 16 ranges. 64 workers each keep one
//! transfer in flight.

#![forbid(unsafe_code)]

use std::sync::Arc;

use bytes::Bytes;
use cribwork_benches::bank::{self, Method};
use cribwork_benches::{Cluster, Host, spread, system};
use cribwork_types::SplitMix64;
use criterion::{BenchmarkId, Throughput};

const RANGES: u32 = 16;
const WORKERS: usize = 64;
const METHODS: [(&str, Method); 3] = [
    ("optimistic", Method::Optimistic),
    ("pessimistic", Method::Pessimistic),
    ("one_shot", Method::OneShot),
];
/// The name of each set of accounts, its size, and the number of ranges that hold it.
const BANKS: [(&str, usize, usize); 3] =
    [("spread", 1000, 16), ("hot", 10, 8), ("hot_range", 10, 1)];

fn main() {
    system("transfer", |group| {
        group.throughput(Throughput::Elements(1));
        let (cluster, host) = (Cluster::start(RANGES), Host::start());
        let client = cluster.client(&host);
        let workers = vec![host.handle().clone(); WORKERS];
        let mut random = SplitMix64::new(0);
        for (name, count, ranges) in BANKS {
            let key = |number: usize| {
                let prefix = cluster.leaders()[number % ranges].prefix;
                Bytes::from([&prefix[..], format!("{name}/{number:04}").as_bytes()].concat())
            };
            let accounts: Arc<[Bytes]> = (0..count).map(key).collect();
            for account in accounts.iter() {
                host.run(bank::open_account(client.clone(), account.clone())).expect("it opens");
            }
            for (label, method) in METHODS {
                group.bench_function(BenchmarkId::new(label, name), |bencher| {
                    bencher.iter_custom(|transfers| {
                        let (client, accounts) = (client.clone(), accounts.clone());
                        let seed = random.next_u64() >> 1;
                        spread(&workers, transfers, move |_, number| {
                            let pair = pick_two(&accounts, seed + number);
                            let done = Box::pin(bank::transfer(client.clone(), method, pair));
                            async { done.await.expect("every transfer commits") }
                        })
                    });
                });
            }
        }
    });
}

fn pick_two(accounts: &[Bytes], seed: u64) -> [Bytes; 2] {
    let (mut random, count) = (SplitMix64::new(seed), accounts.len() as u64);
    let one = random.next_u64() % count;
    let other = (one + 1 + random.next_u64() % (count - 1)) % count;
    [one, other].map(|index| accounts[index as usize].clone())
}
