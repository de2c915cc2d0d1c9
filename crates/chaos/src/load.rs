//! The workloads: child processes that run during the faults and check their own histories.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::system::process::{Process, describe_status};
use crate::system::stop::Stop;

/// Time limit for a workload's set-up.
const BEGIN_LIMIT: Duration = Duration::from_secs(120);
/// A fragment of the progress line that a workload prints under load.
const PROGRESS: &str = " ops, ";

/// A running workload.
#[derive(Debug)]
pub(crate) struct Load {
    name: &'static str,
    process: Process,
}

/// The result of a workload.
#[derive(Clone, Debug)]
pub(crate) struct LoadResult {
    pub(crate) name: &'static str,
    /// Its exit status: 0 if its checks pass, 2 for a violation.
    pub(crate) code: Option<i32>,
    /// Its JSON report.
    pub(crate) report: Option<Value>,
    /// The tail of its stderr, if it failed.
    pub(crate) message: String,
}

/// How far a load has come.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Progress {
    pub(crate) seconds: f64,
    /// Operations that have succeeded.
    pub(crate) ops: u64,
}

impl Progress {
    /// Parses a workload's stderr, which has a line like `bank 3 s of 10 s: 90 ops, 30/s, 0 errors` for each second.
    fn parse(stderr: &str) -> Self {
        let mut progress = Self::default();
        for (head, _) in stderr.lines().filter_map(|line| line.split_once(PROGRESS)) {
            if let Some(ops) = head.rsplit(' ').next().and_then(|ops| ops.parse().ok()) {
                progress = Self { seconds: progress.seconds + 1.0, ops };
            }
        }
        progress
    }

    /// Operations per second since `earlier`.
    pub(crate) fn rate_since(self, earlier: Self) -> f64 {
        let seconds = self.seconds - earlier.seconds;
        if seconds > 0.0 { self.ops.saturating_sub(earlier.ops) as f64 / seconds } else { 0.0 }
    }
}

impl Load {
    /// Starts `workload NAME` with `more` options.
    pub(crate) fn start(
        cluster: &Cluster,
        binary: &Path,
        directory: &Path,
        name: &'static str,
        more: &[String],
    ) -> anyhow::Result<Self> {
        let mut command = Command::new(binary);
        command.args(["workload", name, "--output", "json", "--endpoints", &cluster.endpoints()]);
        command.args(more);
        Ok(Self { name, process: Process::start(command, directory, name)? })
    }

    /// Waits until the workload has started its load.
    pub(crate) fn wait_begun(&mut self, stop: &Stop) -> anyhow::Result<()> {
        let limit = BEGIN_LIMIT;
        let begun = stop.wait(self.name, limit, || {
            if self.process.stderr().contains(PROGRESS) {
                return Ok(Ok(()));
            }
            match self.process.ended()? {
                Some(status) => {
                    Ok(Err(format!("{}: {}", describe_status(status), self.process.stderr())))
                }
                None => bail!("the load has not started yet"),
            }
        });
        begun?.map_err(|how| anyhow::anyhow!("workload {} exited during set-up: {how}", self.name))
    }

    /// Its progress, which is up to a second old.
    pub(crate) fn progress(&self) -> Progress {
        Progress::parse(&self.process.stderr())
    }

    /// Ends the load early. The workload then checks its history as usual.
    pub(crate) fn end_load(&mut self) -> anyhow::Result<()> {
        if self.is_running() { self.process.signal("INT") } else { Ok(()) }
    }

    /// Whether it is still running.
    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.process.ended(), Ok(None))
    }

    /// Waits until it has checked its history and exited.
    pub(crate) fn finish(mut self, stop: &Stop, limit: Duration) -> anyhow::Result<LoadResult> {
        let process = &mut self.process;
        let ended = stop.wait(self.name, limit, || process.ended()?.context("still running"));
        stop.check()?;
        let stderr = self.process.stderr();
        let tail: Vec<_> = stderr.lines().filter(|line| !line.contains(PROGRESS)).collect();
        let tail = tail[tail.len().saturating_sub(8)..].join("\n");
        Ok(match ended {
            Ok(status) => LoadResult {
                name: self.name,
                code: status.code(),
                report: serde_json::from_str(self.process.stdout().trim()).ok(),
                message: if status.success() { String::new() } else { tail },
            },
            Err(error) => LoadResult {
                name: self.name,
                code: None,
                report: None,
                message: format!("{error:#}\n{tail}"),
            },
        })
    }
}

/// `--duration`, `--workers` and `--seed`.
pub(crate) fn options(duration: Duration, workers: u32, seed: u64) -> Vec<String> {
    let duration = format!("{}ms", duration.as_millis());
    let pairs = [
        ["--duration".to_owned(), duration],
        ["--workers".to_owned(), workers.to_string()],
        ["--seed".to_owned(), seed.to_string()],
    ];
    pairs.into_iter().flatten().collect()
}

/// The file to which a workload writes its history.
pub(crate) fn history_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.jsonl"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_comes_from_the_progress_lines() {
        let first = "bank 1 s of 9 s: 30 ops, 30/s, 0 errors\n";
        let more = "WARN an operation failed\nbank 2 s of 9 s: 30 ops, 0/s, 1 errors\n\
                    bank 3 s of 9 s: 40 ops, 10/s, 1 errors\nbank 4 s of 9 s: 5";
        let (early, late) = (Progress::parse(first), Progress::parse(&format!("{first}{more}")));
        assert_eq!(late.rate_since(early), 5.0);
        assert_eq!(late.rate_since(late), 0.0);
    }
}
