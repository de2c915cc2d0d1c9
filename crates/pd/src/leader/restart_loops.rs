//! Recognises a store that keeps returning and leaving again, because it crashes, hangs or loses its network.
//!
//! Each heartbeat of such a store would postpone its repair by `repair_after`. So the schedulers see it as down since
//! the first of these outages, until it has stayed up for long enough. A rolling restart takes each store down only
//! once.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_types::{StoreId, mutant};

use super::view::DOWN_AFTER;

/// A store is in a loop once it has returned this often, without a recovery in between.
const RETURNS_MIN: u32 = 3;
/// A store has recovered once it has been up for this long, and for as long as its last outage. `repair_after` limits
/// both.
const RECOVERED_AFTER: Duration = Duration::from_secs(30);

/// One store's recent outages. All times are by the runtime clock.
#[derive(Clone, Copy, Debug, Default)]
struct Record {
    incarnation: u64,
    heard_at: Duration,
    /// The number of returns since the last recovery.
    returns: u32,
    /// The last heartbeat before the first of them.
    left_at: Duration,
    returned_at: Duration,
    /// The length of the last outage.
    outage: Duration,
}

/// The recent outages of all stores, as far as this node has seen them as the placement leader.
#[derive(Debug, Default)]
pub(super) struct RestartLoops(BTreeMap<StoreId, Record>);

impl RestartLoops {
    /// Records a store heartbeat.
    pub(super) fn observe(
        &mut self,
        store: StoreId,
        incarnation: u64,
        repair_after: Duration,
        now: Duration,
    ) {
        let first = Record { incarnation, heard_at: now, ..Record::default() };
        let record = self.0.entry(store).or_insert(first);
        let silence = now.saturating_sub(record.heard_at);
        let recovery = record.outage.max(RECOVERED_AFTER).min(repair_after);
        if incarnation != record.incarnation || silence >= DOWN_AFTER {
            if record.returns == 0 {
                record.left_at = record.heard_at;
            }
            record.returns = record.returns.saturating_add(1);
            record.returned_at = now;
            record.outage = silence;
        } else if now >= record.returned_at + recovery {
            record.returns = 0;
        }
        record.incarnation = incarnation;
        record.heard_at = now;
    }

    /// Continues in a new term of the same process, with the stores that `is_member` accepts. A loop can move the
    /// placement leadership back and forth, and no leader would then count three returns.
    pub(super) fn resume(mut self, is_member: impl Fn(StoreId) -> bool, now: Duration) -> Self {
        self.0.retain(|store, record| is_member(*store) && now < record.heard_at + RECOVERED_AFTER);
        // The heartbeats went to another leader meanwhile.
        self.0.values_mut().for_each(|record| record.heard_at = now);
        self
    }

    pub(super) fn forget(&mut self, store: StoreId) {
        self.0.remove(&store);
    }

    /// The stores that are in a loop, each with its length so far. That time stands still while the store is up, so a
    /// store that has settled down does not lose its replicas.
    ///
    /// Empty if most stores are. The cause is then common to them, such as repeated rolling restarts or a placement
    /// leader that pauses, and nothing could move.
    pub(super) fn current(&self, now: Duration) -> BTreeMap<StoreId, Duration> {
        let length = |record: &Record| {
            let is_up = now.saturating_sub(record.heard_at) < DOWN_AFTER;
            let end = if is_up { record.returned_at } else { now };
            end.saturating_sub(record.left_at)
        };
        let looping = self.0.iter().filter(|(_, record)| record.returns >= RETURNS_MIN);
        let mut loops: BTreeMap<_, _> =
            looping.map(|(store, record)| (*store, length(record))).collect();
        if 2 * loops.len() > self.0.len() || mutant!("restart-loop-counts-as-up") {
            loops.clear();
        }
        loops
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPAIR_AFTER: Duration = Duration::from_secs(300);

    /// Three stores, and a clock in seconds.
    #[derive(Default)]
    struct Cluster {
        loops: RestartLoops,
        incarnations: [u64; 3],
        now_s: u64,
    }

    impl Cluster {
        /// All stores but the one at the index `down` send heartbeats.
        fn run(&mut self, seconds: u64, down: Option<usize>) {
            for _ in 0..seconds {
                self.now_s += 1;
                let now = Duration::from_secs(self.now_s);
                for index in (0..3).filter(|index| Some(*index) != down) {
                    let store = StoreId(index as u64);
                    self.loops.observe(store, self.incarnations[index], REPAIR_AFTER, now);
                }
            }
        }

        fn restart(&mut self, index: usize, down_s: u64, up_s: u64) {
            self.run(down_s, Some(index));
            self.incarnations[index] += 1;
            self.run(up_s, None);
        }

        fn lengths_s(&self) -> Vec<u64> {
            let loops = self.loops.current(Duration::from_secs(self.now_s));
            loops.values().map(Duration::as_secs).collect()
        }
    }

    fn started() -> Cluster {
        let mut cluster = Cluster::default();
        cluster.run(1, None);
        cluster
    }

    #[test]
    fn a_loop_begins_with_the_third_return_and_ends_with_a_recovery() {
        let mut cluster = started();
        cluster.restart(0, 1, 9);
        cluster.restart(0, 1, 9);
        assert_eq!(cluster.lengths_s(), [0; 0]);
        cluster.restart(0, 1, 30);
        assert_eq!(cluster.lengths_s(), [22], "the time stands still while the store is up");
        cluster.run(1, None);
        assert_eq!(cluster.lengths_s(), [0; 0]);
    }

    #[test]
    fn a_store_that_is_down_for_longer_than_it_is_up_has_not_recovered() {
        let mut cluster = started();
        (0..3).for_each(|_| cluster.restart(0, 200, 100));
        assert_eq!(cluster.lengths_s(), [801]);
        cluster.run(101, None);
        cluster.run(1, None);
        assert_eq!(cluster.lengths_s(), [0; 0]);
    }

    #[test]
    fn outages_without_a_restart_count_too() {
        let mut cluster = started();
        for _ in 0..3 {
            cluster.run(9, Some(0));
            cluster.run(1, None);
        }
        assert_eq!(cluster.lengths_s(), [30]);
    }

    #[test]
    fn rolling_restarts_are_no_loop() {
        for (down_s, up_s) in [(1, 1), (5, 60)] {
            let mut cluster = started();
            for _ in 0..5 {
                (0..3).for_each(|index| cluster.restart(index, down_s, up_s));
                assert_eq!(cluster.lengths_s(), [0; 0]);
            }
        }
    }

    #[test]
    fn returns_add_up_over_terms_that_follow_closely() {
        for (pause_s, is_in_loop) in [(5, true), (60, false)] {
            let mut cluster = Cluster::default();
            for _ in 0..3 {
                cluster.run(1, None);
                cluster.now_s += pause_s;
                cluster.incarnations[2] += 1;
                let now = Duration::from_secs(cluster.now_s);
                cluster.loops = std::mem::take(&mut cluster.loops).resume(|_| true, now);
            }
            cluster.run(1, None);
            let loops = cluster.loops.current(Duration::from_secs(cluster.now_s));
            let expected = Vec::from_iter(is_in_loop.then_some(StoreId(2)));
            assert_eq!(Vec::from_iter(loops.into_keys()), expected, "{pause_s} s between terms");
        }
    }
}
