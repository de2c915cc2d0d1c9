//! The key-value benchmark: single-key reads and writes, raw or as one transaction per operation.
//!
//! Keys: `"wkv_" ++ spread u32 ++ number u64`, padded with zeros. The spread number is a hash of the key's number, so
//! consecutive keys, and the hot keys of a skewed distribution, lie in different ranges. Counters and times ascend with
//! the number instead, as an application's do, so all inserts go to the last range.
//!
//! Nothing is checked here, so a write whose response was lost is simply retried. [`super::ycsb`] uses the same code
//! with other operation mixes.

mod worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use cribwork_client::Client;
use cribwork_types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use cribwork_types::{KeyRange, Runtime};
use serde::Serialize;

pub(crate) use self::worker::Mix;
use self::worker::{KvWorker, preload};
use crate::drive::drive;
use crate::drive::progress::print_line;
use crate::keyspace::{KeyLayout, KeySpace, scramble, spread_evenly};
use crate::options::check_bounds;
use crate::setup::prepare;
use crate::zipfian::Zipfian;
use crate::{CommonOptions, Summary, WorkloadError};

const NAME: &str = "kv";
const TAG: [u8; 4] = *b"wkv_";
/// The length of the tag, the spread number and the key number.
const KEY_BYTES_MIN: u32 = 16;
const KEYS_MAX: u32 = 100_000_000;

/// Which API a workload uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Api {
    /// Single keys without transactions.
    #[default]
    Raw,
    /// One transaction per operation.
    Txn,
}

/// How keys are chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Distribution {
    /// All keys are equally likely.
    #[default]
    Uniform,
    /// A few keys are hot, as in YCSB.
    Zipfian,
    /// The most recently inserted keys are hot, as in YCSB.
    Latest,
}

/// Options of the kv workload.
#[derive(Clone, Debug)]
pub struct KvOptions {
    /// Options of every workload.
    pub common: CommonOptions,
    /// The API to use.
    pub api: Api,
    /// Percentage of operations that are reads.
    pub read_percent: u32,
    /// Size of a key in bytes.
    pub key_bytes: u32,
    /// Size of a value in bytes.
    pub value_bytes: u32,
    /// Number of keys.
    pub keys: u32,
    /// How keys are chosen.
    pub distribution: Distribution,
}

impl Default for KvOptions {
    /// Raw writes of 128 bytes to 100000 keys of 16 bytes, chosen uniformly.
    fn default() -> Self {
        Self {
            common: CommonOptions::default(),
            api: Api::Raw,
            read_percent: 0,
            key_bytes: KEY_BYTES_MIN,
            value_bytes: 128,
            keys: 100_000,
            distribution: Distribution::Uniform,
        }
    }
}

impl KvOptions {
    fn check(&self) -> Result<(), WorkloadError> {
        self.common.check()?;
        check_bounds("read percent", self.read_percent, 0, 100)?;
        check_bounds("key size", self.key_bytes, KEY_BYTES_MIN, KEY_BYTES_MAX as u32)?;
        check_bounds("value size", self.value_bytes, 0, VALUE_BYTES_MAX as u32)?;
        check_bounds("keys", self.keys, 1, KEYS_MAX)
    }
}

/// The result of a run.
#[derive(Clone, Debug, Serialize)]
pub struct KvReport {
    /// The measurements that every workload reports.
    #[serde(flatten)]
    pub summary: Summary,
}

/// The keys of one run.
#[derive(Debug)]
struct Table {
    space: KeySpace,
    key_bytes: usize,
    /// Number of keys before the load.
    keys: u32,
    /// The number of the next key to insert.
    next: AtomicU32,
    /// One more than the highest inserted key number. Inserts of lower numbers may still be in flight.
    end: AtomicU32,
}

impl Table {
    fn new(space: KeySpace, key_bytes: u32, keys: u32) -> Self {
        let (next, end) = (keys.into(), keys.into());
        let key_bytes = (key_bytes as usize).max(space.prefix_bytes() + size_of::<u64>());
        Self { space, key_bytes, keys, next, end }
    }

    fn inserted(&self, number: u32) {
        self.end.fetch_max(number.saturating_add(1), Ordering::Relaxed);
    }

    /// The span from this key to the end of the table.
    fn span_from(&self, number: u32) -> KeyRange {
        KeyRange { start: self.key(number), end: self.space.end() }
    }

    fn spread(&self, number: u32) -> u32 {
        match self.space.shape().ascends() {
            true if number < self.keys => spread_evenly(number, self.keys),
            true => u32::MAX,
            false => (scramble(u64::from(number)) >> 32) as u32,
        }
    }

    fn slot(&self, number: u32) -> usize {
        self.space.slot(self.spread(number))
    }

