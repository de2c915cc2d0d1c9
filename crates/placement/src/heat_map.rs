//! The heat map: load by key and time, from the request counts in store heartbeats.
//!
//! A column divides the ranges into buckets of equal count. Every request is counted in a column of ten seconds and in
//! one of a minute. The latter is shown once its six short columns have been dropped.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cribwork_router::RangeMap;
use cribwork_types::ring::Ring;
use cribwork_types::{RangeDescriptor, RangeId, key};

const SHORT_PERIOD: Duration = Duration::from_secs(10);
const SHORT_PER_LONG: usize = 6;
/// Ten minutes of short columns are always kept.
const SHORT_COLUMNS_MAX: usize = 11 * SHORT_PER_LONG;
const LONG_COLUMNS_MAX: usize = 180;
const BUCKETS_MAX: usize = 256;
const HOTTEST_MAX: usize = 256;
/// Bounds are cut after this many bytes, which encode 64 bytes of the key.
const BOUND_BYTES_MAX: usize = 72;

/// Adjacent ranges during one period.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeatBucket {
    /// The encoded first key. The bucket ends where the next one starts.
    pub start: Arc<[u8]>,
    /// The range with the highest load.
    pub hottest: RangeId,
    /// The number of ranges.
    pub ranges: u32,
    /// Requests per second, rounded up for each range.
    pub load: u64,
    /// True if a split created one of the ranges during the period.
    pub has_split: bool,
}

/// The whole keyspace during one period.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeatColumn {
    /// The end of the period, in Unix milliseconds.
    pub time_ms: u64,
    /// Its length.
    pub duration_ms: u64,
    /// At most 256, in key order.
    pub buckets: Vec<HeatBucket>,
}

/// What has been reported for a column that is not complete yet.
#[derive(Debug, Default)]
struct Period {
    began: Duration,
    requests: BTreeMap<RangeId, u64>,
    created: BTreeSet<RangeId>,
}

/// The load of the last three hours.
#[derive(Debug)]
pub struct HeatMap {
    short_period: Period,
    long_period: Period,
    short: VecDeque<Arc<HeatColumn>>,
    long: Ring<Arc<HeatColumn>, LONG_COLUMNS_MAX>,
    hottest: Vec<(RangeId, u64)>,
}

impl HeatMap {
    /// An empty map whose first period begins at `now`, on a monotonic clock.
    pub fn new(now: Duration) -> Self {
        Self {
            short_period: Period::new(now),
            long_period: Period::new(now),
            short: VecDeque::new(),
            long: Ring::default(),
            hottest: Vec::new(),
        }
    }

    /// Counts requests that `range` has served.
    pub fn add(&mut self, range: RangeId, requests: u64) {
        for period in [&mut self.short_period, &mut self.long_period] {
            let sum = period.requests.entry(range).or_default();
            *sum = sum.saturating_add(requests);
        }
    }

    /// Records that a split has created `range`.
    pub fn note_split(&mut self, range: RangeId) {
        self.short_period.created.insert(range);
        self.long_period.created.insert(range);
    }

    /// Completes the columns that are due.
    pub fn advance(&mut self, ranges: &RangeMap, now: Duration, wall_ms: u64) {
        let descriptors = || ranges.iter().map(|entry| &*entry.descriptor);
        self.advance_over(ranges.len(), descriptors, now, wall_ms);
    }

    /// When the next column is due.
    #[doc(hidden)]
    pub fn due_at(&self) -> Duration {
        self.short_period.began + SHORT_PERIOD
    }

    /// As [`Self::advance`], for `count` ranges that `ranges` lists in key order.
    #[doc(hidden)]
    pub fn advance_over<'a, I: Iterator<Item = &'a RangeDescriptor>>(
        &mut self,
        count: usize,
        ranges: impl Fn() -> I,
        now: Duration,
        wall_ms: u64,
    ) {
        if now < self.due_at() {
            return;
        }
        let previous = self.short.back().map(|column| &**column);
        // Columns stay in order even if the wall clock is set back.
        let time_ms = previous.map_or(0, |column| column.time_ms + 1).max(wall_ms);
        let period = std::mem::replace(&mut self.short_period, Period::new(now));
        let column = Arc::new(period.column(count, ranges(), now, time_ms, previous));
        self.hottest = period.hottest(column.duration_ms);
        self.short.push_back(column.clone());
        if self.short.len().is_multiple_of(SHORT_PER_LONG) {
            let period = std::mem::replace(&mut self.long_period, Period::new(now));
            self.long.push(Arc::new(period.column(count, ranges(), now, time_ms, Some(&column))));
        }
        if self.short.len() == SHORT_COLUMNS_MAX {
            self.short.drain(..SHORT_PER_LONG);
        }
    }

    /// The columns that end after `since_ms`, oldest first. Their periods do not overlap.
    pub fn columns(&self, since_ms: u64) -> Vec<Arc<HeatColumn>> {
        let short_from = self.short.front().map_or(0, |column| column.time_ms);
        let long = self.long.iter().filter(|column| column.time_ms < short_from);
        long.chain(&self.short).filter(|column| column.time_ms > since_ms).cloned().collect()
    }

    /// The ranges with the most requests per second in the last column, highest first.
    pub fn hottest(&self) -> &[(RangeId, u64)] {
        &self.hottest
    }
}

impl Period {
    fn new(began: Duration) -> Self {
        Self { began, ..Self::default() }
    }

    fn load(&self, range: RangeId, duration_ms: u64) -> u64 {
        self.requests.get(&range).map_or(0, |it| it.saturating_mul(1000).div_ceil(duration_ms))
    }

