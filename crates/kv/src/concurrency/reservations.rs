//! Reservations: spans that a transaction has read and lost, and that younger writers leave alone while it runs again
//! (docs/decisions/0128).
//!
//! They are advice. A reservation that is forgotten or refused costs its transaction another run, and nothing else.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::limits::RESERVATION_LIFE_MAX;
use cribwork_types::{KeyRange, RangeId, SpanSet, Timestamp};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Most reservations of a store.
const RESERVATIONS_MAX: usize = 4096;
/// Most bytes of their spans.
const BYTES_MAX: usize = 16 << 20;
/// Callers that may only read the spans reserve a range for one part in this many of its time.
const READERS_SHARE: u32 = 4;

/// Whose reservation it is. They are ordered by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Holder {
    /// The timestamp of the transaction's first run.
    pub(crate) first_run_ts: Timestamp,
    /// The range that has taken it. After a split or a merge, it still covers the same keys.
    pub(crate) range: RangeId,
    /// The caller may not write the spans.
    pub(crate) is_reader: bool,
}

impl Holder {
    /// The lowest holder of that age.
    fn first_of(first_run_ts: Timestamp) -> Self {
        Self { first_run_ts, range: RangeId(0), is_reader: false }
    }
}

/// A transaction that is about to lock or write keys.
#[derive(Clone, Copy)]
pub(crate) struct Writer {
    pub(crate) start_ts: Timestamp,
    /// The timestamp of its first run.
    pub(crate) first_run_ts: Timestamp,
}

/// The reservation that a writer waits for.
pub(crate) struct Obstacle {
    /// When it lapses, on the runtime's clock.
    pub(crate) until: Duration,
    /// Completes if it ends earlier.
    pub(crate) ended: oneshot::Receiver<()>,
}

#[derive(Default)]
struct Reservation {
    spans: SpanSet,
    /// A transaction that started below this may hold a lock that the holder waits for. So it must not wait itself.
    since: Timestamp,
    /// When it was taken with that `since`.
    begun: Duration,
    until: Duration,
    /// Dropping a sender wakes its writer.
    waiters: Vec<oneshot::Sender<()>>,
}

#[derive(Default)]
struct Table {
    reservations: BTreeMap<Holder, Reservation>,
    bytes: usize,
    /// When each range takes the next reservation of a reader.
    readers_from: HashMap<RangeId, Duration>,
}

/// The reservations of a store's leaders.
#[derive(Default)]
pub(crate) struct Reservations {
    table: Mutex<Table>,
    /// When the last one lapses, in microseconds. Until the next one, writers need not lock the table.
    until_us: AtomicU64,
}

fn bytes_of(spans: &SpanSet) -> usize {
    spans.spans().iter().map(|it| size_of::<KeyRange>() + it.start.len() + it.end.len()).sum()
}

impl Table {
    fn remove(&mut self, holder: Holder) -> Option<Reservation> {
        self.reservations.remove(&holder).inspect(|it| self.bytes -= bytes_of(&it.spans))
    }

    fn remove_lapsed(&mut self, now: Duration) {
        for (_, lapsed) in self.reservations.extract_if(.., |_, it| it.until <= now) {
            self.bytes -= bytes_of(&lapsed.spans);
        }
        self.readers_from.retain(|_, from| *from > now);
    }

    /// The part of `life` that `holder` gets.
    fn grant(&mut self, holder: Holder, life: Duration, now: Duration) -> Duration {
        if !holder.is_reader {
            return life;
        }
        let from = self.readers_from.entry(holder.range).or_default();
        if now < *from {
            return Duration::ZERO;
        }
        *from = now + life * READERS_SHARE;
        life
    }
}

impl Reservations {
    /// Reserves `spans` for `life`, together with those that `holder` still has.
    pub(crate) fn reserve(
        &self,
        holder: Holder,
        spans: &SpanSet,
        since: Timestamp,
        life: Duration,
        now: Duration,
    ) {
        // A copy, because the keys of a request keep its whole message alive.
        let copy = |it: &KeyRange| {
            KeyRange::new(Bytes::copy_from_slice(&it.start), Bytes::copy_from_slice(&it.end))
        };
        let mut table = self.table.lock();
        table.remove_lapsed(now);
        if table.reservations.len() >= RESERVATIONS_MAX || table.bytes + bytes_of(spans) > BYTES_MAX
        {
            return;
        }
        let until = now + table.grant(holder, life.min(RESERVATION_LIFE_MAX), now);
        let empty = Reservation { since, begun: now, until, ..Reservation::default() };
        // A renewal must not make a writer wait for longer than one reservation can, so it lets those that wait pass.
        let is_continued = |it: &Reservation| until <= it.begun + RESERVATION_LIFE_MAX;
        let mut reservation = table.remove(holder).filter(is_continued).unwrap_or(empty);
        let earlier = reservation.spans.spans().iter().cloned();
        reservation.spans = earlier.chain(spans.spans().iter().map(copy)).collect();
        reservation.until = reservation.until.max(until);
        table.bytes += bytes_of(&reservation.spans);
        table.reservations.insert(holder, reservation);
        self.until_us.fetch_max(until.as_micros() as u64, Ordering::Relaxed);
    }

