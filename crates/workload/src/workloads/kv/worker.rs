//! The worker of the kv and YCSB workloads, and the preload.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cribwork_client::bulk::{BulkRow, BulkWriter};
use cribwork_client::{Client, ClientError};
use cribwork_types::{KeyRange, Runtime};
use futures::future::ready;
use futures::{StreamExt, TryStreamExt, stream};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use super::{Api, Distribution, KvOptions, Table};
use crate::WorkloadError;
use crate::drive::gaps::Touched;
use crate::drive::progress::keys_bar;
use crate::drive::{Outcome, Worker};
use crate::keyspace::scramble;
use crate::options::OPERATION_TIMEOUT;
use crate::retry::Backoff;
use crate::zipfian::Zipfian;

/// Maximum number of keys per preload request.
const PRELOAD_KEYS: u32 = 256;
/// Maximum bytes of keys and values per preload request.
const PRELOAD_BYTES: u32 = 1024 * 1024;
/// Number of preload requests in flight.
const PRELOAD_CONCURRENCY: usize = 8;
/// Maximum number of keys per scan. The minimum is one.
const SCAN_MAX: u32 = 100;

/// The percentage of each kind of operation. The remainder overwrites a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mix {
    /// Read a key.
    pub(crate) reads: u32,
    /// Write a key that does not exist.
    pub(crate) inserts: u32,
    /// Read up to [`SCAN_MAX`] keys in order.
    pub(crate) scans: u32,
    /// Read a key, then overwrite it.
    pub(crate) read_modify_writes: u32,
}

/// One operation.
#[derive(Clone, Debug)]
pub(super) enum Job {
    Get(Bytes),
    Put(Bytes, Bytes),
    /// Key number, key and value.
    Insert(u32, Bytes, Bytes),
    Scan(KeyRange, u32),
    ReadModifyWrite(Bytes, Bytes),
}

/// Runs operations through one API.
#[derive(Clone)]
struct Access {
    client: Client,
    api: Api,
}

impl Access {
    async fn run(&self, job: Job) -> Result<(), ClientError> {
        match self.api {
            Api::Raw => self.run_raw(job).await,
            Api::Txn => self.run_txn(job).await,
        }
    }

    async fn run_raw(&self, job: Job) -> Result<(), ClientError> {
        let raw = self.client.raw();
        match job {
            Job::Get(key) => raw.get(key).await.map(|_| ()),
            Job::Put(key, value) | Job::Insert(_, key, value) => raw.put(key, value).await,
            Job::Scan(span, limit) => raw.scan(span, limit).await.map(|_| ()),
            Job::ReadModifyWrite(key, value) => {
                raw.get(key.clone()).await?;
                raw.put(key, value).await
            }
        }
    }

    async fn run_txn(&self, job: Job) -> Result<(), ClientError> {
        let transaction = self.client.begin().await?;
        match job {
            Job::Get(key) => return transaction.get(key).await.map(|_| ()),
            Job::Scan(span, limit) => return transaction.scan(span, limit).await.map(|_| ()),
            Job::Put(key, value) | Job::Insert(_, key, value) => transaction.put(key, value)?,
            Job::ReadModifyWrite(key, value) => {
                transaction.get(key.clone()).await?;
                transaction.put(key, value)?;
            }
        }
        transaction.commit().await.map(|_| ())
    }
}

/// Runs one operation of the mix at a time.
pub(super) struct KvWorker {
    access: Access,
    runtime: Arc<dyn Runtime>,
    table: Arc<Table>,
    mix: Mix,
    value_bytes: usize,
    distribution: Distribution,
    zipfian: Option<Arc<Zipfian>>,
    random: StdRng,
}

