//! The matrix of `sick`: its faults, the roles of the sick node, and what `cribwork health` must say.

use std::fmt;

use clap::ValueEnum;
use serde::Serialize;
use serde_json::Value;

/// A fault that leaves a node running, at least at first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Sickness {
    /// Writes to the data directory hang
    WritesHang,
    /// Syncs hang
    SyncsHang,
    /// Reads hang
    ReadsHang,
    /// Each write, sync and read takes 500 ms
    SlowDisk,
    /// Compactions hang, while large writes raise the write pressure to 1
    CompactionsStop,
    /// One worker thread hangs
    WorkerBlocks,
    /// The node runs for a tenth of the time
    CpuLimit,
    /// The process that reads the node's stderr stops
    LogReaderStalls,
    /// The node can open no more files or connections
    NoFiles,
    /// The node's ticker panics
    Panic,
    /// On all nodes, each sync and read takes 200 ms
    AllDisksSlow,
    /// Other processes saturate all CPUs
    AllCpusBusy,
}

impl Sickness {
    pub(crate) fn affects_all(self) -> bool {
        matches!(self, Self::AllDisksSlow | Self::AllCpusBusy)
    }

    /// The causes of which `cribwork health` must name one: stages, or `down`. Empty if it need not fail.
    pub(crate) fn causes(self) -> &'static [&'static str] {
        match self {
            Self::WritesHang => &["log", "apply"],
            Self::SyncsHang => &["log"],
            Self::ReadsHang => &["reads"],
            Self::SlowDisk => &["log", "reads", "apply"],
            Self::CompactionsStop => &["compaction"],
            Self::WorkerBlocks => &["workers"],
            Self::CpuLimit => &["cpu"],
            Self::NoFiles => &["files"],
            Self::Panic => &["down"],
            Self::LogReaderStalls => &["stderr"],
            Self::AllDisksSlow | Self::AllCpusBusy => &[],
        }
    }

    /// Whether a problem from `cribwork health` names `store` and the cause.
    pub(crate) fn is_named_by(self, problem: &Value, store: usize) -> bool {
        let cause = match problem["kind"].as_str() {
            Some("stalled" | "slow_disk") => problem["subject"].as_str(),
            kind => kind,
        };
        problem["store"].as_u64() == Some(store as u64)
            && cause.is_some_and(|cause| self.causes().contains(&cause))
    }
}

/// The role of the sick node. In each role it also leads a third of the ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Role {
    /// It leads the placement group
    PlacementLeader,
    /// It leads the etcd namespace
    EtcdLeader,
    /// It is the follower that acknowledges first, in both of these groups
    FirstFollower,
}

/// One run of the matrix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Cell {
    pub(crate) fault: Sickness,
    /// `None` if the fault affects all nodes.
    pub(crate) role: Option<Role>,
}

impl Cell {
    /// The cells of these faults and roles, in the order of their declarations. An empty list selects all.
    pub(crate) fn select(faults: &[Sickness], roles: &[Role]) -> Vec<Self> {
        let mut cells = Vec::new();
        for fault in selected(faults) {
            if fault.affects_all() {
                cells.push(Self { fault, role: None });
            } else {
                cells.extend(
                    selected(roles).into_iter().map(|role| Self { fault, role: Some(role) }),
                );
            }
        }
        cells
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = self.role.and_then(|role| role.to_possible_value());
        let values = [self.fault.to_possible_value(), role];
        let names: Vec<_> = values.iter().flatten().map(|value| value.get_name()).collect();
        f.pad(&names.join("."))
    }
}

fn selected<T: ValueEnum + PartialEq>(wanted: &[T]) -> Vec<T> {
    let is_wanted = |value: &&T| wanted.is_empty() || wanted.contains(*value);
    T::value_variants().iter().filter(is_wanted).cloned().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_fault_of_all_nodes_runs_once_and_any_other_in_each_role() {
        assert_eq!(Cell::select(&[], &[]).len(), 10 * 3 + 2);
        let cells = Cell::select(&[Sickness::AllCpusBusy, Sickness::Panic], &[Role::EtcdLeader]);
        let names: Vec<_> = cells.iter().map(Cell::to_string).collect();
        assert_eq!(names, ["panic.etcd-leader", "all-cpus-busy"]);
    }

    #[test]
    fn health_must_name_both_the_store_and_the_cause() {
        let log = json!({"kind": "stalled", "store": 2, "subject": "log"});
        let down = json!({"kind": "down", "store": 2, "subject": null});
        assert!(Sickness::SyncsHang.is_named_by(&log, 2));
        assert!(!Sickness::SyncsHang.is_named_by(&log, 1));
        assert!(!Sickness::ReadsHang.is_named_by(&log, 2));
        assert!(!Sickness::SyncsHang.is_named_by(&down, 2));
        assert!(Sickness::Panic.is_named_by(&down, 2));
    }
}
