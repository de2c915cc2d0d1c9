//! When a range is swept, and for which interval of time. Pure.
//!
//! A sweep looks for what has become garbage since the last one: versions by the GC safe point, raw values by their
//! expiry. It also learns when the next garbage is due, so a range without writes needs no look until then.

use std::time::Duration;

use cribwork_mvcc::Examined;
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, at_work};

/// Minimum interval between sweeps of a range.
const INTERVAL_MIN: Duration = Duration::from_secs(3);
/// The interval grows by this factor with each sweep that has read much and deleted little, up to the maximum.
const BACKOFF_FACTOR: u32 = 4;
const INTERVAL_MAX: Duration = Duration::from_secs(600);
/// A sweep pays off if it reads at most this many rows for each that it deletes, or bytes for each that was written.
const READ_FACTOR_MAX: u64 = 16;
/// So does one that reads less than this.
const CHEAP_BYTES: u64 = 64 << 10;
/// The interval is also this many times as long as the last search took, up to the maximum. A search reads the range's
/// rows in memtables, of which a busy range has many.
const SEARCH_FACTOR: u32 = 50;
const SEARCH_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// A raw value may have expired this long before it is applied.
const LATE_MS: u64 = 30_000;

/// The state of a range at the start of a sweep.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SweepStart {
    /// Time by the runtime clock.
    pub(super) at: Duration,
    /// The range's epoch version, term and applied index.
    pub(super) version: u64,
    pub(super) term: u64,
    pub(super) applied: u64,
    /// [`Replica::written_bytes`](cribwork_multiraft::Replica::written_bytes).
    pub(super) written_bytes: u64,
}

/// The result of a sweep. Its times are safe points for versions, and Unix milliseconds for raw values.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SweepResult {
    pub(super) start: SweepStart,
    /// Nothing is left that was garbage at this time.
    pub(super) up_to: u64,
    /// Without new writes, nothing becomes garbage before this time. `None` stands for never.
    pub(super) next: Option<u64>,
    pub(super) read: Examined,
    pub(super) deleted_rows: u64,
    /// How long the searches in table properties and memtables took.
    pub(super) searching: Duration,
    /// Nothing had expired, and `next` is no better: table properties only say between which times values expire.
    pub(super) is_false_alarm: bool,
    /// Consecutive sweeps before this one that did not pay off.
    pub(super) wasted: u32,
}

impl SweepResult {
    fn has_paid_off(&self) -> bool {
        let is_cheap = self.read.bytes <= CHEAP_BYTES;
        !self.is_false_alarm && (is_cheap || self.read.rows <= self.deleted_rows * READ_FACTOR_MAX)
    }

    /// The [`SweepResult::wasted`] of the sweep after this one.
    pub(super) fn wasted_since(&self) -> u32 {
        if self.has_paid_off() { 0 } else { self.wasted.saturating_add(1) }
    }

    fn has_garbage_at(&self, time: u64) -> bool {
        self.next.is_some_and(|next| next <= time)
    }
}

/// What to do about a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Plan {
    /// Nothing, for now.
    Wait,
    /// It is known to hold no garbage at the safe point.
    Clean,
    /// Sweep what has become garbage after this time.
    Sweep { after: u64 },
}

/// How far garbage collection of versions has come.
#[derive(Clone, Copy, Debug)]
pub(super) struct SafePoints {
    /// The GC safe point.
    pub(super) now: u64,
    /// The range is known to hold no garbage at this one.
    pub(super) swept: u64,
    /// The local replica has applied every commit up to this timestamp.
    pub(super) applied: u64,
}

impl SweepStart {
    /// Plans for old versions, given the sweep `before` of the same keys.
    pub(super) fn plan_versions(&self, before: Option<&SweepResult>, points: SafePoints) -> Plan {
        if points.swept >= points.now {
            return Plan::Wait;
        }
        let is_clean = |before: &SweepResult| {
            let is_unchanged = before.start.applied == self.applied && points.applied >= points.now;
            (is_unchanged || mutant!("written-range-taken-for-clean"))
                && before.up_to <= points.swept
                && !before.has_garbage_at(points.now)
        };
        match before {
            Some(before) if is_clean(before) => Plan::Clean,
            Some(before) if !self.has_rested(before) => Plan::Wait,
            _ => Plan::Sweep { after: points.swept },
        }
    }

    /// Plans for raw values at `now_ms`. `has_written_ttls` is false if this store has not given any value a TTL.
    pub(super) fn plan_expired(
        &self,
        before: Option<&SweepResult>,
        now_ms: u64,
        has_written_ttls: bool,
    ) -> Plan {
        let Some(before) = before else { return Plan::Sweep { after: 0 } };
        let may_have_more = before.start.applied != self.applied
            && (has_written_ttls || before.start.term != self.term);
        if !(may_have_more || before.has_garbage_at(now_ms)) || !self.has_rested(before) {
            return Plan::Wait;
        }
        Plan::Sweep { after: before.up_to.saturating_sub(if may_have_more { LATE_MS } else { 0 }) }
    }

