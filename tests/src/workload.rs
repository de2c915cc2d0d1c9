//! `cribwork workload` as a load that runs until the test's steps are done.

use std::time::Duration;

use serde_json::Value;

use crate::{Cluster, Process, wait_until};

/// How long a workload may take for its setup, for some operations, or for its check.
const LIMIT: Duration = Duration::from_secs(120);

/// A running workload. Killed when dropped.
#[derive(Debug)]
pub struct Workload(Process);

impl Workload {
    /// Starts `cribwork workload` with `args`, and waits until an operation has succeeded.
    #[track_caller]
    pub fn start<'a>(cluster: &Cluster, args: impl IntoIterator<Item = &'a str>) -> Self {
        let endless = ["--duration", "1h", "--output", "json"];
        let args: Vec<_> = ["workload"].into_iter().chain(args).chain(endless).collect();
        let mut workload = Self(cluster.spawn(&args));
        workload.wait(|totals| totals.last() > Some(&0));
        workload
    }

    /// Waits until `count` operations have succeeded after this call.
    ///
    /// # Panics
    /// If the workload has ended, or they do not come in time.
    #[track_caller]
    pub fn wait_for(&mut self, count: u64) {
        // The next line also counts operations from before this call.
        let next = self.totals().len();
        self.wait(|totals| matches!(totals[next..], [first, .., last] if last >= first + count));
    }

    /// Checks that the load still makes progress, ends it, and returns its report.
    ///
    /// # Panics
    /// If it had ended already, or its check fails.
    #[track_caller]
    pub fn finish(mut self) -> Value {
        self.wait_for(1);
        self.0.signal("INT");
        self.0.wait(LIMIT).json()
    }

    /// The number of operations in each line of progress so far.
    fn totals(&self) -> Vec<u64> {
        let total = |line: &str| line.split_once(" ops, ")?.0.rsplit(' ').next()?.parse().ok();
        self.0.stderr().lines().filter_map(total).collect()
    }

    #[track_caller]
    fn wait(&mut self, is_enough: impl Fn(&[u64]) -> bool) {
        wait_until("the load makes progress", LIMIT, || {
            assert!(self.0.is_running(), "the load has ended: {}", self.0.stderr());
            if is_enough(&self.totals()) { Ok(()) } else { Err(self.0.stderr()) }
        });
    }
}
