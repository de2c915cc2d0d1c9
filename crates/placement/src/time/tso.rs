//! The arithmetic of the timestamp oracle, as in TiKV's placement driver: a window of physical time is persisted in
//! advance, and timestamps within it are allocated from memory.
//!
//! Invariant: across any sequence of recoveries, every timestamp is larger than all earlier ones. Allocated physical
//! parts are below the persisted window, and a recovery starts at that window, so this holds whatever the clocks say.
//! The caller must keep two leaders from allocating concurrently: it checks its leader lease after [`Tso::take`].
//!
//! The wall clock only ever raises the physical part. While the clock is behind, [`Tso::advance`] keeps timestamps
//! moving. A clock that is far ahead would move them forward permanently, so the caller reads it through a
//! [`ClusterClock`](crate::ClusterClock).

use cribwork_types::Timestamp;
use cribwork_types::mutant;

/// How far ahead of the clock a window is persisted, in milliseconds. It is renewed when less than half is left, which costs the
/// placement group one write every 1.5 s.
pub const WINDOW_MS: u64 = 3_000;
/// The shortest window. An oracle that is ahead of the clock persists no more, because the next one starts at its end.
const WINDOW_MIN_MS: u64 = 1_000;
/// The first physical part that does not fit into a timestamp, in Unix milliseconds. It is in the year 4199.
pub const PHYSICAL_LIMIT_MS: u64 = 1 << (u64::BITS - Timestamp::LOGICAL_BITS);
/// Up to this offset from the wall clock, which failovers cause, timestamps advance at half speed.
const HALF_SPEED_AHEAD_MS: u64 = 2 * WINDOW_MS;
/// A window that was further ahead of the wall clock says that the clock was wrong.
const PLAUSIBLE_AHEAD_MS: u64 = 10 * WINDOW_MS;

/// Why no timestamps were allocated. The oracle's state is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TsoError {
    /// The count is zero, or more than fit into one millisecond.
    #[error(
        "cannot allocate {asked} timestamps at once: the count must be between 1 and {}",
        Timestamp::LOGICAL_LIMIT
    )]
    BadCount {
        /// The requested count.
        asked: u32,
    },
    /// The persisted window is exhausted, and a new one must be persisted first. Retryable.
    #[error("timestamps up to {window_ms} ms are used up and no later window is persisted")]
    WindowExhausted {
        /// Upper end (exclusive) of the persisted window, Unix milliseconds.
        window_ms: u64,
    },
}

/// The timestamps `first()..=last()`, allocated together. All have the same physical part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The physical part, in Unix milliseconds.
    pub physical_ms: u64,
    /// The logical part of the last timestamp.
    pub logical_last: u64,
    /// The number of timestamps.
    pub count: u32,
}

impl Batch {
    /// The smallest timestamp.
    pub fn first(&self) -> Timestamp {
        Timestamp::new(self.physical_ms, self.logical_last + 1 - u64::from(self.count))
    }

    /// The largest timestamp.
    pub fn last(&self) -> Timestamp {
        Timestamp::new(self.physical_ms, self.logical_last)
    }
}

/// The state of the timestamp oracle on the placement leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tso {
    /// Physical part of the next timestamp, unless the wall clock is later.
    physical_ms: u64,
    /// Logical part of the next timestamp. If it is at the limit, the physical part advances first.
    logical: u64,
    /// Exclusive upper bound on physical parts.
    window_ms: u64,
}

impl Tso {
    /// Recovers after a restart or a change of leader. `persisted_window_ms` is the last window that the group
    /// persisted. Nothing can be allocated before [`Self::window_persisted`] is called.
    pub fn recover(persisted_window_ms: Option<u64>, now_wall_ms: u64) -> Self {
        let window_ms = persisted_window_ms.unwrap_or(0).min(PHYSICAL_LIMIT_MS);
        let wall_ms = fitting(now_wall_ms);
        let physical_ms = if mutant!("window-ignored") { wall_ms } else { window_ms.max(wall_ms) };
        Self { physical_ms, logical: 0, window_ms }
    }

