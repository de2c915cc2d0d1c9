//! The stored formats of transactional data.
//!
//! - `lock`: locks, and how they affect readers.
//! - `write`: commit and rollback records.
//! - `receipt`: the optional end of both.

pub(crate) mod lock;
pub(crate) mod receipt;
pub(crate) mod write;
