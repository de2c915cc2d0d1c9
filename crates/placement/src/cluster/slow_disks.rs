//! Slow disk detection: a store whose syncs take far longer than the others' gets no leaders until its disk has been
//! fast for a while.
//!
//! Stores on one machine share its disk, and are slow together. Moving leaders would not help then, so none move.
//!
//! This is a released type for programs that run the schedulers themselves. A node judges its own stages instead.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_types::StoreId;

use crate::{PlacementPolicy, StoreView};

/// A slow store's syncs take more than this many times as long as the median of the others.
const TIMES_SLOWER: u64 = 5;
/// How long a disk must have been fast before its store gets leaders again.
const BACKOFF: Duration = Duration::from_secs(60);
/// The upper limit of that period, which doubles each time the disk is slow again after the period has ended. It is
/// reset once the disk has stayed fast for this long after the period.
const BACKOFF_MAX: Duration = Duration::from_secs(60 * 60);

/// A period in which a store gets no leaders.
#[derive(Clone, Copy, Debug)]
struct Backoff {
    until: Duration,
    length: Duration,
}

/// Tracks the stores whose disks are slow, or recently were.
#[derive(Clone, Debug, Default)]
pub struct SlowDisks {
    backoffs: BTreeMap<StoreId, Backoff>,
}

impl SlowDisks {
    /// Checks the stores' reported sync times, and sets [`StoreView::slow_for_ms`] in each. `now` is the monotonic
    /// clock.
    pub fn update(&mut self, stores: &mut [StoreView], policy: &PlacementPolicy, now: Duration) {
        if policy.slow_sync_ms == 0 {
            self.backoffs.clear();
        }
        for store in slow(stores, policy) {
            let first = Backoff { until: now + BACKOFF, length: BACKOFF };
            let backoff = self.backoffs.entry(store).or_insert(first);
            if now >= backoff.until {
                backoff.length = (backoff.length * 2).min(BACKOFF_MAX);
            }
            backoff.until = now + backoff.length;
        }
        self.backoffs.retain(|_, backoff| now < backoff.until + BACKOFF_MAX);
        for store in stores {
            let left =
                self.backoffs.get(&store.id).map(|backoff| backoff.until.saturating_sub(now));
            store.slow_for_ms = left.unwrap_or_default().as_millis() as u64;
        }
    }

    /// The number of stores that get no leaders at `now` because of their disks.
    pub fn count(&self, now: Duration) -> usize {
        self.backoffs.values().filter(|backoff| now < backoff.until).count()
    }
}

/// The stores whose syncs take longer than the policy allows, and much longer than those of most other stores.
fn slow(stores: &[StoreView], policy: &PlacementPolicy) -> Vec<StoreId> {
    if policy.slow_sync_ms == 0 {
        return Vec::new();
    }
    let live = stores.iter().filter(|store| store.is_live(policy));
    let times: Vec<(StoreId, u64)> =
        live.filter_map(|store| Some((store.id, store.sync_ms?))).collect();
    let is_slow = |(store, took): &&(StoreId, u64)| {
        if *took <= policy.slow_sync_ms {
            return false;
        }
        let others = times.iter().filter(|(other, _)| other != store);
        let mut others: Vec<u64> = others.map(|(_, took)| *took).collect();
        others.sort_unstable();
        // The upper median: if two of three stores are slow, there is no baseline.
        let usual = others.get(others.len() / 2);
        usual.is_some_and(|usual| *took > usual.saturating_mul(TIMES_SLOWER))
    };
    times.iter().filter(is_slow).map(|(store, _)| *store).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stores with ids from 1 and these sync times in milliseconds; `None` for a store that reports none.
    fn stores(times: &[Option<u64>]) -> Vec<StoreView> {
        let store = |(sync_ms, id): (&Option<u64>, u64)| StoreView {
            id: StoreId(id),
            sync_ms: *sync_ms,
            ..StoreView::default()
        };
        times.iter().zip(1..).map(store).collect()
    }

    #[test]
    fn a_disk_is_slow_only_if_others_are_not() {
        let policy = PlacementPolicy::default();
        let found = |times: &[Option<u64>]| -> Vec<u64> {
            slow(&stores(times), &policy).into_iter().map(StoreId::get).collect()
        };
        assert_eq!(found(&[Some(4), Some(4), Some(101)]), [3]);
        assert_eq!(found(&[Some(0), Some(0), Some(100)]), [0; 0], "quick enough");
        assert_eq!(found(&[Some(30), Some(30), Some(150)]), [0; 0], "all are busy");
        assert_eq!(found(&[Some(900), Some(300), Some(5)]), [0; 0], "two of three");
        assert_eq!(found(&[Some(400), Some(5), Some(500), Some(5), Some(5)]), [1, 3]);
        assert_eq!(found(&[Some(u64::MAX), Some(u64::MAX), Some(1)]), [0; 0]);
        assert_eq!(found(&[None, None, Some(400)]), [0; 0], "nothing to compare with");
        assert_eq!(found(&[None, Some(4), Some(400)]), [3]);
        let mut silent = stores(&[Some(4), Some(4), Some(400)]);
        silent[2].heartbeat_age_ms = 60_000;
        assert!(slow(&silent, &policy).is_empty(), "its report is stale");
        let never = PlacementPolicy { slow_sync_ms: 0, ..policy };
        assert!(slow(&stores(&[Some(4), Some(4), Some(400)]), &never).is_empty());
    }

    #[test]
    fn a_repeatedly_slow_disk_backs_off_exponentially() {
        let (mut disks, mut now) = (SlowDisks::default(), Duration::ZERO);
        let mut update = |now: Duration, took: u64, policy: &PlacementPolicy| {
            let mut stores = stores(&[Some(took), Some(4), Some(4)]);
            disks.update(&mut stores, policy, now);
            assert_eq!((stores[1].slow_for_ms, stores[2].slow_for_ms), (0, 0));
            assert_eq!(disks.count(now), usize::from(stores[0].slow_for_ms > 0));
            stores[0].slow_for_ms / 1000
        };
        let policy = PlacementPolicy::default();
        for backoff in [60, 120, 240, 480, 960, 1920, 3600, 3600] {
            assert_eq!(update(now, 400, &policy), backoff);
            now += Duration::from_secs(1);
            assert_eq!(update(now, 400, &policy), backoff, "from the last time that it is slow");
            now += Duration::from_secs(backoff - 1);
            assert_eq!(update(now, 4, &policy), 1);
            now += Duration::from_secs(1);
            assert_eq!(update(now, 4, &policy), 0);
        }
        now += BACKOFF_MAX;
        assert_eq!(update(now, 4, &policy), 0);
        assert_eq!(update(now, 400, &policy), 60, "it was fast for long enough");
        let never = PlacementPolicy { slow_sync_ms: 0, ..policy.clone() };
        assert_eq!(update(now, 400, &never), 0);
    }
}