    /// The end of the window to persist now, in Unix milliseconds, if less than half of a window is left. Call it on a
    /// short timer, and report success with [`Self::window_persisted`].
    pub fn window_needed(&self, now_wall_ms: u64) -> Option<u64> {
        let from_ms = self.physical_ms.max(fitting(now_wall_ms));
        let left_ms = self.window_ms.saturating_sub(from_ms);
        let ahead_ms = from_ms - fitting(now_wall_ms);
        // Short windows do not help against a wrong clock.
        let length_ms = match ahead_ms > HALF_SPEED_AHEAD_MS || mutant!("failovers-add-up") {
            true => WINDOW_MS,
            false => WINDOW_MS.saturating_sub(ahead_ms).max(WINDOW_MIN_MS),
        };
        let wanted_ms = (from_ms + length_ms).min(PHYSICAL_LIMIT_MS);
        (left_ms < length_ms / 2 && wanted_ms > self.window_ms).then_some(wanted_ms)
    }

    /// How long a recovered oracle waits before it serves, so that it is at most [`WINDOW_MS`] ahead of the clock.
    /// Values would otherwise expire earlier with each failover. Only one that closely follows another needs a pause.
    #[doc(hidden)]
    pub fn pause_ms(&self, now_wall_ms: u64) -> u64 {
        match self.physical_ms.saturating_sub(fitting(now_wall_ms)) {
            ahead_ms if ahead_ms > HALF_SPEED_AHEAD_MS => 0,
            ahead_ms => ahead_ms.saturating_sub(WINDOW_MS).min(WINDOW_MIN_MS),
        }
    }

    /// Records that a window up to `upper_ms` (exclusive) is durable on a quorum.
    pub fn window_persisted(&mut self, upper_ms: u64) {
        self.window_ms = self.window_ms.max(upper_ms.min(PHYSICAL_LIMIT_MS));
    }

    /// Allocates `count` timestamps with the same physical part, as close to the wall clock as the window allows.
    ///
    /// # Errors
    /// [`TsoError`]; nothing was allocated.
    pub fn take(&mut self, count: u32, now_wall_ms: u64) -> Result<Batch, TsoError> {
        let wanted = u64::from(count);
        if count == 0 || wanted > Timestamp::LOGICAL_LIMIT {
            return Err(TsoError::BadCount { asked: count });
        }
        let (mut physical_ms, mut logical) = (self.physical_ms, self.logical);
        let reachable_ms = fitting(now_wall_ms).min(self.window_ms.saturating_sub(1));
        if reachable_ms > physical_ms {
            (physical_ms, logical) = (reachable_ms, 0);
        }
        if logical + wanted > Timestamp::LOGICAL_LIMIT {
            (physical_ms, logical) = (physical_ms + 1, 0);
        }
        if physical_ms >= self.window_ms {
            return Err(TsoError::WindowExhausted { window_ms: self.window_ms });
        }
        (self.physical_ms, self.logical) = (physical_ms, logical + wanted);
        Ok(Batch { physical_ms, logical_last: self.logical - 1, count })
    }

    /// Advances the physical part after `elapsed_ms` of monotonic time, if it is ahead of the wall clock. Locks expire
    /// by timestamps, so these must not stand still. They advance more slowly than real time, so that the clock catches
    /// up: at half speed within the offset that failovers cause, and at nine tenths beyond it.
    pub fn advance(&mut self, elapsed_ms: u64, now_wall_ms: u64) {
        let ahead_ms = self.physical_ms.saturating_sub(fitting(now_wall_ms));
        if ahead_ms == 0 || mutant!("timestamps-frozen") {
            return;
        }
        let slower_by_ms = elapsed_ms / if ahead_ms <= HALF_SPEED_AHEAD_MS { 2 } else { 10 };
        let wanted_ms = self.physical_ms.saturating_add(elapsed_ms - slower_by_ms);
        let physical_ms = wanted_ms.min(self.window_ms.saturating_sub(1));
        if physical_ms > self.physical_ms {
            (self.physical_ms, self.logical) = (physical_ms, 0);
        }
    }