    fn hottest(&self, duration_ms: u64) -> Vec<(RangeId, u64)> {
        let mut all: Vec<_> =
            self.requests.keys().map(|range| (*range, self.load(*range, duration_ms))).collect();
        all.sort_by_key(|(_, load)| Reverse(*load));
        all.truncate(HOTTEST_MAX);
        all
    }

    fn column<'a>(
        &self,
        count: usize,
        ranges: impl Iterator<Item = &'a RangeDescriptor>,
        now: Duration,
        time_ms: u64,
        previous: Option<&HeatColumn>,
    ) -> HeatColumn {
        let duration_ms = now.saturating_sub(self.began).as_millis() as u64;
        let per_bucket = count.div_ceil(BUCKETS_MAX);
        let (mut buckets, mut bucket, mut highest) = (Vec::new(), HeatBucket::default(), 0);
        for range in ranges {
            if bucket.ranges as usize >= per_bucket {
                let start = bound(&range.span.start, previous);
                if start > bucket.start {
                    buckets.push(bucket);
                    bucket = HeatBucket { start, ..HeatBucket::default() };
                }
            }
            let load = self.load(range.id, duration_ms);
            if bucket.ranges == 0 || load > highest {
                (bucket.hottest, highest) = (range.id, load);
            }
            bucket.ranges += 1;
            bucket.load = bucket.load.saturating_add(load);
            bucket.has_split |= self.created.contains(&range.id);
        }
        buckets.push(bucket);
        HeatColumn { time_ms, duration_ms, buckets }
    }
}

/// `start`, cut to the limit. It shares its memory with an equal bound of the `previous` column.
fn bound(start: &[u8], previous: Option<&HeatColumn>) -> Arc<[u8]> {
    let mut cut = start[..start.len().min(BOUND_BYTES_MAX)].to_vec();
    // A raw bound is only cut, unless it starts like an encoding, beside which it must keep its order.
    if cut.len() < start.len() && cut.chunks(9).all(|group| group[8] == 0xFF) {
        // An empty last group makes it a valid encoding again.
        cut.extend(key::encode(b""));
    }
    let known = previous.map(|column| column.buckets.as_slice()).unwrap_or_default();
    match known.binary_search_by(|bucket| bucket.start[..].cmp(&cut)) {
        Ok(at) => known[at].start.clone(),
        Err(_) => cut.into(),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use cribwork_types::{KeyRange, RangeDescriptor};

    use super::*;

    /// Ranges with the ids 1 to `count`, whose bounds begin with `prefix`.
    fn ranges(prefix: &str, count: u64) -> RangeMap {
        let at = |number: u64| match number % count {
            0 => Bytes::new(),
            _ => key::encode(format!("{prefix}{number:05}").as_bytes()).into(),
        };
        let mut map = RangeMap::new();
        for id in 1..=count {
            let span = KeyRange { start: at(id - 1), end: at(id) };
            _ = map.insert(Arc::new(RangeDescriptor {
                id: RangeId(id),
                span,
                ..RangeDescriptor::default()
            }));
        }
        map
    }

    fn advance(heat: &mut HeatMap, map: &RangeMap, second: u64) {
        heat.advance(map, Duration::from_secs(second), second * 1000);
    }

    #[test]
    fn a_bucket_sums_its_ranges_and_names_the_hottest() {
        let (map, mut heat) = (ranges("k", 10_000), HeatMap::new(Duration::ZERO));
        heat.add(RangeId(41), 1);
        heat.add(RangeId(50), 700);
        heat.note_split(RangeId(81));
        advance(&mut heat, &map, 9);
        assert!(heat.columns(0).is_empty());
        advance(&mut heat, &map, 10);
        assert_eq!(heat.hottest(), [(RangeId(50), 70), (RangeId(41), 1)]);
        advance(&mut heat, &map, 20);
        let columns = heat.columns(0);
        let (first, second) = (&columns[0].buckets, &columns[1].buckets);
        let start = key::encode(b"k00040").into();
        let hot =
            HeatBucket { start, hottest: RangeId(50), ranges: 40, load: 71, has_split: false };
        assert_eq!((first.len(), &first[1], first[2].has_split), (250, &hot, true));
        assert!(second.iter().all(|bucket| bucket.load == 0 && !bucket.has_split));
        assert!(Arc::ptr_eq(&first[1].start, &second[1].start));
    }

    #[test]
    fn old_columns_span_a_minute_and_leave_no_gap() {
        let (map, mut heat) = (ranges("k", 1), HeatMap::new(Duration::ZERO));
        for step in 1..=1502 {
            heat.add(RangeId(1), 50);
            advance(&mut heat, &map, step * 10);
        }
        let columns = heat.columns(0);
        assert_eq!((columns.len(), columns[0].duration_ms), (170 + 62, 60_000));
        assert!(columns.windows(2).all(|it| it[0].time_ms + it[1].duration_ms == it[1].time_ms));
        assert!(columns.iter().all(|column| column.buckets[0].load == 5));
        assert_eq!(heat.columns(15_000_000).len(), 2);
    }

    #[test]
    fn ranges_with_a_long_common_prefix_share_a_bucket() {
        let mut heat = HeatMap::new(Duration::ZERO);
        advance(&mut heat, &ranges(&"x".repeat(100), 5), 10);
        let columns = heat.columns(0);
        let buckets: Vec<_> =
            columns[0].buckets.iter().map(|it| (it.start.to_vec(), it.ranges)).collect();
        assert_eq!(buckets, [(Vec::new(), 1), (key::encode(&[b'x'; 64]), 4)]);
    }
}
