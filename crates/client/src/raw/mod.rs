//! The raw API: reads and writes without transactions.
//!
//! * `client`: [`RawClient`] and its operations.
//! * `paged_scan`: scans of any length, optionally with TTLs.

mod client;
mod paged_scan;

pub use client::{CasOutcome, Checksum, RawClient};
pub(crate) use client::{no_error, seconds};
pub use paged_scan::{RawPagedScan, RawRow};