    /// The physical part that an oracle would have [advanced](Self::advance) to by `now_wall_ms`, had it recovered as
    /// soon as `window_ms` was persisted, at `persisted_wall_ms`.
    #[doc(hidden)]
    pub fn reachable_ms(window_ms: u64, persisted_wall_ms: u64, now_wall_ms: u64) -> u64 {
        let ahead_ms = window_ms.saturating_sub(persisted_wall_ms);
        if ahead_ms > PLAUSIBLE_AHEAD_MS {
            return now_wall_ms;
        }
        let elapsed_ms = now_wall_ms.saturating_sub(persisted_wall_ms);
        let fast_ms = elapsed_ms.min(10 * ahead_ms.saturating_sub(HALF_SPEED_AHEAD_MS));
        let caught_up_ms = fast_ms / 10 + (elapsed_ms - fast_ms) / 2;
        now_wall_ms.saturating_add(ahead_ms.saturating_sub(caught_up_ms))
    }

    /// Physical part of the newest timestamp, or where the first will start, Unix milliseconds.
    pub fn physical_ms(&self) -> u64 {
        self.physical_ms
    }

    /// The lowest timestamp that may still be allocated.
    pub fn floor(&self) -> Timestamp {
        // The logical part may have reached its limit, which is the next millisecond.
        Timestamp((self.physical_ms << Timestamp::LOGICAL_BITS) + self.logical)
    }

    /// Upper end (exclusive) of the persisted window, Unix milliseconds.
    pub fn window_ms(&self) -> u64 {
        self.window_ms
    }
}

