//! A workload's transaction mode and isolation level, as they appear in reports and histories.

use cribwork_checker as checker;
use cribwork_client::{Isolation, Mode, TransactionOptions};
use serde::Serialize;

/// Mode and isolation, as a report prints them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Terms {
    /// `optimistic` or `pessimistic`.
    pub mode: &'static str,
    /// `snapshot` or `serializable`.
    pub isolation: &'static str,
}

impl From<TransactionOptions> for Terms {
    fn from(options: TransactionOptions) -> Self {
        Self {
            mode: match options.mode {
                Mode::Optimistic => "optimistic",
                Mode::Pessimistic => "pessimistic",
            },
            isolation: match options.isolation {
                Isolation::Snapshot => "snapshot",
                Isolation::Serializable => "serializable",
            },
        }
    }
}

/// The isolation level that the checkers hold a recorded transaction to.
pub(crate) fn promised(options: TransactionOptions) -> checker::Isolation {
    match options.isolation {
        Isolation::Snapshot => checker::Isolation::Snapshot,
        Isolation::Serializable => checker::Isolation::Serializable,
    }
}
