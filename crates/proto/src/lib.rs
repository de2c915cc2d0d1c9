//! The wire format: code generated from `proto/*.proto`, and conversions between its messages and [`cribwork_types`].
//!
//! Modules are named after the proto packages. `bytes` fields are [`prost::bytes::Bytes`], so a decoded message shares
//! its source buffer. TiKV's clients use [`tikvpb`], [`pdpb`] and a subset of [`etcdserverpb`]. Operators and nodes use
//! [`cribwork`], and etcd's clients use [`etcd`].
//!
//! Invariant: a decoded request takes at most [`DECODED_BYTES_MAX`] in addition to its own bytes. A request that would
//! take more is rejected before decoding.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]

#[doc(hidden)]
pub mod addressee;
#[doc(hidden)]
pub mod bounds;
mod boxed;
mod codec;
mod convert;
mod convert_feed;
mod descriptors;
#[cfg(test)]
mod fuzz;
mod generated;
#[doc(hidden)]
pub mod keyspace;
#[doc(hidden)]
pub mod one_shot;
mod planned_stop;
#[doc(hidden)]
pub mod read_check;
#[doc(hidden)]
pub mod response;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod txn_status;
mod weight;

pub use codec::decode_bounded;
pub use convert::ConvertError;
pub use descriptors::FILE_DESCRIPTOR_SET;
#[doc(hidden)]
pub use generated::keyspacepb;
pub use generated::{
    cribwork, deadlock, errorpb, etcd, etcdserverpb, kvrpcpb, metapb, mvccpb, pdpb, tikvpb,
};
#[doc(hidden)]
pub use planned_stop::is_planned_stop;
pub use weight::DECODED_BYTES_MAX;
