//! Limits a process's write rate on one device, or its CPU time, with cgroup v1 or v2.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

/// The throttled bandwidth.
const BYTES_PER_SECOND: u64 = 256 * 1024;
/// Low enough that every sync takes longer than the default of the setting `slow_sync`.
const WRITES_PER_SECOND: u64 = 4;
/// The CPU time that a throttled process gets in each period, microseconds.
const CPU_QUOTA_US: u64 = 10_000;
const CPU_PERIOD_US: u64 = 100_000;

/// The root of cgroup v2, and the parent of the roots of v1.
const ROOT: &str = "/sys/fs/cgroup";

/// A cgroup. Dropping it releases its processes and removes it.
#[derive(Debug)]
pub(crate) struct Throttle {
    root: PathBuf,
    group: PathBuf,
}

impl Throttle {
    /// Creates a cgroup that throttles writes to `device` (`MAJOR:MINOR`).
    pub(crate) fn disk(device: &str) -> anyhow::Result<Self> {
        let throttle = Self::create("blkio", "io", &device[2..])?;
        if throttle.is_v2() {
            let limits = format!("{device} wbps={BYTES_PER_SECOND} wiops={WRITES_PER_SECOND}");
            throttle.set("io.max", &limits)?;
        } else {
            let (bytes, writes) =
                (format!("{device} {BYTES_PER_SECOND}"), format!("{device} {WRITES_PER_SECOND}"));
            throttle.set("blkio.throttle.write_bps_device", &bytes)?;
            throttle.set("blkio.throttle.write_iops_device", &writes)?;
        }
        Ok(throttle)
    }

    /// Creates a cgroup whose processes share a tenth of one CPU.
    pub(crate) fn cpu() -> anyhow::Result<Self> {
        let throttle = Self::create("cpu", "cpu", "cpu")?;
        if throttle.is_v2() {
            throttle.set("cpu.max", &format!("{CPU_QUOTA_US} {CPU_PERIOD_US}"))?;
        } else {
            throttle.set("cpu.cfs_period_us", &CPU_PERIOD_US.to_string())?;
            throttle.set("cpu.cfs_quota_us", &CPU_QUOTA_US.to_string())?;
        }
        Ok(throttle)
    }

    /// Creates a cgroup with the controller that the two versions call `v1` and `v2`.
    fn create(v1: &str, v2: &str, name: &str) -> anyhow::Result<Self> {
        let top = Path::new(ROOT);
        let root = if top.join(v1).join("cgroup.procs").exists() {
            top.join(v1)
        } else if fs::read_to_string(top.join("cgroup.controllers"))
            .is_ok_and(|controllers| controllers.split_whitespace().any(|it| it == v2))
        {
            fs::write(top.join("cgroup.subtree_control"), format!("+{v2}")).context("cgroup v2")?;
            top.to_owned()
        } else {
            bail!("there is neither cgroup v1 with {v1} nor v2 with {v2}");
        };
        let group = root.join(format!("cribwork-chaos-{}-{name}", std::process::id()));
        fs::create_dir_all(&group).with_context(|| format!("cannot create {}", group.display()))?;
        Ok(Self { root, group })
    }

    fn is_v2(&self) -> bool {
        self.root == Path::new(ROOT)
    }

    fn set(&self, file: &str, line: &str) -> anyhow::Result<()> {
        fs::write(self.group.join(file), line).with_context(|| format!("cannot write {file}"))
    }

    /// Moves a process into the cgroup.
    pub(crate) fn take(&self, pid: u32) -> anyhow::Result<()> {
        self.set("cgroup.procs", &pid.to_string())
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        let processes = fs::read_to_string(self.group.join("cgroup.procs")).unwrap_or_default();
        for process in processes.lines() {
            // The process may have exited.
            let _ = fs::write(self.root.join("cgroup.procs"), process);
        }
        let _ = fs::remove_dir(&self.group);
    }
}
