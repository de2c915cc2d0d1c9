//! The identity of the cluster's history (decision 0117).
//!
//! Copies of all disks have the cluster's id, and go on with timestamps of their own. So each placement leader begins
//! an *era* with a random id. A position is of this history if its era is listed and had reached it. A position without
//! an id is refused if it lies between two eras, where this history has issued no timestamp.

use cribwork_rpc::feed_error::FeedError;
use cribwork_types::{Timestamp, mutant};

use super::meta_storage::{self, Era, Row};

/// Maximum number of eras. Those that garbage collection has passed are dropped before.
const ERAS_MAX: usize = 4096;

/// The eras, oldest first. The last one is this leader's.
pub(super) struct Lineage {
    eras: Vec<Era>,
}

/// True for the first and the last timestamp of a millisecond. They stand for a time, which a user may choose freely.
fn is_time(ts: Timestamp) -> bool {
    ts.logical() == 0 || ts.logical() == Timestamp::LOGICAL_LIMIT - 1
}

impl Lineage {
    /// Adds the era of a new leader to the stored `eras`. Also returns the rows that store the change.
    pub(super) fn begin(mut eras: Vec<Era>, own: Era, safe_point: Timestamp) -> (Self, Vec<Row>) {
        eras.push(own);
        let collected = eras.iter().skip(1).take_while(|next| next.began <= safe_point).count();
        let dropped = collected.max(eras.len().saturating_sub(ERAS_MAX));
        let mut rows: Vec<Row> = eras.drain(..dropped).map(meta_storage::delete_era).collect();
        if dropped > collected {
            // Nothing is known about earlier positions any more, so they are all refused.
            eras[0].previous_end = Timestamp::ZERO;
            rows.push(meta_storage::era(eras[0]));
        }
        rows.push(meta_storage::era(own));
        (Self { eras }, rows)
    }

    /// This leader's era.
    pub(super) fn own(&self) -> Era {
        self.eras.last().copied().unwrap_or_default()
    }

    /// Refuses a position at `ts` unless it may be of this history. `id` is that of its era or of a later one, or 0.
    pub(super) fn check(
        &self,
        ts: Timestamp,
        id: u64,
        safe_point: Timestamp,
    ) -> Result<(), FeedError> {
        let is_forked = if id == 0 || mutant!("history-id-ignored") {
            let is_skipped = self.eras.iter().any(|era| era.previous_end < ts && ts < era.began);
            is_skipped && !is_time(ts) && !mutant!("position-between-eras")
        } else if let Some(at) = self.eras.iter().position(|era| era.id == id) {
            let has_ended = self.eras.get(at + 1).is_some_and(|next| next.previous_end < ts);
            has_ended && !mutant!("era-never-ends")
        } else if ts < safe_point {
            return Err(FeedError::TooOld { position: ts, safe_point });
        } else {
            true
        };
        if is_forked { Err(FeedError::Forked(ts)) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Timestamp {
        Timestamp::new(ms, 513)
    }

    /// Era `id` may have the timestamps of the first half of its hundred milliseconds.
    fn era(id: u64) -> Era {
        let began = Timestamp::new(id * 100, 0);
        Era { id, previous_end: Timestamp::new(id * 100 - 50, 0), began }
    }

    fn eras(count: u64, safe_point: Timestamp) -> (Lineage, Vec<Row>) {
        Lineage::begin((1..count).map(era).collect(), era(count), safe_point)
    }

    #[test]
    fn a_position_without_an_id_must_not_lie_between_eras() {
        let (lineage, _) = eras(3, Timestamp::ZERO);
        let passes = |ts| lineage.check(ts, 0, Timestamp::ZERO).is_ok();
        let passed = [10, 149, 150, 199, 200, 900].map(|ms| passes(at(ms)));
        assert_eq!(passed, [true, true, false, false, true, true], "a lost position passed");
        assert!(passes(Timestamp::new(170, 0)) && passes(Timestamp::new(170, 0).prev()));
    }

    #[test]
    fn a_position_with_an_id_must_have_been_reached_by_that_era() {
        let (lineage, _) = eras(3, Timestamp::ZERO);
        let passes = |(ms, id)| lineage.check(at(ms), id, Timestamp::ZERO).is_ok();
        assert_eq!([(149, 1), (149, 3), (900, 3)].map(passes), [true; 3]);
        assert!(!passes((900, 7)), "a position of a clone passed");
        assert!(!passes((900, 2)), "a position of the original passed in its clone");
    }

    #[test]
    fn a_dropped_era_lets_no_position_pass() {
        let (lineage, rows) = eras(4, at(210));
        assert_eq!(rows, [meta_storage::delete_era(era(1)), meta_storage::era(era(4))]);
        assert!(matches!(lineage.check(at(110), 1, at(210)), Err(FeedError::TooOld { .. })));
        lineage.check(at(220), 2, at(210)).unwrap();

        let (lineage, rows) = eras(ERAS_MAX as u64 + 1, Timestamp::ZERO);
        assert_eq!((lineage.eras.len(), rows.len()), (ERAS_MAX, 3));
        for id in [0, 1] {
            lineage.check(at(110), id, Timestamp::ZERO).unwrap_err();
        }
    }
}
