//! One side of a comparison: a cluster, and a client that runs operations on request.

use std::fmt::Debug;
use std::io::BufRead;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use cribwork_benches::bank::{self, OPENING_BALANCE};
use cribwork_benches::order::{Shop, WAREHOUSES};
use cribwork_benches::{Cluster, Host, spread};
use cribwork_client::{Client, ClientError};
use cribwork_types::SplitMix64;

use crate::case::{Case, Workload};
use crate::{CPU, SECONDS, Totals};

const VALUE: &[u8] = &[b'v'; 128];

/// Serves until stdin ends.
pub(crate) fn run(case: Case) -> anyhow::Result<()> {
    let mut load = Load::start(case);
    for line in std::io::stdin().lock().lines() {
        println!("{}", serde_json::to_string(&load.run(line?.parse()?)?)?);
    }
    load.check()
}

// The callers are dropped before the nodes.
struct Load {
    case: Case,
    client: Client,
    shop: Shop,
    host: Host,
    cluster: Cluster,
    operations: u64,
    elapsed: Duration,
}

impl Load {
    fn start(case: Case) -> Self {
        let bounds = case.bounds().unwrap_or_else(|| Cluster::even_bounds(case.ranges));
        let cluster = Cluster::with_threads(bounds, case.threads as usize);
        let host = Host::start();
        let client = cluster.client(&host);
        let shop = cluster.shop(&host);
        let load =
            Self { case, client, shop, host, cluster, operations: 0, elapsed: Duration::ZERO };
        match case.workload {
            Workload::Put => {}
            Workload::Wake => load.cluster.quiesce(),
            Workload::Get => {
                _ = load
                    .spread(case.keys.into(), move |client, number| put(client, case.key(number)))
            }
            Workload::Transfer(_) => {
                _ = load.spread(case.keys.into(), move |client, number| {
                    bank::open_account(client, case.key(number))
                })
            }
            Workload::Order => {
                let shop = load.shop.clone();
                load.spread(WAREHOUSES, move |_, warehouse| {
                    let shop = shop.clone();
                    async move { shop.stock(warehouse).await }
                });
            }
        }
        load
    }

    fn spread<E: Debug, F: Future<Output = Result<(), E>> + Send + 'static>(
        &self,
        count: u64,
        operation: impl Fn(Client, u64) -> F + Send + Sync + 'static,
    ) -> Duration {
        let workers = vec![self.host.handle().clone(); self.case.workers as usize];
        let client = self.client.clone();
        let elapsed = spread(&workers, count, move |_, number| {
            let done = operation(client.clone(), number);
            async { done.await.expect("every operation succeeds") }
        });
        let client = self.client.clone();
        self.host.run(async move { client.wait_for_cleanup().await });
        self.cluster.wait_for_cleanup();
        elapsed
    }

    /// Runs the next `count` operations, which are the same in every build.
    fn operate(&mut self, count: u64) {
        let case = self.case;
        let first = self.operations;
        let shop = self.shop.clone();
        self.elapsed += self.spread(count, move |client, number| {
            run_operation(case, client, shop.clone(), first + number)
        });
        self.operations += count;
    }

    /// Runs the next `count` operations, and returns the totals since the start.
    fn run(&mut self, count: u64) -> anyhow::Result<Totals> {
        if self.case.workload == Workload::Wake {
            let ranges = self.case.ranges;
            for done in (0..count).step_by(ranges as usize) {
                self.operate((count - done).min(ranges.into()));
                self.cluster.quiesce();
            }
        } else {
            self.operate(count);
        }
        let stat = procfs::process::Process::myself()?.stat()?;
        let cpu_us = (stat.utime + stat.stime) * 1_000_000 / procfs::ticks_per_second();
        let counts = self.cluster.work().into_iter().chain([(CPU, cpu_us)]);
        let totals = counts.map(|(name, count)| (name.to_owned(), count as f64));
        Ok(totals.chain([(SECONDS.to_owned(), self.elapsed.as_secs_f64())]).collect())
    }

    fn check(&self) -> anyhow::Result<()> {
        match self.case.workload {
            Workload::Put | Workload::Wake | Workload::Get => Ok(()),
            Workload::Transfer(_) => self.check_total(),
            Workload::Order => self.check_orders(),
        }
    }

    /// Checks that each order has taken effect once.
    fn check_orders(&self) -> anyhow::Result<()> {
        let shop = self.shop.clone();
        let counted = self.host.run(async move { shop.count_orders().await })?;
        let placed = self.operations;
        ensure!(counted == placed, "the districts have counted {counted} of {placed} orders");
        Ok(())
    }

    /// Checks that the transfers have neither made nor lost money.
    fn check_total(&self) -> anyhow::Result<()> {
        let accounts = self.case.keys;
        let total = self.host.run(bank::total(self.client.clone(), accounts))?;
        ensure!(
            total == i64::from(accounts) * OPENING_BALANCE,
            "the accounts hold {total} in total"
        );
        Ok(())
    }
}

/// Runs the operation with this number.
async fn run_operation(case: Case, client: Client, shop: Shop, number: u64) -> anyhow::Result<()> {
    let keys = u64::from(case.keys);
    let mut random = SplitMix64::new(number);
    match case.workload {
        Workload::Put => put(client, case.key(random.next_u64() % keys)).await?,
        Workload::Wake => put(client, case.key_in_next_range(number)).await?,
        Workload::Get => get(client, case.key(random.next_u64() % keys)).await?,
        Workload::Transfer(method) => {
            let one = random.next_u64() % keys;
            let other = (one + 1 + random.next_u64() % (keys - 1)) % keys;
            let accounts = [one, other].map(|account| case.key(account));
            Box::pin(bank::transfer(client, method, accounts)).await?;
        }
        Workload::Order => Box::pin(shop.order(number)).await?,
    }
    Ok(())
}

async fn put(client: Client, key: Bytes) -> Result<(), ClientError> {
    client.raw().put(key, VALUE).await
}

async fn get(client: Client, key: Bytes) -> Result<(), ClientError> {
    assert_eq!(client.raw().get(key).await?.as_deref(), Some(VALUE));
    Ok(())
}
