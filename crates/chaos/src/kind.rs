//! The kinds of faults: their names, descriptions, durations and requirements.

use serde::Serialize;

/// A capability that a kind of fault requires of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Capability {
    /// Network namespaces with packet filter rules.
    Network,
    /// A separate file system for each node, on a loop device.
    Disk,
    /// A file system that can be shut down without a flush.
    PowerCut,
    /// I/O rate limits for a process.
    Throttle,
    /// A separate wall clock for each node.
    Clock,
    /// Error injection into calls of the C library.
    Eio,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    KillOne,
    KillMajority,
    KillAll,
    Pause,
    Partition,
    PartitionOneWay,
    PartitionLeader,
    Loss,
    ClockJump,
    SlowDisk,
    FailingDisk,
    DiskFull,
    #[serde(rename = "bit-flip-sst")]
    BitFlipTable,
    BitFlipLog,
    PowerCutOne,
    PowerCutAll,
    RollingRestart,
    Admin,
}

/// All kinds, in the order of [`Kind`].
pub(crate) const KINDS: [Kind; 18] = [
    Kind::KillOne,
    Kind::KillMajority,
    Kind::KillAll,
    Kind::Pause,
    Kind::Partition,
    Kind::PartitionOneWay,
    Kind::PartitionLeader,
    Kind::Loss,
    Kind::ClockJump,
    Kind::SlowDisk,
    Kind::FailingDisk,
    Kind::DiskFull,
    Kind::BitFlipTable,
    Kind::BitFlipLog,
    Kind::PowerCutOne,
    Kind::PowerCutAll,
    Kind::RollingRestart,
    Kind::Admin,
];

impl Kind {
    /// The name on the command line and in reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::KillOne => "kill-one",
            Kind::KillMajority => "kill-majority",
            Kind::KillAll => "kill-all",
            Kind::Pause => "pause",
            Kind::Partition => "partition",
            Kind::PartitionOneWay => "partition-one-way",
            Kind::PartitionLeader => "partition-leader",
            Kind::Loss => "loss",
            Kind::ClockJump => "clock-jump",
            Kind::SlowDisk => "slow-disk",
            Kind::FailingDisk => "failing-disk",
            Kind::DiskFull => "disk-full",
            Kind::BitFlipTable => "bit-flip-sst",
            Kind::BitFlipLog => "bit-flip-log",
            Kind::PowerCutOne => "power-cut-one",
            Kind::PowerCutAll => "power-cut-all",
            Kind::RollingRestart => "rolling-restart",
            Kind::Admin => "admin",
        }
    }

    pub(crate) fn from_name(name: &str) -> Option<Self> {
        KINDS.into_iter().find(|kind| kind.name() == name)
    }

    /// A one-line description.
    pub(crate) fn what(self) -> &'static str {
        match self {
            Kind::KillOne => "kill -9 of one node, then a restart",
            Kind::KillMajority => "kill -9 of a majority at once, then a restart",
            Kind::KillAll => "kill -9 of all nodes at once, then a restart",
            Kind::Pause => "SIGSTOP of one node, then SIGCONT",
            Kind::Partition => "one node is partitioned from the others; clients reach all",
            Kind::PartitionOneWay => "one node can send to the others but not receive from them",
            Kind::PartitionLeader => {
                "the node with most leaders is isolated from nodes and clients"
            }
            Kind::Loss => "every node loses 30 % of the packets that other nodes send it",
            Kind::ClockJump => "the wall clock of one node jumps and jumps back",
            Kind::SlowDisk => "one node writes at most 256 KiB and 4 times a second",
            Kind::FailingDisk => "fsync, fdatasync and writes of one node fail with EIO",
            Kind::DiskFull => "the disk of one node fills up, then space is freed",
            Kind::BitFlipTable => "one bit of an SST file of one node is flipped, then restored",
            Kind::BitFlipLog => "one bit of one node's write-ahead log is flipped, then restored",
            Kind::PowerCutOne => "the disk of one node loses all unsynced writes, then a restart",
            Kind::PowerCutAll => "the disks of all nodes lose all unsynced writes at once",
            Kind::RollingRestart => "each node in turn is stopped with SIGTERM and restarted",
            Kind::Admin => "ranges are split and merged, and leaders moved, at random",
        }
    }

    /// The shortest and longest duration, milliseconds.
    pub(crate) fn hold_ms(self) -> (u64, u64) {
        match self {
            Kind::KillOne | Kind::KillMajority => (500, 4000),
            Kind::KillAll | Kind::PowerCutAll => (0, 1500),
            Kind::Pause => (300, 6000),
            Kind::PowerCutOne => (200, 3000),
            Kind::Partition | Kind::PartitionOneWay | Kind::PartitionLeader => (2000, 8000),
            Kind::Loss | Kind::SlowDisk | Kind::DiskFull | Kind::Admin => (4000, 8000),
            Kind::ClockJump | Kind::FailingDisk => (2000, 6000),
            Kind::BitFlipTable => (4000, 8000),
            Kind::BitFlipLog => (200, 3000),
            Kind::RollingRestart => (500, 1500),
        }
    }

    /// The capabilities that it requires, in addition to processes and signals.
    pub(crate) fn needs(self) -> &'static [Capability] {
        match self {
            Kind::KillOne | Kind::KillMajority | Kind::KillAll | Kind::Pause => &[],
            Kind::RollingRestart | Kind::Admin | Kind::BitFlipTable | Kind::BitFlipLog => &[],
            Kind::Partition | Kind::PartitionOneWay | Kind::PartitionLeader | Kind::Loss => {
                &[Capability::Network]
            }
            Kind::ClockJump => &[Capability::Clock],
            Kind::SlowDisk => &[Capability::Disk, Capability::Throttle],
            Kind::FailingDisk => &[Capability::Eio],
            Kind::DiskFull => &[Capability::Disk],
            Kind::PowerCutOne | Kind::PowerCutAll => &[Capability::Disk, Capability::PowerCut],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_those_of_reports() {
        for kind in KINDS {
            assert_eq!(Kind::from_name(kind.name()), Some(kind));
            assert_eq!(serde_json::to_value(kind).unwrap(), kind.name());
            let (least, most) = kind.hold_ms();
            assert!(least <= most, "{kind:?}");
        }
        assert_eq!(Kind::from_name("nothing"), None);
    }
}
