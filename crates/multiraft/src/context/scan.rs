//! For whoever looks at all replicas of a store, again and again.
//!
//! There may be tens of thousands, nearly all of them idle, and a dozen purposes for which somebody looks at each of
//! them every second. That would be most of what an idle node does. So a replica says quickly that it does not lead,
//! and looks that nobody waits for become rarer the more replicas there are.

use std::time::Duration;

/// So many replicas are looked at in no time.
const FEW: usize = 1000;
/// A look becomes no rarer than this many times.
const RARER_MAX: usize = 10;

/// How long whoever has looked at all `replicas` of a store waits until the next look, if nobody waits for what it
/// finds: `period` for up to 2,000, and up to ten times as long for more.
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
