//! An external sort in bounded memory, which keeps the highest-ranking record of each key.
//!
//! - `spill`: a temporary file of sorted chunks.
//! - `sorter`: collects records in runs, and merges those.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]
#![doc(hidden)]

mod sorter;
mod spill;

pub use sorter::{Records, Sorted, Sorter};
pub use spill::{Chunk, Record};