    /// Ends the reservations of a transaction.
    pub(crate) fn release(&self, first_run_ts: Timestamp) {
        let Table { reservations, bytes, .. } = &mut *self.table.lock();
        let last = Holder { first_run_ts, range: RangeId(u64::MAX), is_reader: true };
        for (_, ended) in
            reservations.extract_if(Holder::first_of(first_run_ts)..=last, |_, _| true)
        {
            *bytes -= bytes_of(&ended.spans);
        }
    }

    /// Frees the memory of the reservations that have lapsed.
    pub(crate) fn remove_lapsed(&self, now: Duration) {
        self.table.lock().remove_lapsed(now);
    }

    /// False if no writer has to wait.
    pub(crate) fn has_any(&self, now: Duration) -> bool {
        now < Duration::from_micros(self.until_us.load(Ordering::Relaxed))
    }

    /// The reservation of an older transaction on one of `keys` (plain), if `writer` has to wait for one.
    pub(crate) fn obstacle(
        &self,
        writer: Writer,
        keys: &[Bytes],
        now: Duration,
    ) -> Option<Obstacle> {
        let mut table = self.table.lock();
        let older = table.reservations.range_mut(..Holder::first_of(writer.first_run_ts));
        // The youngest comes last, so its end wakes few writers.
        let reservation = older.rev().map(|(_, it)| it).find(|it| {
            now < it.until
                && writer.start_ts >= it.since
                && keys.iter().any(|key| it.spans.contains(key))
        })?;
        let (waiter, ended) = oneshot::channel();
        reservation.waiters.retain(|waiter| !waiter.is_closed());
        reservation.waiters.push(waiter);
        Some(Obstacle { until: reservation.until, ended })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const RANGE: RangeId = RangeId(1);
    const SECOND: Duration = Duration::from_secs(1);

    fn reserve(table: &Reservations, is_reader: bool, span: KeyRange, since: u64, at_s: u32) {
        let holder = Holder { range: RANGE, first_run_ts: Timestamp(10), is_reader };
        table.reserve(
            holder,
            &SpanSet::from_iter([span]),
            Timestamp(since),
            2 * SECOND,
            SECOND * at_s,
        );
    }

    fn obstacle(
        table: &Reservations,
        key: &'static str,
        first: u64,
        start: u64,
        at_s: u32,
    ) -> Option<Obstacle> {
        let writer = Writer { start_ts: Timestamp(start), first_run_ts: Timestamp(first) };
        table.obstacle(writer, &[key.into()], SECOND * at_s)
    }

    #[test]
    fn only_a_younger_writer_that_has_just_started_waits() {
        let table = Reservations::default();
        reserve(&table, false, KeyRange::new("b", "d"), 20, 0);
        let waits = |key, first, start, at_s| obstacle(&table, key, first, start, at_s).is_some();
        assert!(waits("c", 11, 20, 1) && table.has_any(SECOND));
        assert!(!waits("d", 11, 20, 1), "for another key");
        assert!(!waits("c", 10, 20, 1) && !waits("c", 9, 20, 1), "the holder, or an older one");
        assert!(!waits("c", 11, 19, 1), "one that may hold locks");
        assert!(!waits("c", 11, 20, 2) && !table.has_any(2 * SECOND), "after it has lapsed");
    }

    #[test]
    fn a_renewal_keeps_the_start_and_the_spans_and_a_release_wakes_the_writers() {
        let table = Reservations::default();
        reserve(&table, false, KeyRange::new("b", "d"), 20, 0);
        reserve(&table, false, KeyRange::new("x", "y"), 30, 1);
        let mut waits = ["c", "x"].map(|key| obstacle(&table, key, 11, 25, 2).unwrap().ended);
        assert!(waits.iter_mut().all(|wait| wait.now_or_never().is_none()));
        table.release(Timestamp(10));
        assert!(waits.iter_mut().all(|wait| wait.now_or_never().is_some()));
        assert_eq!(table.table.lock().bytes, 0);
    }

    #[test]
    fn renewals_make_no_writer_wait_beyond_the_limit() {
        let table = Reservations::default();
        let is_held_up = |at_s: &u32| {
            reserve(&table, false, KeyRange::all(), 20 + u64::from(*at_s), *at_s);
            obstacle(&table, "a", 11, 20, *at_s).is_some()
        };
        assert_eq!((0..8).filter(is_held_up).collect::<Vec<_>>(), [0, 1, 2, 3]);
        assert!(obstacle(&table, "a", 11, 30, 7).is_some(), "a later writer passed");
    }

    #[test]
    fn readers_hold_up_writers_for_a_quarter_of_the_time() {
        let table = Reservations::default();
        let is_reserved = |at_s: &u32| {
            reserve(&table, true, KeyRange::all(), 20, *at_s);
            obstacle(&table, "a", 11, 20, *at_s).is_some()
        };
        assert_eq!((0..16).filter(is_reserved).collect::<Vec<_>>(), [0, 1, 8, 9]);
    }

    #[test]
    fn the_table_is_bounded() {
        let table = Reservations::default();
        let spans = SpanSet::from_iter([KeyRange::all()]);
        for number in 0..2 * RESERVATIONS_MAX as u64 {
            let holder = Holder { range: RANGE, first_run_ts: Timestamp(number), is_reader: false };
            table.reserve(holder, &spans, Timestamp::ZERO, Duration::MAX, Duration::ZERO);
        }
        assert_eq!(table.table.lock().reservations.len(), RESERVATIONS_MAX);
        table.remove_lapsed(RESERVATION_LIFE_MAX);
        assert_eq!(table.table.lock().bytes, 0);
    }
}
