//! The scale model, for tests and benchmarks (docs/contributing/scale-model.md).
//!
//! `CRIBWORK_SCALE=64` divides a node's sizes by 64, so that 16 GiB have the files, levels and ranges of a terabyte.

use std::sync::LazyLock;

/// With more, a range would hold only a few large values.
const DIVISOR_MAX: u64 = 1024;

static DIVISOR: LazyLock<u64> = LazyLock::new(|| {
    let divisor = std::env::var("CRIBWORK_SCALE").ok().and_then(|text| text.parse().ok());
    divisor.unwrap_or(1).clamp(1, DIVISOR_MAX)
});

/// By how much this process divides its sizes. It is 1 outside a model.
pub fn divisor() -> u64 {
    *DIVISOR
}

/// A size in bytes or rows, at the scale of this process.
pub fn scaled(size: u64) -> u64 {
    size.div_ceil(divisor())
}
