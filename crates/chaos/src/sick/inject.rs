//! Starts and ends the faults.

use std::path::Path;

use anyhow::Context;

use crate::cluster::{Cluster, ClusterSpec};
use crate::sickness::Sickness;
use crate::system::process::Process;
use crate::system::sick::{Mode, limit_files};
use crate::system::throttle::Throttle;

/// A few megabytes then make enough table files for a write pressure of 1.
const SMALL_MEMTABLES: &str = "[engine]\ndata-memtable = \"64KiB\"\n";
/// Logs several lines for each Raft message.
const VERBOSE_LOG: &str = "--log-level=info,openraft::core=debug";
/// A limit on open files that stdin, stdout and stderr use up.
const NO_FILES: &str = "3";
/// Busy processes for each CPU.
const BUSY_PER_CPU: usize = 2;
/// Uses one CPU, and ends with the harness.
const BUSY_SCRIPT: &str = "while kill -0 $PPID; do :; done";
/// Lets the process `$0` run for a tenth of the time.
const DUTY_CYCLE_SCRIPT: &str =
    "while kill -0 $PPID && kill -s STOP $0; do sleep 0.09; kill -s CONT $0; sleep 0.01; done";

/// Configures the nodes as `fault` needs them.
pub(super) fn prepare(fault: Sickness, spec: &mut ClusterSpec) -> anyhow::Result<()> {
    if fault == Sickness::CompactionsStop {
        let path = spec.directory.join("config.toml");
        std::fs::write(&path, SMALL_MEMTABLES)?;
        spec.extras.flags.push(format!("--config={}", path.display()));
    }
    if fault == Sickness::LogReaderStalls {
        spec.extras.has_log_reader = true;
        spec.extras.flags.push(VERBOSE_LOG.to_owned());
    }
    Ok(())
}

/// A fault in progress. `helpers` comes first, so that they are killed before their cgroup is removed.
#[derive(Default)]
pub(super) struct Injected {
    helpers: Vec<Process>,
    throttle: Option<Throttle>,
    /// A process, and its earlier limit on open files.
    files: Option<(u32, String)>,
}

impl Injected {
    /// Starts `fault` on the node `sick`, or else on all. The output of helpers goes to `logs`.
    pub(super) fn start(
        cluster: &mut Cluster,
        fault: Sickness,
        sick: Option<usize>,
        logs: &Path,
    ) -> anyhow::Result<Self> {
        let mut injected = Self::default();
        let one = || sick.context("the fault needs a node");
        match fault {
            Sickness::WritesHang => set(cluster, sick, Mode::WritesHang)?,
            Sickness::SyncsHang => set(cluster, sick, Mode::SyncsHang)?,
            Sickness::ReadsHang => set(cluster, sick, Mode::ReadsHang)?,
            Sickness::SlowDisk => set(cluster, sick, Mode::DiskSlow)?,
            Sickness::CompactionsStop => set(cluster, sick, Mode::CompactionsHang)?,
            Sickness::WorkerBlocks => set(cluster, sick, Mode::WorkerHangs)?,
            Sickness::Panic => set(cluster, sick, Mode::ClockFails)?,
            Sickness::AllDisksSlow => set(cluster, sick, Mode::DiskBusy)?,
            Sickness::CpuLimit => injected.limit_cpu(cluster.nodes[one()?].pid()?, logs)?,
            Sickness::LogReaderStalls => {
                let reader = cluster.nodes[one()?].log_reader.as_ref().context("no log reader")?;
                reader.pause(&cluster.stop)?;
            }
            Sickness::NoFiles => {
                let pid = cluster.nodes[one()?].pid()?;
                injected.files = Some((pid, limit_files(pid, NO_FILES)?));
            }
            Sickness::AllCpusBusy => {
                for _ in 0..std::thread::available_parallelism()?.get() * BUSY_PER_CPU {
                    injected.helpers.push(Process::script(BUSY_SCRIPT, "busy", logs, "busy")?);
                }
            }
        }
        Ok(injected)
    }

    fn limit_cpu(&mut self, pid: u32, logs: &Path) -> anyhow::Result<()> {
        let helper = match Throttle::cpu() {
            Ok(throttle) => {
                // A lightly loaded node needs less than the quota, so a busy process shares it.
                let busy = Process::script(BUSY_SCRIPT, "busy", logs, "busy")?;
                throttle.take(busy.pid())?;
                throttle.take(pid)?;
                self.throttle = Some(throttle);
                busy
            }
            Err(error) => {
                eprintln!("cpu-limit uses SIGSTOP, because it has no cgroup: {error:#}");
                Process::script(DUTY_CYCLE_SCRIPT, &pid.to_string(), logs, "duty-cycle")?
            }
        };
        self.helpers.push(helper);
        Ok(())
    }

    /// Ends the fault. A node that has exited stays down.
    pub(super) fn heal(self, cluster: &mut Cluster) -> anyhow::Result<()> {
        drop(self.helpers);
        drop(self.throttle);
        if let Some((pid, limit)) = self.files {
            limit_files(pid, &limit)?;
        }
        set(cluster, None, Mode::Well)?;
        for node in &mut cluster.nodes {
            if node.ended()?.is_none() {
                node.signal("CONT")?;
                node.log_reader.iter().try_for_each(|reader| reader.signal("CONT"))?;
            }
        }
        Ok(())
    }
}

/// Sets the mode of the library in the node `sick`, or else in all.
fn set(cluster: &Cluster, sick: Option<usize>, mode: Mode) -> anyhow::Result<()> {
    for (number, node) in cluster.nodes.iter().enumerate() {
        if sick.is_none_or(|sick| sick == number) {
            node.sick.as_ref().context("nothing preloaded")?.set(mode)?;
        }
    }
    Ok(())
}
