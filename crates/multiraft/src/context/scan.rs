//! Intervals for periodic scans of all replicas.
//!
//! A store may have tens of thousands of replicas, nearly all idle, and a dozen jobs that scan them every second. That
//! would be most of an idle node's work. So background scans become less frequent as the number of replicas grows.

use std::time::Duration;

/// Scanning this many replicas takes negligible time.
const FEW: usize = 1000;
/// The largest factor by which an interval grows.
const RARER_MAX: usize = 10;

/// The interval for a background scan of all `replicas` of a store: `period` for up to 2,000 replicas, and up to ten
/// times as long for more.
pub fn scan_interval(period: Duration, replicas: usize) -> Duration {
    period * (replicas / FEW).clamp(1, RARER_MAX) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scans_slow_down_only_with_thousands_of_replicas() {
        let seconds = |replicas| scan_interval(Duration::from_secs(1), replicas).as_secs();
        assert_eq!([0, 3, 1001, 1999].map(seconds), [1; 4]);
        assert_eq!([2000, 9999, 10_000, 1_000_000].map(seconds), [2, 9, 10, 10]);
    }
}
