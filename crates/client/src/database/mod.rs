//! The API for applications: borrowed keys, Rust's ranges, streams and the application's own errors. It adds no
//! protocol to [`Client`](crate::Client), whose released signatures cannot accept these (decision 0094).
//!
//! * `range`: what converts to a range of keys.
//! * `retry_cause`: tells a conflict from the application's own error.
//! * `scan`, `watch`: the streams.
//! * `txn`, `read_txn`, `raw_kv`: reads and writes.
//! * `handle`: [`Database`].

mod handle;
mod range;
mod raw_kv;
mod read_txn;
mod retry_cause;
mod scan;
mod txn;
mod watch;

pub use handle::Database;
pub use range::IntoKeyRange;
pub use raw_kv::RawKv;
pub use read_txn::ReadTxn;
pub use scan::Scan;
pub use txn::Txn;
pub use watch::Watch;
