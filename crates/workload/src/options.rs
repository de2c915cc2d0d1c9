//! Options and limits that all workloads share.

use std::time::Duration;

use crate::WorkloadError;

/// Maximum number of workers. Each is a task with one operation in flight.
pub(crate) const WORKERS_MAX: u32 = 4096;
/// Maximum number of ranges that a workload splits its keys into.
pub(crate) const RANGES_MAX: u32 = 4096;
/// How long an operation is retried before it counts as an error.
pub(crate) const OPERATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Options of every workload.
#[derive(Clone, Debug)]
pub struct CommonOptions {
    /// Number of closed-loop workers, each with one operation in flight.
    pub workers: u32,
    /// How long to run the load, excluding setup and checking.
    pub duration: Duration,
    /// The seed of all random choices; random if absent. Timing still differs between runs.
    pub seed: Option<u64>,
    /// Number of ranges to split the workload's keys into; 1 means no splitting.
    pub ranges: u32,
}

impl Default for CommonOptions {
    /// 16 workers, 10 s, 16 ranges.
    fn default() -> Self {
        Self { workers: 16, duration: Duration::from_secs(10), seed: None, ranges: 16 }
    }
}

impl CommonOptions {
    /// # Errors
    /// [`WorkloadError::Invalid`] naming the option.
    pub(crate) fn check(&self) -> Result<(), WorkloadError> {
        check_bounds("workers", self.workers, 1, WORKERS_MAX)?;
        check_bounds("ranges", self.ranges, 1, RANGES_MAX)?;
        if self.duration.is_zero() {
            return Err(WorkloadError::invalid("duration", "must be greater than zero"));
        }
        Ok(())
    }
}

/// # Errors
/// [`WorkloadError::Invalid`] unless `least <= value <= most`.
pub(crate) fn check_bounds(
    what: &'static str,
    value: u32,
    min: u32,
    max: u32,
) -> Result<(), WorkloadError> {
    if (min..=max).contains(&value) {
        return Ok(());
    }
    Err(WorkloadError::invalid(what, format!("must be between {min} and {max}, but is {value}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_inclusive() {
        assert!(CommonOptions::default().check().is_ok());
        for (workers, ranges, good) in
            [(1, 1, true), (0, 1, false), (1, 0, false), (WORKERS_MAX + 1, 1, false)]
        {
            let options = CommonOptions { workers, ranges, ..Default::default() };
            assert_eq!(options.check().is_ok(), good, "{workers} {ranges}");
        }
        let options = CommonOptions { duration: Duration::ZERO, ..Default::default() };
        assert!(options.check().is_err());
    }
}
