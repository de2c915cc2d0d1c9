//! For programs that embed a node: a [`Client`](cribwork_client::Client) that calls the node directly, without gRPC.
//!
//! [`LocalNode::of`] returns a handle of a running node, and [`connect`] returns the client. It is an ordinary client
//! in every other way: it reaches ranges led by other processes over the network. `examples/embedded` is a complete
//! program.
//!
//! [`TestCluster`] starts a temporary cluster for a test.

#![forbid(unsafe_code)]

mod connector;
mod test_cluster;

pub use connector::{LocalNode, connect};
pub use test_cluster::TestCluster;
