//! For programs that run a node themselves: a [`Client`](cribwork_client::Client) that calls it without gRPC.
//!
//! [`LocalNode::of`] takes hold of a running node, and [`connect`] gives the client. It is the same client in all else:
//! ranges that other processes lead are reached over the network.

#![forbid(unsafe_code)]

mod connector;

pub use connector::{LocalNode, connect};
