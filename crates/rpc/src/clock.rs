//! The node's hybrid clock: the wall clock, checked against the peers' clocks, and never behind the newest timestamp
//! seen.
//!
//! Raw values expire by this clock. The timestamp bound keeps a node with a slow clock from returning values that other
//! nodes treat as expired.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use cribwork_placement::{ClusterClock, ClusterTime};
use cribwork_types::{Runtime, StoreId, Timestamp};
use parking_lot::Mutex;

/// How far the wall clock may move against the monotonic clock before it is checked again, milliseconds.
const DRIFT_MAX_MS: u64 = 100;
/// A timestamp that is older than this many milliseconds is behind the oracle, however the nodes' clocks differ.
const SURELY_PAST_MS: u64 = 10_000;
/// While the oracle is further ahead of the wall clock than this many milliseconds, it runs slower than real time.
const ORACLE_LEAD_MAX_MS: u64 = 100;

/// Unix time in milliseconds: the later of the checked wall clock and the newest timestamp seen.
pub struct HybridClock {
    runtime: Arc<dyn Runtime>,
    /// Physical part of the newest timestamp seen.
    tso_ms: AtomicU64,
    /// The end of the oracle's millisecond at its last report, minus the monotonic clock then, in microseconds.
    oracle_offset_us: AtomicI64,
    cluster: Mutex<ClusterClock>,
    /// Wall clock minus monotonic clock (wrapping) when the wall clock last passed the check; 0 if it failed. Lets
    /// requests read the time without the lock.
    trusted_offset_ms: AtomicU64,
}

impl HybridClock {
    /// Creates a clock that reads the wall clock of `runtime` and has seen no timestamp.
    pub fn new(runtime: Arc<dyn Runtime>) -> Self {
        let cluster = Mutex::new(ClusterClock::new(runtime.wall_ms(), runtime.now()));
        let (tso_ms, trusted_offset_ms) = Default::default();
        let oracle_offset_us = AtomicI64::new(i64::MIN);
        Self { runtime, tso_ms, oracle_offset_us, cluster, trusted_offset_ms }
    }

    /// Records a timestamp that the timestamp oracle issued, on this node or another.
    pub fn observe(&self, ts: Timestamp) {
        // `Timestamp::MAX` means "read the newest committed version" and is not a point in time.
        if ts != Timestamp::MAX {
            self.advance_to(ts);
            self.observe_oracle(ts.physical_ms());
        }
    }

    /// Keeps the clock at or above `issued`, a timestamp of the oracle.
    #[doc(hidden)]
    pub fn advance_to(&self, issued: Timestamp) {
        self.tso_ms.fetch_max(issued.physical_ms(), Ordering::Relaxed);
    }

    /// Records that the oracle's next timestamp has at least this physical part.
    #[doc(hidden)]
    pub fn observe_oracle(&self, physical_ms: u64) {
        let end_us = (physical_ms as i64).saturating_add(1).saturating_mul(1000);
        let offset_us = end_us - self.runtime.now().as_micros() as i64;
        self.oracle_offset_us.store(offset_us, Ordering::Relaxed);
    }

    /// True if the oracle has reached `ts`, as far as this node can tell without asking it.
    ///
    /// The oracle has advanced with real time since its last report. A timestamp that a client has just fetched passes,
    /// because it has travelled at least as far as that report. One that a client has made from a time needs a margin,
    /// because it could be just ahead.
    #[doc(hidden)]
    pub fn is_behind_oracle(&self, ts: Timestamp) -> bool {
        let physical_ms = ts.physical_ms();
        let seen_ms = self.tso_ms.load(Ordering::Relaxed);
        let is_from_time = ts.logical() == 0 || ts.logical() == Timestamp::LOGICAL_LIMIT - 1;
        if physical_ms < seen_ms || (physical_ms == seen_ms && !is_from_time) {
            return true;
        }
        let wall_ms = self.checked_ms();
        let offset_us = self.oracle_offset_us.load(Ordering::Relaxed);
        let oracle_us = offset_us.saturating_add(self.runtime.now().as_micros() as i64);
        let with_margin_ms = physical_ms + if is_from_time { 2 * ORACLE_LEAD_MAX_MS } else { 0 };
        physical_ms + SURELY_PAST_MS < wall_ms
            || (with_margin_ms <= wall_ms + ORACLE_LEAD_MAX_MS
                && with_margin_ms as i64 * 1000 < oracle_us)
    }

    /// Unix time in milliseconds: the checked wall clock or the newest timestamp seen, whichever is later.
    pub fn now_ms(&self) -> u64 {
        self.checked_ms().max(self.tso_ms.load(Ordering::Relaxed))
    }

