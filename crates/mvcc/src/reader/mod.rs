//! Snapshot reads of transactional data.
//!
//! - `versions`: a cursor over one key's write records, also used by the commands.
//! - `get`: point reads.
//! - `scan`: scans.

pub(crate) mod changes;
pub(crate) mod get;
pub(crate) mod scan;
pub(crate) mod versions;
