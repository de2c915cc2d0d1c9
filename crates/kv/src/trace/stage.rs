//! The stages of a request.

use std::time::Duration;

/// What a request spends time on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// Waiting for admission, for flow control, for response memory, or for the placement driver to check a timestamp.
    Admission,
    /// Waiting for other commands on the same keys.
    Latches,
    /// Waiting for the lock of another transaction.
    LockWait,
    /// Reading and computing, and all time that belongs to no other stage.
    Evaluation,
    /// Waiting for a quorum to sync a write, or to confirm the leader.
    Replication,
    /// From the commit of a write until the request resumes.
    Apply,
}

impl Stage {
    /// All stages, in the order in which a write passes them.
    const ALL: [Self; 6] = [
        Self::Admission,
        Self::Latches,
        Self::LockWait,
        Self::Evaluation,
        Self::Replication,
        Self::Apply,
    ];

    /// The name in logs and traces.
    pub fn name(self) -> &'static str {
        match self {
            Self::Admission => "admission",
            Self::Latches => "latches",
            Self::LockWait => "lock_wait",
            Self::Evaluation => "evaluation",
            Self::Replication => "replication",
            Self::Apply => "apply",
        }
    }
}

/// The time that one request spent in each stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StageTimes {
    nanos: [u64; Stage::ALL.len()],
}

impl StageTimes {
    /// The time in `stage`.
    pub fn get(&self, stage: Stage) -> Duration {
        Duration::from_nanos(self.nanos[stage as usize])
    }

    /// Adds `time` to `stage`.
    pub fn record(&mut self, stage: Stage, time: Duration) {
        self.nanos[stage as usize] += time.as_nanos() as u64;
    }

    /// All stages with their times, in the order in which a write passes them.
    pub fn iter(&self) -> impl Iterator<Item = (Stage, Duration)> {
        Stage::ALL.into_iter().map(move |stage| (stage, self.get(stage)))
    }

    /// The sum over all stages.
    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.nanos.iter().sum())
    }
}
