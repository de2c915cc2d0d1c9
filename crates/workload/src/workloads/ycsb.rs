//! The six core workloads of the Yahoo! Cloud Serving Benchmark (Cooper et al., SoCC 2010), built on [`super::kv`].
//!
//! A record is one value; YCSB's ten fields are not stored separately. As in YCSB, keys are hashed, so hot keys lie in
//! different ranges.

use std::sync::Arc;

use cribwork_client::Client;
use cribwork_types::Runtime;
use serde::Serialize;

use super::kv::{Mix, run_mix};
use crate::{Api, CommonOptions, Distribution, KeyLayout, KvOptions, Summary, WorkloadError};

const NAME: &str = "ycsb";
const TAG: [u8; 4] = *b"ycsb";

/// One of the six YCSB core workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum CoreWorkload {
    /// Half reads, half updates.
    A,
    /// 95 % reads, 5 % updates.
    B,
    /// Reads only.
    C,
    /// 95 % reads, mostly of recent inserts; 5 % inserts.
    D,
    /// 95 % scans of 1 to 100 keys, 5 % inserts.
    E,
    /// Half reads, half read-modify-writes.
    F,
}

impl CoreWorkload {
    fn mix(self) -> Mix {
        let (reads, inserts, scans, read_modify_writes) = match self {
            CoreWorkload::A => (50, 0, 0, 0),
            CoreWorkload::B => (95, 0, 0, 0),
            CoreWorkload::C => (100, 0, 0, 0),
            CoreWorkload::D => (95, 5, 0, 0),
            CoreWorkload::E => (0, 5, 95, 0),
            CoreWorkload::F => (50, 0, 0, 50),
        };
        Mix { reads, inserts, scans, read_modify_writes }
    }

    fn distribution(self) -> Distribution {
        match self {
            CoreWorkload::D => Distribution::Latest,
            _ => Distribution::Zipfian,
        }
    }
}

/// Options of the YCSB workload.
#[derive(Clone, Debug)]
pub struct YcsbOptions {
    /// Options of every workload.
    pub common: CommonOptions,
    /// The core workload to run.
    pub workload: CoreWorkload,
    /// The API to use.
    pub api: Api,
    /// Size of a value in bytes.
    pub value_bytes: u32,
    /// Number of keys to preload.
    pub keys: u32,
}

impl YcsbOptions {
    /// The defaults: the raw API and 100000 values of 1000 bytes, the size of a YCSB record.
    pub fn new(workload: CoreWorkload) -> Self {
        let (common, api) = Default::default();
        Self { common, workload, api, value_bytes: 1000, keys: 100_000 }
    }
}

/// The result of a run.
#[derive(Clone, Debug, Serialize)]
pub struct YcsbReport {
    /// The measurements that every workload reports.
    #[serde(flatten)]
    pub summary: Summary,
    /// The core workload that ran.
    pub core_workload: CoreWorkload,
}

/// Preloads all keys, then runs the core workload for the configured duration.
///
/// # Errors
/// [`WorkloadError`] if the workload could not run.
pub async fn run_ycsb(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    options: &YcsbOptions,
) -> Result<YcsbReport, WorkloadError> {
    run_ycsb_on(client, runtime, options, &KeyLayout::default()).await
}

/// [`run_ycsb`] on keys of another layout.
///
/// # Errors
/// [`WorkloadError`] if the workload could not run.
#[doc(hidden)]
pub async fn run_ycsb_on(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    options: &YcsbOptions,
    layout: &KeyLayout,
) -> Result<YcsbReport, WorkloadError> {
    let YcsbOptions { common, workload, api, value_bytes, keys } = options.clone();
    let distribution = workload.distribution();
    let table = KvOptions { common, api, value_bytes, keys, distribution, ..KvOptions::default() };
    let summary = run_mix(client, runtime, &table, layout, (NAME, TAG), workload.mix()).await?;
    Ok(YcsbReport { summary, core_workload: workload })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mixes_are_those_of_the_paper() {
        use CoreWorkload::{A, B, C, D, E, F};
        let updates = [A, B, C, D, E, F].map(|workload| {
            let Mix { reads, inserts, scans, read_modify_writes } = workload.mix();
            100 - reads - inserts - scans - read_modify_writes
        });
        assert_eq!(updates, [50, 5, 0, 0, 0, 0]);
    }
}
