//! The register workload: reads, writes, deletes and compare-and-swaps of single keys through the raw API, recorded in
//! a [`History`].
//!
//! Keys: `"wreg" ++ spread u32 ++ run u64 ++ number u32`. `run` is a cluster timestamp, so every key starts absent.
//! Every written value is unique, so a read identifies the write that it saw. Puts and deletes use atomic mode
//! ([`RawClient::atomic`](cribwork_client::RawClient)); otherwise a compare-and-swap would not be atomic with respect
//! to them.
//!
//! After the load, every key is read once more. The `linearizable` and `acknowledged` checkers of [`cribwork_checker`]
//! then check the whole history.

mod worker;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_checker::{History, Op, Operation, Outcome, acknowledged, linearizable};
use cribwork_client::Client;
use cribwork_client::bulk::Retry;
use cribwork_types::{Runtime, Timestamp};
use futures::{StreamExt, stream};

use self::worker::RegisterWorker;
use crate::drive::drive;
use crate::history::report::{
    HistoryReport, checker_options, clock_zero_unix_ms, history_of, nanos,
};
use crate::keyspace::{KeyLayout, KeySpace, spread_evenly};
use crate::options::check_bounds;
use crate::setup::{prepare, run_number};
use crate::{CommonOptions, WorkloadError};

const NAME: &str = "register";
const TAG: [u8; 4] = *b"wreg";
const KEYS_MAX: u32 = 100_000;
/// How long the final reads are retried. The cluster may only just have recovered from a fault.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(60);
const FINAL_CONCURRENCY: usize = 8;

/// Options of the register workload.
#[derive(Clone, Debug)]
pub struct RegisterOptions {
    /// Options of every workload.
    pub common: CommonOptions,
    /// Number of keys. Fewer keys cause more contention, and histories that are harder to check.
    pub keys: u32,
}

impl Default for RegisterOptions {
    /// 32 keys.
    fn default() -> Self {
        Self { common: CommonOptions::default(), keys: 32 }
    }
}

/// The keys of one run.
#[derive(Clone, Debug)]
struct Registers {
    space: KeySpace,
    run: Timestamp,
    keys: u32,
}

impl Registers {
    fn key(&self, number: u32) -> Bytes {
        let mut key = self.space.prefix(spread_evenly(number, self.keys), 12);
        key.extend_from_slice(&self.run.0.to_be_bytes());
        key.extend_from_slice(&number.to_be_bytes());
        key.into()
    }

    fn slot(&self, number: u32) -> usize {
        self.space.slot(spread_evenly(number, self.keys))
    }
}

/// Runs the register workload for the configured duration, reads every key once more, and checks the history.
///
/// # Errors
/// [`WorkloadError`] if the workload could not run. The checkers' findings are in the report.
pub async fn run_register(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    options: &RegisterOptions,
) -> Result<(HistoryReport, History), WorkloadError> {
    run_register_on(client, runtime, options, &KeyLayout::default()).await
}

/// [`run_register`] on keys of another layout.
///
/// # Errors
/// [`WorkloadError`] if the workload could not run.
#[doc(hidden)]
pub async fn run_register_on(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    options: &RegisterOptions,
    layout: &KeyLayout,
) -> Result<(HistoryReport, History), WorkloadError> {
    options.common.check()?;
    check_bounds("keys", options.keys, 1, KEYS_MAX)?;
    let space = KeySpace::new(TAG, options.common.ranges).with(layout).raw();
    prepare(client, runtime, &space).await?;
    let run = run_number(client, runtime).await?;
    let registers = Registers { space: space.clone(), run, keys: options.keys };
    let seed = options.common.seed.unwrap_or_else(|| runtime.random_u64());
    tracing::info!(seed, %run, "starting the register workload");
    let clock_zero = clock_zero_unix_ms(runtime);

    let workers = (0..options.common.workers)
        .map(|worker| RegisterWorker::new(client, runtime, registers.clone(), worker, seed))
        .collect();
    let (workers, summary) = drive(NAME, runtime, &options.common, space.slots(), workers).await?;
    let mut operations: Vec<Operation> =
        workers.into_iter().flat_map(RegisterWorker::into_record).collect();
    tracing::info!(operations = operations.len(), "load finished; reading every key");
    operations.extend(read_all_keys(client, runtime, &registers, options.common.workers).await);
    let history = history_of(operations)?;

    let checks = checker_options(&history);
    let verdicts = vec![linearizable(&history, &checks), acknowledged(&history, &checks)];
    let report = HistoryReport::new(summary, clock_zero, &history, verdicts);
    Ok((report, history))
}

/// Reads every key. Each read is a separate process, numbered from `first_process`.
async fn read_all_keys(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    registers: &Registers,
    first_process: u32,
) -> Vec<Operation> {
    let deadline = runtime.now() + FINAL_READ_TIMEOUT;
    let reads = (0..registers.keys).map(|number| async move {
        let (raw, key) = (client.raw(), registers.key(number));
        let invoke = nanos(runtime.now());
        let read = Retry::until(&**runtime, deadline).run(|| raw.get(key.clone())).await;
        let outcome = match &read {
            Ok(_) => Outcome::Ok,
            Err(error) => {
                tracing::warn!(%error, number, "the final read of a key failed");
                Outcome::Failed
            }
        };
        let value = read.ok().flatten().map(Into::into);
        Operation {
            process: u64::from(first_process) + u64::from(number),
            invoke,
            complete: Some(nanos(runtime.now())),
            outcome,
            is_final: true,
            op: Op::Get { key: key.into(), value },
        }
    });
    stream::iter(reads).buffer_unordered(FINAL_CONCURRENCY).collect().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_a_run_lie_in_their_slots_and_in_no_other_run() {
        let registers = Registers { space: KeySpace::new(TAG, 4), run: Timestamp(9), keys: 32 };
        let bounds = registers.space.split_keys();
        let next = Registers { run: Timestamp(10), ..registers.clone() };
        for number in 0..32 {
            let (key, slot) = (registers.key(number), registers.slot(number));
            assert!(bounds[slot] <= key && bounds.get(slot + 1).is_none_or(|bound| *bound > key));
            assert_ne!(key, next.key(number));
        }
        assert_eq!(registers.slot(31), 3);
    }
}
