//! The stored formats of transactional data.
//!
//! - `lock`: locks, and how they affect readers.
//! - `write`: commit and rollback records.
//! - `receipt`: the optional end of both.
//! - `stored`: a lock or a record together with its receipt.

pub(crate) mod lock;
pub(crate) mod receipt;
pub(crate) mod stored;
pub(crate) mod write;
