//! Types shared by all Cribwork crates: ids, keys and their memcomparable encoding, timestamps, epochs, range
//! descriptors, mutations, limits, the error trait, and the [`Runtime`] that provides time, randomness and tasks. The
//! simulator's fault injection points are declared in [`quirk`] (buggify) and [`seeded`] (mutants).
//!
//! Nothing here reads a clock or starts a task, and only a build with mutants does I/O.

#![forbid(unsafe_code)]

pub mod codec;
mod descriptor;
mod epoch;
mod error;
#[doc(hidden)]
pub mod expiry;
mod feature;
pub mod feed;
#[cfg(test)]
mod fuzz;
mod ids;
#[doc(hidden)]
pub mod json;
pub mod key;
mod key_range;
#[doc(hidden)]
pub mod key_shape;
#[doc(hidden)]
pub mod keyspace;
pub mod limits;
#[doc(hidden)]
pub mod log_key;
mod mutation;
pub mod namespace;
#[doc(hidden)]
pub mod pacer;
pub mod quirk;
mod random;
pub mod redact;
pub mod ring;
mod runtime;
#[doc(hidden)]
pub mod scale;
pub mod seeded;
mod span_set;
#[doc(hidden)]
pub mod text;
mod timestamp;
#[doc(hidden)]
pub mod timing;
#[doc(hidden)]
pub mod tuple_text;

pub use descriptor::{RangeDescriptor, ReplicaDescriptor, ReplicaRole};
pub use epoch::RangeEpoch;
pub use error::{CodecError, CodedError};
pub use feature::{Feature, FeatureLevel};
pub use ids::{ClusterId, RangeId, ReplicaId, StoreId};
pub use key_range::KeyRange;
pub use mutation::{Cf, Mutation, WriteBatch};
pub use random::SplitMix64;
#[doc(hidden)]
pub use runtime::on_panic;
pub use runtime::{BoxFuture, Runtime, RuntimeExt, TimedOut};
pub use span_set::SpanSet;
pub use timestamp::Timestamp;