/// The wall clock, or 0 if it shows a time that does not fit into a timestamp.
const fn fitting(wall_ms: u64) -> u64 {
    if wall_ms < PHYSICAL_LIMIT_MS - WINDOW_MS { wall_ms } else { 0 }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW: u64 = 1_700_000_000_000;

    fn serving(now: u64) -> Tso {
        let mut tso = Tso::recover(None, now);
        tso.window_persisted(tso.window_needed(now).unwrap());
        tso
    }

    #[test]
    fn an_oracle_that_has_kept_running_is_where_a_later_recovery_expects_it() {
        for ahead_ms in [WINDOW_MS, 3 * WINDOW_MS] {
            let mut tso = Tso::recover(Some(NOW + ahead_ms), NOW);
            tso.window_persisted(u64::MAX);
            for now_ms in (NOW + 100..NOW + 60_000).step_by(100) {
                tso.advance(100, now_ms - 100);
                let issued_ms = tso.take(1, now_ms).unwrap().physical_ms;
                let expected_ms = Tso::reachable_ms(NOW + ahead_ms, NOW, now_ms);
                assert!(issued_ms.abs_diff(expected_ms) <= 100, "{issued_ms} at {now_ms}");
            }
        }
        assert_eq!(Tso::reachable_ms(NOW, 1, NOW + 1), NOW + 1, "the clock was wrong");
    }

    #[test]
    fn timestamps_ahead_of_the_clock_advance_until_it_catches_up() {
        let mut tso = serving(NOW + 60_000);
        let mut last = tso.take(1, NOW).unwrap();
        let caught_up_after = (100..1_000_000).step_by(100).find(|ms| {
            tso.advance(100, NOW + ms);
            tso.window_needed(NOW + ms).into_iter().for_each(|upper| tso.window_persisted(upper));
            let next = tso.take(1, NOW + ms).unwrap();
            let is_caught_up = next.physical_ms == NOW + ms;
            assert!(
                is_caught_up || next.physical_ms >= last.physical_ms + 50,
                "timestamps stood still after {ms} ms"
            );
            last = next;
            is_caught_up
        });
        assert!(caught_up_after.is_some_and(|ms| ms < 600_000), "{caught_up_after:?}");
    }

    #[test]
    fn quick_failovers_put_timestamps_at_most_one_window_ahead() {
        for term_ms in [1, 100, 700, 2_000, 5_000] {
            let mut now_ms = NOW;
            let mut tso = serving(now_ms);
            for failover in 0..20 {
                tso = Tso::recover(Some(tso.window_ms()), now_ms);
                assert!(failover > 0 || tso.pause_ms(now_ms) == 0, "a single failover pauses");
                now_ms += tso.pause_ms(now_ms);
                for step_ms in [0, term_ms] {
                    tso.advance(step_ms, now_ms);
                    now_ms += step_ms;
                    tso.window_needed(now_ms).into_iter().for_each(|it| tso.window_persisted(it));
                    let ahead_ms = tso.take(1, now_ms).unwrap().physical_ms - now_ms;
                    assert!(ahead_ms <= WINDOW_MS, "failovers have added up to {ahead_ms} ms");
                }
            }
        }
    }

    #[test]
    fn timestamps_do_not_advance_beyond_the_window() {
        let mut tso = serving(NOW + 60_000);
        tso.advance(u64::MAX, NOW);
        assert_eq!(tso.take(1, NOW).unwrap().physical_ms, tso.window_ms() - 1);
    }

    #[test]
    fn serves_nothing_before_a_window_is_persisted() {
        let mut tso = Tso::recover(Some(NOW), NOW - 500);
        assert_eq!(tso.take(1, NOW - 400), Err(TsoError::WindowExhausted { window_ms: NOW }));
        assert_eq!(tso.window_needed(NOW - 400), Some(NOW - 400 + WINDOW_MS));
        tso.window_persisted(NOW + WINDOW_MS);
        let batch = tso.take(3, NOW - 400).unwrap();
        assert_eq!(batch, Batch { physical_ms: NOW, logical_last: 2, count: 3 });
        assert_eq!((batch.first(), batch.last()), (Timestamp::new(NOW, 0), Timestamp::new(NOW, 2)));
    }

    #[test]
    fn a_new_leader_with_a_slow_clock_continues_above_the_old_one() {
        let (mut old, behind) = (serving(NOW), NOW - 500);
        let last = old.take(1, NOW).unwrap().last();
        let mut new = Tso::recover(Some(old.window_ms()), behind);
        new.window_needed(behind).into_iter().for_each(|upper| new.window_persisted(upper));
        let first = new.take(1, behind).unwrap().first();
        assert!(first > last, "timestamps went back after a change of leader");
    }

    #[test]
    fn renews_when_half_is_left() {
        let tso = serving(NOW);
        assert_eq!(tso.window_ms(), NOW + WINDOW_MS);
        assert_eq!(tso.window_needed(NOW + WINDOW_MS / 2), None);
        let later = NOW + WINDOW_MS / 2 + 1;
        assert_eq!(tso.window_needed(later), Some(later + WINDOW_MS));
    }

    #[test]
    fn a_batch_stays_inside_one_physical_part() {
        let mut tso = serving(NOW);
        let full = Timestamp::LOGICAL_LIMIT as u32;
        assert_eq!(tso.take(full - 1, NOW).unwrap().physical_ms, NOW);
        assert_eq!(
            tso.take(2, NOW).unwrap(),
            Batch { physical_ms: NOW + 1, logical_last: 1, count: 2 }
        );
        assert_eq!(tso.take(full, NOW).unwrap().physical_ms, NOW + 2);
        assert_eq!(tso.take(0, NOW), Err(TsoError::BadCount { asked: 0 }));
        assert_eq!(tso.take(full + 1, NOW), Err(TsoError::BadCount { asked: full + 1 }));
    }

    #[test]
    fn a_used_up_window_is_an_error_that_changes_nothing() {
        let mut tso = serving(NOW);
        let full = Timestamp::LOGICAL_LIMIT as u32;
        // The clock is past the window: go to its last millisecond, not beyond.
        assert_eq!(tso.take(full, NOW + WINDOW_MS + 50).unwrap().physical_ms, NOW + WINDOW_MS - 1);
        let before = tso.clone();
        assert!(matches!(tso.take(1, NOW + WINDOW_MS), Err(TsoError::WindowExhausted { .. })));
        assert_eq!(tso, before);
        tso.window_persisted(tso.window_needed(NOW + WINDOW_MS).unwrap());
        assert_eq!(tso.take(1, NOW + WINDOW_MS).unwrap().physical_ms, NOW + WINDOW_MS);
    }

    #[test]
    fn the_logical_part_continues_when_the_clock_goes_back() {
        let mut tso = serving(NOW);
        let first = tso.take(1, NOW + 10).unwrap();
        let second = tso.take(1, NOW - 100_000).unwrap();
        assert_eq!((second.physical_ms, second.logical_last), (NOW + 10, first.logical_last + 1));
    }

    #[test]
    fn the_end_of_time_is_an_error() {
        let last = PHYSICAL_LIMIT_MS - 1;
        let mut tso = Tso::recover(Some(last), u64::MAX);
        tso.window_persisted(tso.window_needed(last).unwrap());
        assert_eq!(tso.take(1, last).unwrap().physical_ms, last);
        assert_eq!(tso.window_needed(last), None);
        assert!(tso.take(u32::from(u16::MAX) * 4, last).is_ok());
        assert!(matches!(tso.take(9, last), Err(TsoError::WindowExhausted { .. })));
        assert!(tso.take(1, u64::MAX).is_ok(), "an out-of-range wall clock is ignored");
    }

    #[derive(Clone, Debug)]
    enum Step {
        Take(u32),
        Renew { succeeds: bool },
        Clock(i64),
        Crash,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (0..=Timestamp::LOGICAL_LIMIT as u32 + 1).prop_map(Step::Take),
            4 => (1_u32..10).prop_map(Step::Take),
            2 => any::<bool>().prop_map(|succeeds| Step::Renew { succeeds }),
            3 => (-5_000_i64..5_000).prop_map(Step::Clock),
            1 => (-10_000_000_000_i64..10_000_000_000).prop_map(Step::Clock),
            1 => Just(Step::Crash),
        ]
    }

    proptest! {
        #[test]
        fn timestamps_only_rise(steps in proptest::collection::vec(step(), 1..200)) {
            let mut wall = NOW;
            let mut persisted = None;
            let mut tso = Tso::recover(persisted, wall);
            let mut newest = Timestamp::ZERO;
            for step in steps {
                match step {
                    Step::Clock(by) => wall = wall.saturating_add_signed(by),
                    Step::Crash => tso = Tso::recover(persisted, wall),
                    Step::Renew { succeeds } => {
                        if let Some(upper) = tso.window_needed(wall) {
                            prop_assert!(upper > tso.window_ms());
                            // A write with an unknown outcome may still be durable.
                            persisted = Some(upper);
                            if succeeds { tso.window_persisted(upper); }
                        }
                    }
                    Step::Take(count) => {
                        let before = tso.clone();
                        match tso.take(count, wall) {
                            Ok(batch) => {
                                prop_assert!(batch.first() > newest);
                                prop_assert_eq!(batch.last().get() - batch.first().get() + 1, u64::from(count));
                                prop_assert!(batch.physical_ms < persisted.unwrap());
                                newest = batch.last();
                            }
                            Err(_) => prop_assert_eq!(&tso, &before),
                        }
                    }
                }
            }
        }
    }
}
