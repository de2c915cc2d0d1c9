//! The four loads of a cell: the bank, raw writes, etcd puts and a feed of the bank.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use crate::cluster::{Cluster, READY_LIMIT};
use crate::feed::Feed;
use crate::load::{Load, LoadResult, Progress, history_path, options};
use crate::sick::etcd::Writers;
use crate::sick::places::NODES;
use crate::sick::row::Row;
use crate::system::stop::Stop;

/// The names of the loads. Arrays of figures have this order.
pub(super) const LOADS: [&str; 4] = ["bank", "raw", "etcd", "feed"];
/// The workers of each load. They are few, so that slow operations lower the rate.
const WORKERS: u32 = 2;
const ACCOUNTS: &str = "100";
/// So many keys that few writes are overwritten before the final read.
const RAW_KEYS: &str = "300";
/// The duration of the workloads, which the harness ends earlier.
const UNTIL_ENDED: Duration = Duration::from_secs(7 * 24 * 3600);
/// Time limit for a workload to check its history.
const CHECK_LIMIT: Duration = Duration::from_secs(120);
const POLL_PERIOD: Duration = Duration::from_millis(50);

/// The running loads.
pub(super) struct Loads {
    bank: Load,
    raw: Load,
    etcd: Writers,
    feed: WatchedFeed,
    stop: Stop,
}

/// A feed, and the times at which its checkpoint advanced.
struct WatchedFeed {
    /// The feed, or its first failure.
    feed: anyhow::Result<Feed>,
    begun: Instant,
    checkpoint: u64,
    transfers: u64,
    advanced: Instant,
    pause: Duration,
}

impl WatchedFeed {
    fn new(feed: Feed) -> Self {
        let (begun, pause) = (Instant::now(), Duration::ZERO);
        Self { feed: Ok(feed), begun, checkpoint: 0, transfers: 0, advanced: begun, pause }
    }

    fn poll(&mut self) {
        self.pause = self.pause.max(self.advanced.elapsed());
        let Ok(feed) = &mut self.feed else { return };
        match feed.poll() {
            Ok((checkpoint, transfers)) => {
                if checkpoint > self.checkpoint {
                    self.advanced = Instant::now();
                }
                (self.checkpoint, self.transfers) = (checkpoint, transfers);
            }
            Err(error) => self.feed = Err(error),
        }
    }
}

impl Loads {
    /// Starts the loads, each at `rate`, and waits until the etcd namespace exists. The puts avoid the node `sick`.
    pub(super) fn start(
        cluster: &Cluster,
        logs: &Path,
        rate: u32,
        seed: u64,
        sick: Option<usize>,
    ) -> anyhow::Result<Self> {
        let healthy = cluster.nodes.iter().enumerate().filter(|(number, _)| Some(*number) != sick);
        let addresses = healthy.filter_map(|(_, node)| node.setup.etcd.clone()).collect();
        let period = Duration::from_secs(WORKERS.into()).checked_div(rate).unwrap_or_default();
        let etcd = Writers::start(addresses, WORKERS, period)?;
        let feed = WatchedFeed::new(Feed::start(cluster, logs).context("the feed")?);
        let mut common = options(UNTIL_ENDED, WORKERS, seed);
        common.push(format!("--ranges={NODES}"));
        common.extend((rate > 0).then(|| format!("--rate={rate}")));
        let start = |name: &'static str, more: &[&str]| {
            let mut flags = common.clone();
            flags.extend(more.iter().map(|flag| (*flag).to_owned()));
            Load::start(cluster, cluster.binary(), logs, name, &flags)
        };
        let history = history_path(logs, "register").display().to_string();
        let bank = start("bank", &["--accounts", ACCOUNTS])?;
        let raw = start("register", &["--keys", RAW_KEYS, "--history", &history])?;
        cluster.stop.wait("the etcd load", READY_LIMIT, || {
            ensure!(etcd.progress().ops > 0, "no put has succeeded");
            Ok(())
        })?;
        Ok(Self { bank, raw, etcd, feed, stop: cluster.stop.clone() })
    }

    /// Waits until the workloads have finished their set-up.
    pub(super) fn wait_begun(&mut self) -> anyhow::Result<()> {
        self.bank.wait_begun(&self.stop)?;
        self.raw.wait_begun(&self.stop)
    }

    /// Forgets the feed's pauses so far. They are true only while [`Self::watch`] runs.
    pub(super) fn reset_feed_pause(&mut self) {
        (self.feed.advanced, self.feed.pause) = (Instant::now(), Duration::ZERO);
    }

    /// Reads the feed for `duration`, and calls `tick` now and then. Returns the rate of each load in that time.
    pub(super) fn watch(
        &mut self,
        duration: Duration,
        mut tick: impl FnMut(),
    ) -> anyhow::Result<[f64; 4]> {
        let (begun, first) = (Instant::now(), self.progress());
        while begun.elapsed() < duration {
            self.stop.sleep(POLL_PERIOD)?;
            self.feed.poll();
            tick();
        }
        let last = self.progress();
        Ok(std::array::from_fn(|load| last[load].rate_since(first[load])))
    }

    fn progress(&mut self) -> [Progress; 4] {
        self.feed.poll();
        let seconds = self.feed.begun.elapsed().as_secs_f64();
        let feed = Progress { seconds, ops: self.feed.transfers };
        [self.bank.progress(), self.raw.progress(), self.etcd.progress(), feed]
    }

    /// Ends the loads, and records in `row` whether anything was lost. Returns the longest pause of each, in seconds.
    pub(super) fn finish(mut self, cluster: &Cluster, row: &mut Row) -> anyhow::Result<[f64; 4]> {
        self.bank.end_load()?;
        self.raw.end_load()?;
        let etcd = self.etcd.end_load();
        match self.etcd.lost() {
            Ok(lost) if lost.is_empty() => {}
            Ok(lost) => row.violation(format!("etcd lost {} puts, first {}", lost.len(), lost[0])),
            Err(error) => row.violation(format!("etcd's keys cannot be read: {error:#}")),
        }
        let bank = record(&self.bank.finish(&self.stop, CHECK_LIMIT)?, row);
        let raw = record(&self.raw.finish(&self.stop, CHECK_LIMIT)?, row);
        if let Err(error) = self.feed.feed.and_then(|feed| feed.finish(cluster)) {
            row.violation(format!("the feed: {error:#}"));
        }
        Ok([bank, raw, etcd.as_secs_f64(), self.feed.pause.as_secs_f64()])
    }
}

/// Records a workload's verdict. Returns its longest pause, overall or on one range, in seconds.
fn record(ended: &LoadResult, row: &mut Row) -> f64 {
    let message = format!("workload {}: {}", ended.name, ended.message);
    match ended.code {
        Some(0) => {}
        Some(2) => row.violation(message),
        _ => row.inconclusive(message),
    }
    let gap_ms = |field: &str| ended.report.as_ref().and_then(|report| report[field].as_f64());
    ["max_gap_ms", "max_range_gap_ms"].into_iter().filter_map(gap_ms).fold(0.0, f64::max) / 1e3
}