    fn key(&self, number: u32) -> Bytes {
        let mut key = self.space.prefix(self.spread(number), self.key_bytes);
        key.extend_from_slice(&u64::from(number).to_be_bytes());
        key.resize(self.key_bytes, 0);
        key.into()
    }
}

/// Preloads all keys if the mix has reads, then reads and writes for the configured duration.
///
/// # Errors
/// [`WorkloadError`] if the workload could not run.
pub async fn run_kv(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    options: &KvOptions,
) -> Result<KvReport, WorkloadError> {
    run_kv_on(client, runtime, options, &KeyLayout::default()).await
}

/// [`run_kv`] on keys of another layout.
///
/// # Errors
/// [`WorkloadError`] if the workload could not run.
#[doc(hidden)]
pub async fn run_kv_on(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    options: &KvOptions,
    layout: &KeyLayout,
) -> Result<KvReport, WorkloadError> {
    let mix = Mix { reads: options.read_percent, ..Mix::default() };
    let summary = run_mix(client, runtime, options, layout, (NAME, TAG), mix).await?;
    Ok(KvReport { summary })
}

/// Runs `mix` on the keys under a tag. `mix` replaces `options.read_percent`.
///
/// # Errors
/// [`WorkloadError`] if the workload could not run.
pub(crate) async fn run_mix(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    options: &KvOptions,
    layout: &KeyLayout,
    (name, tag): (&'static str, [u8; 4]),
    mix: Mix,
) -> Result<Summary, WorkloadError> {
    options.check()?;
    let space = KeySpace::new(tag, options.common.ranges).with(layout);
    let space = if options.api == Api::Raw { space.raw() } else { space };
    prepare(client, runtime, &space).await?;
    let table = Arc::new(Table::new(space.clone(), options.key_bytes, options.keys));
    let seed = options.common.seed.unwrap_or_else(|| runtime.random_u64());
    tracing::info!(seed, name, "starting the workload");
    if mix != Mix::default() {
        print_line(&format!("{name}: writing {} keys", options.keys));
        preload(client, &table, options, seed).await?;
    }
    let zipfian = match options.distribution {
        Distribution::Uniform => None,
        Distribution::Zipfian | Distribution::Latest => Some(Arc::new(Zipfian::new(options.keys))),
    };
    let workers = (0..options.common.workers)
        .map(|worker| {
            KvWorker::new(client, runtime, &table, (options, mix), zipfian.clone(), (seed, worker))
        })
        .collect();
    let (_, summary) = drive(name, runtime, &options.common, space.slots(), workers).await?;
    Ok(summary)
}

#[cfg(test)]
mod tests {
    use cribwork_types::key_shape::{KeyShape, LONG_PREFIX};

    use super::*;

    #[test]
    fn keys_have_the_size_asked_for_and_lie_in_their_slots() {
        for key_bytes in [16, 40] {
            let table = Table::new(KeySpace::new(TAG, 4), key_bytes, 100);
            let bounds = table.space.split_keys();
            let mut used = [0; 4];
            for number in 0..100 {
                let (key, slot) = (table.key(number), table.slot(number));
                assert_eq!(key.len(), key_bytes as usize);
                assert!(table.span_from(number).contains(&key));
                assert_eq!(key[8..16], u64::from(number).to_be_bytes());
                assert!(bounds[slot] <= key && bounds.get(slot + 1).is_none_or(|next| *next > key));
                used[slot] += 1;
            }
            assert!(used.iter().all(|count| *count > 10), "{used:?}");
        }
    }

    #[test]
    fn only_counters_and_times_ascend_and_no_key_is_cut_short() {
        for shape in KeyShape::ALL {
            let layout = KeyLayout::new(LONG_PREFIX.into(), shape).unwrap();
            let table = Table::new(KeySpace::new(TAG, 4).with(&layout), 16, 100);
            let keys: Vec<Bytes> = (0..110).map(|number| table.key(number)).collect();
            assert_eq!(keys.is_sorted_by(|a, b| a < b), shape.ascends(), "{shape:?}");
            assert!(keys[107].ends_with(&107_u64.to_be_bytes()));
        }
    }

    #[test]
    fn invalid_options_are_rejected() {
        let good = KvOptions::default();
        assert!(good.check().is_ok());
        assert!(KvOptions { read_percent: 101, ..good.clone() }.check().is_err());
        assert!(KvOptions { key_bytes: 15, ..good.clone() }.check().is_err());
        assert!(KvOptions { keys: 0, ..good }.check().is_err());
    }

    #[test]
    fn the_report_is_the_summary() {
        let summary = Summary { workload: NAME, ..Default::default() };
        let report = serde_json::to_value(KvReport { summary: summary.clone() }).unwrap();
        assert_eq!(report, serde_json::to_value(summary).unwrap());
        assert_eq!(report.as_object().unwrap().len(), 14);
    }
}
