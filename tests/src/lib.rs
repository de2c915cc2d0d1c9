//! Tests of whole nodes: real processes of the `cribwork` binary, with data directories of their own,
//! on ports of 127.0.0.1. Everything is seen from outside, as a user or a foreign client sees it.
//!
//! * [`Cluster`] starts nodes, kills them, stops them, and runs commands against them;
//! * [`Rig`] does so for nodes with certificates;
//! * [`Process`] is one process with its output in files, [`Finished`] its exit status and output;
//! * [`Load`] runs clients in the background, and [`Workload`] a workload of the binary;
//! * [`wait_until`] is the one way to wait: for a condition, with a deadline and a reason.
//!
//! The tests themselves are in `tests/e2e`: one binary, because linking costs more than running.

#![forbid(unsafe_code)]
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "this is test code over real processes: it may panic, and it has only the real clock"
)]

mod bank;
mod cluster;
mod exact;
mod files;
mod http;
mod load;
mod node;
mod poll;
mod prefix;
mod process;
mod tls;
mod turn;
mod workload;

pub use bank::assert_sound;
pub use cluster::Cluster;
pub use cribwork_testkit::free_address;
pub use exact::count_exact_integers;
pub use files::copy_directory;
pub use http::http_get;
pub use load::{Load, Pulse};
pub use node::{Node, NodeFlags};
pub use poll::{wait_until, wait_until_async};
pub use prefix::{raw_ranges, reshape};
pub use process::{Finished, Memory, Process, binary, run};
pub use tls::{Certs, Rig};
pub use turn::Turn;
pub use workload::Workload;
