//! What a span of keys holds, answered without a scan: its size, and where its commits, garbage and expiring values are.
//!
//! Each table file carries a *summary*, which divides its rows into *parts* of consecutive keys. The answers combine
//! these with the rows of the memtables. Nothing is stored for a range, so splits, merges and snapshots need no care.
//!
//! - `row`: the times in a row. The only place in this crate that knows a format of values.
//! - `large`: whether large values suit blob files.
//! - `part`: parts, and the builder that divides rows into them.
//! - `codec`: the stored form of a summary.
//! - `cache`: decoded summaries, by file.
//! - `sizes`: sizes and split keys.
//! - `search`: the spans that hold rows of an interval of time.

pub(crate) mod cache;
pub(crate) mod codec;
pub(crate) mod large;
pub(crate) mod part;
pub(crate) mod row;
pub(crate) mod search;
pub(crate) mod sizes;
#[cfg(test)]
mod tests;

pub use part::Size;
pub use search::{Found, Search, Sought};
pub use sizes::SizeProfile;
