//! Errors that prevent a workload from running. Findings about the cluster go into its report instead.

use cribwork_client::ClientError;
use cribwork_types::CodedError;

/// Why a workload could not run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WorkloadError {
    /// An option is invalid.
    #[error("{what}: {why}")]
    Invalid {
        /// The option.
        what: &'static str,
        /// What is wrong with it.
        why: String,
    },
    /// The cluster could not be prepared.
    #[error("{stage}: {source}")]
    Setup {
        /// The setup stage that failed.
        stage: &'static str,
        /// The last failure.
        source: ClientError,
    },
    /// A worker exited early: the runtime stopped, or the worker panicked.
    #[error("a worker exited unexpectedly")]
    WorkerLost,
    /// The recorded history is malformed.
    #[error("the recorded history is malformed: {why}")]
    History {
        /// What is wrong with it.
        why: String,
    },
}

impl WorkloadError {
    pub(crate) fn invalid(what: &'static str, why: impl Into<String>) -> Self {
        WorkloadError::Invalid { what, why: why.into() }
    }
}

impl CodedError for WorkloadError {
    fn code(&self) -> &'static str {
        match self {
            WorkloadError::Invalid { .. } => "CW-WORKLOAD-INVALID",
            WorkloadError::Setup { .. } => "CW-WORKLOAD-SETUP",
            WorkloadError::WorkerLost => "CW-WORKLOAD-WORKER",
            WorkloadError::History { .. } => "CW-WORKLOAD-HISTORY",
        }
    }

    fn is_retryable(&self) -> bool {
        match self {
            WorkloadError::Setup { source, .. } => source.is_retryable(),
            WorkloadError::Invalid { .. }
            | WorkloadError::WorkerLost
            | WorkloadError::History { .. } => false,
        }
    }

    fn hint(&self) -> &'static str {
        match self {
            WorkloadError::Invalid { .. } => "correct the option",
            WorkloadError::Setup { source, .. } => source.hint(),
            WorkloadError::WorkerLost => "look for a panic in the log and report it",
            WorkloadError::History { .. } => "this is a bug in the workload; please report it",
        }
    }
}