    fn written_since(&self, before: Option<&SweepResult>) -> u64 {
        self.written_bytes.saturating_sub(before.map_or(0, |before| before.start.written_bytes))
    }

    /// True if the interval after the sweep `before` has passed.
    fn has_rested(&self, before: &SweepResult) -> bool {
        let written = self.written_since(Some(before)).saturating_mul(READ_FACTOR_MAX);
        let wasted = if written > before.read.bytes { 0 } else { before.wasted_since() };
        let interval = INTERVAL_MIN.saturating_mul(BACKOFF_FACTOR.saturating_pow(wasted));
        let for_search = before.searching.saturating_mul(SEARCH_FACTOR).min(SEARCH_INTERVAL_MAX);
        self.at >= before.start.at + interval.min(INTERVAL_MAX).max(for_search)
            || at_work(Quirk::BriefVersions)
    }

    /// Orders the sweeps that are due: the highest goes first. That is the one with the highest expected yield, going
    /// by the bytes written since the sweep `before` and the bytes that it freed. Ranges that have waited for the
    /// longest interval go before all others, so that none is left out.
    pub(super) fn priority(&self, before: Option<&SweepResult>, waited: Duration) -> (bool, u64) {
        let freed = before.map_or(0, |it| it.read.bytes / it.read.rows.max(1) * it.deleted_rows);
        (waited >= INTERVAL_MAX, self.written_since(before).saturating_add(freed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: Examined = Examined { rows: 1 << 20, bytes: 1 << 27 };

    fn at(second: u64) -> SweepStart {
        SweepStart { at: Duration::from_secs(second), ..SweepStart::default() }
    }

    #[test]
    fn a_range_is_clean_only_if_it_is_unchanged_and_nothing_has_fallen_due() {
        let before = SweepResult { up_to: 10, next: Some(30), ..SweepResult::default() };
        let points = |now, applied| SafePoints { now, swept: 10, applied };
        let sweep = Plan::Sweep { after: 10 };
        assert_eq!(at(9).plan_versions(Some(&before), points(29, 29)), Plan::Clean);
        assert_eq!(at(9).plan_versions(Some(&before), points(30, 30)), sweep);
        let written = SweepStart { applied: 1, ..at(9) };
        let lost = "the garbage of a write would never be collected";
        assert_eq!(written.plan_versions(Some(&before), points(29, 29)), sweep, "{lost}");
        assert_eq!(at(9).plan_versions(Some(&before), points(29, 10)), sweep, "it may be behind");
        assert_eq!(at(9).plan_versions(None, points(29, 29)), sweep, "a new leader continues");
        assert_eq!(at(9).plan_versions(None, points(10, 10)), Plan::Wait);
    }

    #[test]
    fn raw_values_are_looked_at_only_if_one_can_have_expired() {
        let before = SweepResult { up_to: 100_000, next: Some(200_000), ..SweepResult::default() };
        let plan =
            |start: SweepStart, now_ms, ttls| start.plan_expired(Some(&before), now_ms, ttls);
        assert_eq!(plan(at(9), 199_999, true), Plan::Wait);
        assert_eq!(plan(at(9), 200_000, true), Plan::Sweep { after: 100_000 });
        let (written, late) = (SweepStart { applied: 1, ..at(9) }, 100_000 - LATE_MS);
        assert_eq!(plan(written, 110_000, false), Plan::Wait);
        assert_eq!(plan(written, 110_000, true), Plan::Sweep { after: late });
        let elsewhere = SweepStart { term: 2, ..written };
        assert_eq!(plan(elsewhere, 110_000, false), Plan::Sweep { after: late });
    }

    #[test]
    fn sweeps_that_read_much_for_little_back_off() {
        let mut before = SweepResult { read: LARGE, deleted_rows: 9, ..SweepResult::default() };
        let mut sweeps = Vec::new();
        for second in 0..1500 {
            if at(second).has_rested(&before) {
                before = SweepResult { start: at(second), wasted: before.wasted_since(), ..before };
                sweeps.push(second);
            }
        }
        assert_eq!(sweeps, [12, 60, 252, 852, 1452]);
        assert!(SweepStart { written_bytes: 1 << 24, ..at(1455) }.has_rested(&before));
        assert!(at(1455).has_rested(&SweepResult { deleted_rows: 1 << 16, ..before }));
        assert!(!at(3).has_rested(&SweepResult { is_false_alarm: true, ..SweepResult::default() }));
    }

    #[test]
    fn the_highest_yield_goes_first_but_no_range_waits_forever() {
        let fruitful = SweepResult { read: LARGE, deleted_rows: 1 << 19, ..SweepResult::default() };
        let written = |written_bytes| SweepStart { written_bytes, ..at(9) };
        let order = [
            written(1).priority(None, Duration::ZERO),
            written(1 << 20).priority(None, Duration::ZERO),
            written(0).priority(Some(&fruitful), Duration::ZERO),
            written(0).priority(None, INTERVAL_MAX),
        ];
        assert!(order.is_sorted_by(|a, b| a < b), "{order:?}");
    }
}
