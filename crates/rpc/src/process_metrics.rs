//! The process's CPU time, memory and open files, read from `/proc` at each scrape.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

pub use os::{open_files_max, usage};

/// Exports the `process_*` metrics. Exports nothing on systems other than Linux.
#[derive(Debug)]
pub struct ProcessMetrics;

#[cfg(target_os = "linux")]
mod os {
    use procfs::process::{LimitValue, Process};

    /// The soft limit on open files and sockets; `None` if it is unknown or unlimited.
    pub fn open_files_max() -> Option<usize> {
        match Process::myself().ok()?.limits().ok()?.max_open_files.soft_limit {
            LimitValue::Value(files) => usize::try_from(files).ok(),
            LimitValue::Unlimited => None,
        }
    }

    /// CPU time in seconds, and resident memory in bytes.
    pub fn usage() -> Option<(f64, u64)> {
        let process = Process::myself().ok()?;
        let (stat, memory) = (process.stat().ok()?, process.statm().ok()?);
        let cpu_seconds = (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64;
        Some((cpu_seconds, memory.resident * procfs::page_size()))
    }
}

/// The `procfs` crate builds only on Linux.
#[cfg(not(target_os = "linux"))]
mod os {
    pub fn open_files_max() -> Option<usize> {
        None
    }

    pub fn usage() -> Option<(f64, u64)> {
        None
    }
}

impl Collector for ProcessMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        if let Some((cpu_seconds, resident_bytes)) = usage() {
            let cpu = ConstCounter::new(cpu_seconds);
            let help = "User and system CPU time of the process";
            let kind = cpu.metric_type();
            cpu.encode(encoder.encode_descriptor("process_cpu_seconds", help, None, kind)?)?;
            let resident = ConstGauge::new(resident_bytes as i64);
            let help = "Resident memory of the process";
            let kind = resident.metric_type();
            let name = "process_resident_memory_bytes";
            resident.encode(encoder.encode_descriptor(name, help, None, kind)?)?;
        }
        if let Ok(files) = std::fs::read_dir("/proc/self/fd") {
            let open = ConstGauge::new(files.count() as i64);
            let kind = open.metric_type();
            let help = "Open file descriptors";
            open.encode(encoder.encode_descriptor("process_open_fds", help, None, kind)?)?;
        }
        Ok(())
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn usage_and_limits_are_read_from_proc() {
        let shell = std::process::Command::new("sh").args(["-c", "ulimit -Sn"]).output().unwrap();
        assert_eq!(open_files_max(), String::from_utf8_lossy(&shell.stdout).trim().parse().ok());
        let (_, resident_bytes) = usage().unwrap();
        assert!(resident_bytes > 1 << 20, "{resident_bytes} must be bytes, not pages");
    }
}