    /// Like [`Self::now_ms`], but returns the later candidate if the nodes' clocks are split evenly.
    pub fn latest_ms(&self) -> u64 {
        let latest_ms = self.trusted_wall_ms().unwrap_or_else(|| self.check().latest_ms);
        latest_ms.max(self.tso_ms.load(Ordering::Relaxed))
    }

    /// Unix time in milliseconds, from the wall clocks only.
    pub fn checked_ms(&self) -> u64 {
        self.trusted_wall_ms().unwrap_or_else(|| self.check().earliest_ms)
    }

    /// Records a reading of a peer's clock, in Unix milliseconds.
    pub fn observe_peer(&self, peer: StoreId, time_ms: u64) {
        self.cluster.lock().observe_peer(peer, time_ms, self.runtime.now());
        self.check();
    }

    /// Drops the readings of a peer that has left the cluster.
    #[doc(hidden)]
    pub fn forget_peer(&self, peer: StoreId) {
        self.cluster.lock().forget_peer(peer);
    }

    /// The clock reading that this node sends to its peers, in Unix milliseconds.
    pub fn own_ms(&self) -> u64 {
        let mut cluster = self.cluster.lock();
        cluster.own_ms(self.runtime.wall_ms(), self.runtime.now())
    }

    /// Checks the wall clock against the peers' clocks now.
    pub fn check(&self) -> ClusterTime {
        let mut cluster = self.cluster.lock();
        let (wall_ms, now) = (self.runtime.wall_ms(), self.runtime.now());
        let time = cluster.read(wall_ms, now);
        let offset_ms = wall_ms.wrapping_sub(now.as_millis() as u64);
        let trusted = if time.own_clock_is_wrong { 0 } else { offset_ms };
        self.trusted_offset_ms.store(trusted, Ordering::Relaxed);
        time
    }

    /// The wall clock, if it passed its last check and has not been set since.
    fn trusted_wall_ms(&self) -> Option<u64> {
        let (wall_ms, now) = (self.runtime.wall_ms(), self.runtime.now());
        let trusted = self.trusted_offset_ms.load(Ordering::Relaxed);
        let expected_ms = trusted.wrapping_add(now.as_millis() as u64);
        (trusted != 0 && wall_ms.abs_diff(expected_ms) <= DRIFT_MAX_MS).then_some(wall_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cribwork_runtime::{TokioRuntime, tokio_runtime};
    use cribwork_testkit::ManualRuntime;

    #[test]
    fn a_timestamp_ahead_of_the_wall_clock_counts() {
        let tokio = tokio_runtime(1).unwrap();
        let runtime = Arc::new(TokioRuntime::new(tokio.handle().clone()));
        let clock = HybridClock::new(runtime.clone());
        let wall = runtime.wall_ms();
        clock.observe(Timestamp::new(wall - 10_000, 1));
        clock.observe(Timestamp::MAX);
        assert!((wall..wall + 5_000).contains(&clock.now_ms()));
        clock.observe(Timestamp::new(wall + 60_000, 1));
        clock.observe(Timestamp::new(wall, 1));
        assert_eq!(clock.now_ms(), wall + 60_000);
    }

    #[test]
    fn the_oracle_is_taken_to_advance_only_while_it_follows_the_clock() {
        let (runtime, start) = (ManualRuntime::inert(), 1_000_000);
        runtime.set_ms(start);
        let clock = HybridClock::new(runtime.clone());
        let passes = |ms, logical| clock.is_behind_oracle(Timestamp::new(ms, logical));
        assert!(passes(start - 10_001, 0) && !passes(start - 4_000, 600), "before any report");
        clock.observe(Timestamp::new(start - 5, 600));
        runtime.set_ms(start + 50);
        assert!(passes(start + 45, 600) && !passes(start + 46, 600));
        assert!(passes(start - 6, 0) && !passes(start + 45, 0), "a timestamp made from a time");
        clock.observe(Timestamp::new(start + 3_000, 600));
        runtime.set_ms(start + 100);
        assert!(passes(start + 3_000, 900) && !passes(start + 3_001, 600));
    }

    #[test]
    fn a_wall_clock_that_the_peers_contradict_is_not_used() {
        let tokio = tokio_runtime(1).unwrap();
        let runtime = Arc::new(TokioRuntime::new(tokio.handle().clone()));
        let clock = HybridClock::new(runtime.clone());
        let (own, theirs) = (clock.now_ms(), runtime.wall_ms() - 86_400_000);
        let near = |time: u64, to: u64| time.abs_diff(to) < 60_000;
        clock.observe_peer(StoreId(2), theirs);
        assert!(near(clock.now_ms(), theirs) && near(clock.latest_ms(), own));
        clock.observe_peer(StoreId(3), theirs);
        assert!(near(clock.now_ms(), theirs) && near(clock.latest_ms(), theirs));
    }
}
