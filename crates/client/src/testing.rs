//! Test support: a runtime on tokio's (paused) clock, and an in-memory cluster with scripted faults.

mod cluster;
mod data;

pub(crate) use cluster::{Cluster, Fault};
pub(crate) use cribwork_testkit::TestRuntime;

use bytes::Bytes;

/// Static bytes.
pub(crate) fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}
