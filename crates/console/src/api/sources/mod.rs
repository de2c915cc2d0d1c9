//! Where the API's data comes from.
//!
//! - `poll`: a cache whose readers share one fetch, and never wait long for it.
//! - `directory`: lists of ranges.
//! - `cluster`: the polls of nodes and of the placement leader. They run as the node, so they are the same for all users.
//! - `data`: reads of stored keys, which belong to one user and are never cached.

mod cluster;
mod data;
mod directory;
mod poll;

pub(super) use cluster::{Cluster, EVENTS_MAX, Readings, Sources, Target};
pub(super) use data::{DataReader, granted, read_failure};
pub(super) use directory::{Directory, Selected, Source, recency};
pub(super) use poll::Reading;
