//! Chaos tests on real processes. Nodes of the real binary run under load, each in its own network namespace and on its
//! own file system, while a seeded *nemesis* crashes, pauses, partitions and starves them.
//!
//! Nothing is simulated: the kernel, page cache, sockets and clocks are real. The machine's capabilities are probed
//! first, and every unsupported kind of fault is reported as skipped.
//!
//! A run starts the cluster and the workloads, then injects the faults that the seed selects, and checks that `cribwork
//! health` reports each one. At the end the workloads check their histories, a change feed of the bank is
//! checked, and the stopped nodes' stores are compared.
//!
//! The folders, lowest first:
//!
//! | folder | role |
//! | --- | --- |
//! | `system` | processes, disks, namespaces, clocks and cgroups |
//! | `cluster` | the nodes under test, and their stores |
//! | `nemesis` | the fault schedule, fault injection, and the health check |
//! | `report` | availability figures, `report.json` and `report.html` |
//! | `sick` | the matrix of nodes that run but do not work, each case on a new cluster |
//!
//! Invariant: however a run ends (success, failure, Ctrl-C), no process, mount, loop device, cgroup or namespace is
//! left. Each has an owner that removes it when dropped.

#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_methods,
    reason = "a harness of real processes: it has only the real clock and real threads"
)]

mod args;
mod cluster;
mod feed;
mod kind;
mod load;
mod nemesis;
mod power_cuts;
mod report;
mod run;
mod setup;
mod sick;
mod sickness;
mod system;
mod verdict;

pub use run::main;
