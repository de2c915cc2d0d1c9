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
