//! The stored formats of transactional data.
//!
//! - `lock`: locks, and how they affect readers.
//! - `write`: commit and rollback records.
//! - `expiry`, `receipt`: the optional extensions of both.
//! - `stored`: a lock or a record together with its extensions.

pub(crate) mod expiry;
pub(crate) mod lock;
pub(crate) mod receipt;
pub(crate) mod stored;
pub(crate) mod write;
