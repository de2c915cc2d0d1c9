//! One side of a comparison: a cluster, and a client that runs operations on request.

use std::io::BufRead;
use std::time::Duration;

use anyhow::ensure;
use bytes::{Buf, Bytes};
use cribwork_benches::{Cluster, Host, spread};
use cribwork_client::{Client, ClientError, TransactOptions, Transaction};
use cribwork_types::{KeyRange, SplitMix64};

use crate::case::{Case, Workload};
use crate::{CPU, SECONDS, Totals};

const VALUE: &[u8] = &[b'v'; 128];
const OPENING_BALANCE: i64 = 1000;

/// Serves until stdin ends.
pub(crate) fn run(case: Case) -> anyhow::Result<()> {
    let mut load = Load::start(case);
    for line in std::io::stdin().lock().lines() {
        println!("{}", serde_json::to_string(&load.run(line?.parse()?)?)?);
    }
    load.check()
}

// The client is dropped before the nodes.
struct Load {
    case: Case,
    client: Client,
    host: Host,
    cluster: Cluster,
    operations: u64,
    elapsed: Duration,
}

impl Load {
    fn start(case: Case) -> Self {
        let cluster =
            case.bounds().map_or_else(|| Cluster::start(case.ranges), Cluster::with_bounds);
        let host = Host::start();
        let client = cluster.client(&host);
        let load = Self { case, client, host, cluster, operations: 0, elapsed: Duration::ZERO };
        match case.workload {
            Workload::Put => {}
            Workload::Get => {
                _ = load
                    .spread(case.keys.into(), move |client, number| put(client, case.key(number)))
            }
            Workload::Transfer => {
                _ = load.spread(case.keys.into(), move |client, number| {
                    open_account(client, case.key(number))
                })
            }
        }
        load
    }

    fn spread<F: Future<Output = Result<(), ClientError>> + Send + 'static>(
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
        elapsed
    }

    /// Runs the next `count` operations, which are the same in every build.
    fn run(&mut self, count: u64) -> anyhow::Result<Totals> {
        let (case, keys, first) = (self.case, u64::from(self.case.keys), self.operations);
        self.elapsed += self.spread(count, move |client, number| async move {
            let mut random = SplitMix64::new(first + number);
            let one = random.next_u64() % keys;
            let other = (one + 1 + random.next_u64() % (keys - 1)) % keys;
            let one = case.key(one);
            match case.workload {
                Workload::Put => put(client, one).await,
                Workload::Get => get(client, one).await,
                Workload::Transfer => Box::pin(transfer(client, one, case.key(other))).await,
            }
        });
        self.operations += count;
        let stat = procfs::process::Process::myself()?.stat()?;
        let cpu_us = (stat.utime + stat.stime) * 1_000_000 / procfs::ticks_per_second();
        let counts = self.cluster.work().into_iter().chain([(CPU, cpu_us)]);
        let totals = counts.map(|(name, count)| (name.to_owned(), count as f64));
        Ok(totals.chain([(SECONDS.to_owned(), self.elapsed.as_secs_f64())]).collect())
    }

    /// Checks that the transfers have neither made nor lost money.
    fn check(&self) -> anyhow::Result<()> {
        if self.case.workload != Workload::Transfer {
            return Ok(());
        }
        let (client, accounts) = (self.client.clone(), self.case.keys);
        let scan = async move {
            client.snapshot(client.timestamp().await?).scan(KeyRange::all(), accounts).await
        };
        let total: i64 = self.host.run(scan)?.iter_mut().map(|(_, value)| value.get_i64()).sum();
        ensure!(
            total == i64::from(accounts) * OPENING_BALANCE,
            "the accounts hold {total} in total"
        );
        Ok(())
    }
}

async fn put(client: Client, key: Bytes) -> Result<(), ClientError> {
    client.raw().put(key, VALUE).await
}

async fn get(client: Client, key: Bytes) -> Result<(), ClientError> {
    assert_eq!(client.raw().get(key).await?.as_deref(), Some(VALUE));
    Ok(())
}

async fn open_account(client: Client, key: Bytes) -> Result<(), ClientError> {
    let transaction = client.begin().await?;
    transaction.put(key, OPENING_BALANCE.to_be_bytes().to_vec())?;
    transaction.commit().await.map(drop)
}

/// The requests of `workload bank` without receipts.
async fn transfer(client: Client, payer: Bytes, payee: Bytes) -> Result<(), ClientError> {
    let (payer, payee) = (&payer, &payee);
    let body = |transaction: Transaction| async move {
        for (account, mut value) in transaction.batch_get([payer.clone(), payee.clone()]).await? {
            let balance = value.get_i64() + if account == *payer { -1 } else { 1 };
            transaction.put(account, balance.to_be_bytes().to_vec())?;
        }
        Ok(())
    };
    let options = TransactOptions { attempts_max: u32::MAX, ..TransactOptions::default() };
    client.transact(options, body).await.map(drop)
}
