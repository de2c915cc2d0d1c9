//! The data directory that contains the database.
//!
//! - `format`: its layout, lock and format version.
//! - `damage`: the corruption marker, and setting a corrupt store aside.

pub(crate) mod damage;
pub(crate) mod format;
