//! The stored formats of transactional data.
//!
//! - `lock`: locks, and how they affect readers.
//! - `write`: commit and rollback records.

pub(crate) mod lock;
pub(crate) mod write;
