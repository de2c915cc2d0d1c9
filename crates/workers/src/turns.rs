//! Spreads periodic work on ranges over its period by the wall clock. A range's turn needs no record, so a restart or a
//! new leader neither repeats the work nor puts it off.

use std::time::Duration;

use cribwork_types::RangeId;

/// True if `range` has had its turn after `from_ms` and up to `to_ms`, in Unix milliseconds. It has one per `period`.
pub(crate) fn has_turn(range: RangeId, period: Duration, from_ms: u64, to_ms: u64) -> bool {
    let period_ms = period.as_millis().max(1);
    // Fibonacci hashing spreads consecutive ids evenly.
    let offset_ms = (u128::from(range.get().wrapping_mul(0x9E37_79B9_7F4A_7C15)) * period_ms) >> 64;
    let round = |ms: u64| (u128::from(ms) + offset_ms) / period_ms;
    round(to_ms) > round(from_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_range_has_one_turn_and_the_turns_are_spread() {
        const HOUR_MS: u64 = 3_600_000;
        let is_due = |range, hour: u64| {
            let from_ms = 1_700_000_000_000 + hour * HOUR_MS;
            has_turn(
                RangeId(range),
                Duration::from_millis(24 * HOUR_MS),
                from_ms,
                from_ms + HOUR_MS,
            )
        };
        assert!((1..=2400).all(|range| (0..24).filter(|hour| is_due(range, *hour)).count() == 1));
        let in_hour = |hour| (1..=2400).filter(|range| is_due(*range, hour)).count();
        assert!((0..24).all(|hour| (90..=110).contains(&in_hour(hour))));
    }
}
