//! Routing: from a key to its range and that range's leader.
//!
//! * [`RangeMap`] holds descriptors and leaders, and uses epochs to decide which descriptor is newer. A store uses it
//!   for its local replicas, the placement driver for its directory, and a client, through [`ClientCache`], for its
//!   routes.
//! * [`split`] and [`merge`] compute the descriptors after a split or merge. [`check_epoch`] fences stale commands.
//!   [`check_tiling`] checks that ranges cover every key exactly once.
//! * [`SplitSampler`] chooses the key for a size-based split, and [`load_bounds`] for a load-based split.
//!   [`Separator`] shortens it.
//! * [`evenly_split_bounds`] and [`tagged_bounds`] compute bounds for pre-split ranges.
//! * `SpanMarks` records when keys were last restored or destroyed.
//!
//! The crate is deterministic: no I/O, clock or randomness.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]

mod bounds;
mod client_cache;
mod compat;
mod epoch;
mod error;
mod load_key;
mod merge;
mod range_map;
mod raw_only;
mod separator;
mod span_marks;
mod split;
mod split_key;
#[cfg(test)]
mod testing;
mod tiling;

pub use bounds::{BoundsError, RANGES_MAX, evenly_split_bounds, tagged_bounds};
pub use client_cache::{ClientCache, ROUTES_MAX, Route};
pub use compat::*;
pub use epoch::{EpochNeed, Stale, check_epoch};
pub use error::RouterError;
#[doc(hidden)]
pub use load_key::load_bounds_or_raw;
pub use load_key::{LOAD_SAMPLES_MIN, LoadSample, LoadUnsplittable, load_bounds};
pub use merge::{MergeError, merge};
pub use range_map::{Inserted, LeaderUpdate, RangeEntry, RangeMap};
#[doc(hidden)]
pub use raw_only::{can_merge, missing_guard, with_guards};
pub use separator::Separator;
#[doc(hidden)]
pub use span_marks::{SpanMark, SpanMarks};
pub use split::{SplitError, split};
pub use split_key::{KeyForm, SplitSampler};
pub use tiling::{TilingError, check_tiling};
