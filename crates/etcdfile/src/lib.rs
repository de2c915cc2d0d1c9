//! etcd's snapshot files: a bbolt database, followed by its SHA-256. A member's `db` file is the database alone.
//!
//! The database holds versions in the order of their revisions, and a namespace is read and filled in the order of its
//! keys. So both directions sort the keys on disk, and pass the values through.
//!
//! Modules, lowest first:
//! * `error`, `input`: errors, and reading at offsets.
//! * `bolt/`: pages and trees.
//! * `schema`, `accounts`: etcd's buckets and rows.
//! * `read`, `write`: the two directions.

#![forbid(unsafe_code)]

mod accounts;
mod bolt;
mod error;
#[cfg(test)]
mod fuzz;
mod input;
mod read;
mod schema;
#[cfg(test)]
mod tests;
mod write;

#[doc(hidden)]
pub use error::FileError;
#[doc(hidden)]
pub use input::Input;
#[doc(hidden)]
pub use read::{Contents, Key, SnapshotFile};
#[doc(hidden)]
pub use write::{Encoder, Entry, Index};