impl KvWorker {
    pub(super) fn new(
        client: &Client,
        runtime: &Arc<dyn Runtime>,
        table: &Arc<Table>,
        (options, mix): (&KvOptions, Mix),
        zipfian: Option<Arc<Zipfian>>,
        (seed, worker): (u64, u32),
    ) -> Self {
        Self {
            access: Access { client: client.clone(), api: options.api },
            runtime: runtime.clone(),
            table: table.clone(),
            mix,
            value_bytes: options.value_bytes as usize,
            distribution: options.distribution,
            zipfian,
            random: StdRng::seed_from_u64(scramble(seed) ^ u64::from(worker)),
        }
    }

    /// Chooses the number of an existing key.
    fn choose(&mut self) -> u32 {
        let rank = match &self.zipfian {
            Some(zipfian) => zipfian.pick(self.random.random()),
            None => self.random.random_range(0..self.table.keys),
        };
        match self.distribution {
            Distribution::Uniform | Distribution::Zipfian => rank,
            Distribution::Latest => self.table.end.load(Ordering::Relaxed) - 1 - rank,
        }
    }
}

impl Worker for KvWorker {
    type Job = Job;

    fn next(&mut self) -> (Job, Touched) {
        let Mix { reads, inserts, scans, read_modify_writes } = self.mix;
        let choice = self.random.random_range(0..100);
        let number = match (reads..reads + inserts).contains(&choice) {
            true => self.table.next.fetch_add(1, Ordering::Relaxed),
            false => self.choose(),
        };
        let key = self.table.key(number);
        let mut value = || value(&mut self.random, self.value_bytes);
        let job = match choice {
            _ if choice < reads => Job::Get(key),
            _ if choice < reads + inserts => Job::Insert(number, key, value()),
            _ if choice < reads + inserts + scans => {
                Job::Scan(self.table.span_from(number), self.random.random_range(1..=SCAN_MAX))
            }
            _ if choice < reads + inserts + scans + read_modify_writes => {
                Job::ReadModifyWrite(key, value())
            }
            _ => Job::Put(key, value()),
        };
        (job, Touched::one(self.table.slot(number)))
    }

    async fn run(&mut self, job: Job) -> Outcome {
        let deadline = self.runtime.now() + OPERATION_TIMEOUT;
        let mut backoff = Backoff::default();
        loop {
            let error = match self.access.run(job.clone()).await {
                Ok(()) => {
                    if let Job::Insert(number, ..) = job {
                        self.table.inserted(number);
                    }
                    return Outcome::Done;
                }
                Err(error) => error,
            };
            if !error.is_transient() || self.runtime.now() >= deadline {
                return Outcome::Failed(error.to_string());
            }
            backoff.wait(&*self.runtime).await;
        }
    }
}

fn value(random: &mut StdRng, bytes: usize) -> Bytes {
    let mut value = vec![0; bytes];
    random.fill_bytes(&mut value);
    value.into()
}

/// Writes every key once.
pub(super) async fn preload(
    client: &Client,
    table: &Arc<Table>,
    options: &KvOptions,
    seed: u64,
) -> Result<(), WorkloadError> {
    let writer = &BulkWriter::new(client, options.api == Api::Raw);
    let pair_bytes = table.key_bytes as u32 + options.value_bytes;
    let batch_keys = (PRELOAD_BYTES / pair_bytes).clamp(1, PRELOAD_KEYS);
    let bar = keys_bar(table.keys);
    let written = stream::iter((0..table.keys).step_by(batch_keys as usize))
        .map(|first| {
            let mut random = StdRng::seed_from_u64(scramble(seed) ^ scramble(u64::from(first)));
            let last = first.saturating_add(batch_keys).min(table.keys);
            let row = |number| BulkRow {
                key: table.key(number),
                value: Some(value(&mut random, options.value_bytes as usize)),
                ..BulkRow::default()
            };
            let rows: Vec<_> = (first..last).map(row).collect();
            async move { writer.write(&rows).await.map(|()| last - first) }
        })
        .buffer_unordered(PRELOAD_CONCURRENCY)
        .try_for_each(|keys| {
            bar.inc(keys.into());
            ready(Ok(()))
        })
        .await;
    bar.finish_and_clear();
    written.map_err(|error| WorkloadError::Setup { stage: "write the keys", source: error.into() })
}
