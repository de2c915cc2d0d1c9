//! Paces the writes of new data while the engine's compactions are behind (docs/decisions/0045).
//!
//! A write waits here before it takes latches or enters a Raft log. So reads, commits, heartbeats and the placement
//! group are not delayed, and a write that would wait too long is refused with a retryable error.

use std::time::Duration;

use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::timing::{PACING_WAIT_MAX, PRESSURE_PERIOD};
use parking_lot::Mutex;

use crate::request::failure::Failure;
use crate::request::kind::Kind;
use crate::scheduler::Scheduler;

/// The write rate at a pressure of one half, in bytes per second.
const HALF_PRESSURE_RATE: f64 = (16 << 20) as f64;
/// The lowest rate. At this rate, one more level-0 file takes minutes: longer than a large compaction.
const RATE_MIN: f64 = (128 << 10) as f64;
/// The rate under [`Quirk::WritesPaced`].
const QUIRK_RATE: f64 = 200.0;
/// What a request costs the engine besides its keys and values.
const REQUEST_OVERHEAD_BYTES: usize = 64;
/// Writes up to this size pass larger ones, as long as they take less than half of the rate.
const SMALL_BYTES: usize = 4 << 10;
/// Shorter waits are skipped, because timers cannot measure them. Their bytes still count.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// The state of one store's flow control.
#[derive(Default)]
pub(super) struct FlowControl(Mutex<Bucket>);

/// A leaky bucket.
#[derive(Default)]
struct Bucket {
    /// Bytes per second; `None` if writes are not limited.
    rate: Option<f64>,
    /// When `rate` must be computed again.
    rate_expires: Duration,
    /// Admitted bytes that `rate` had not yet allowed at `updated`.
    backlog: f64,
    /// The same for small writes alone, at half of the rate. It is never more than `backlog`.
    small_backlog: f64,
    updated: Duration,
    /// All bytes that have left `backlog`.
    drained: f64,
}

/// A write's place in the backlog: the value of [`Bucket::drained`] at which it may run.
#[derive(Clone, Copy)]
struct Turn(f64);

impl Bucket {
    /// Removes what the rate has allowed until `now` from the backlogs.
    fn drain(&mut self, now: Duration) {
        // Another thread may have passed a later time already.
        let elapsed = now.saturating_sub(self.updated);
        self.updated += elapsed;
        let allowed = self.rate.map_or(f64::INFINITY, |rate| rate * elapsed.as_secs_f64());
        self.drained += allowed.min(self.backlog);
        self.backlog = (self.backlog - allowed).max(0.0);
        self.small_backlog = (self.small_backlog - allowed / 2.0).clamp(0.0, self.backlog);
    }

    /// Gives a write its turn; `None` if it is refused. Its own size only delays later writes, because a large write
    /// would otherwise never be admitted.
    fn admit(&mut self, bytes: usize) -> Option<Turn> {
        let is_small = bytes <= SMALL_BYTES;
        let ahead =
            if is_small { self.backlog.min(2.0 * self.small_backlog) } else { self.backlog };
        let turn = Turn(self.drained + ahead);
        (self.wait(turn) <= PACING_WAIT_MAX).then(|| {
            if self.rate.is_some() {
                self.backlog += bytes as f64;
                self.small_backlog += if is_small { bytes as f64 } else { 0.0 };
            }
            turn
        })
    }

    /// How long it takes until `turn`, at the current rate.
    fn wait(&self, turn: Turn) -> Duration {
        let ahead = (turn.0 - self.drained).max(0.0);
        self.rate.map_or(Duration::ZERO, |rate| Duration::from_secs_f64(ahead / rate))
    }
}

/// The allowed rate of writes, in bytes per second; `None` for no limit. It falls so steeply that compaction catches
/// up before the pressure reaches 1, where apply stops.
pub fn rate_at(pressure: f64) -> Option<f64> {
    let headroom = (1.0 - pressure).max(0.0);
    (pressure > 0.0).then(|| (HALF_PRESSURE_RATE * (headroom / pressure).powi(2)).max(RATE_MIN))
}

impl Scheduler {
    /// Waits until a request that has arrived by `now` may run. Returns whether it had to wait.
    pub(super) async fn pace(
        &self,
        kind: Kind,
        bytes: usize,
        now: Duration,
    ) -> Result<bool, Failure> {
        if !matches!(
            kind,
            Kind::Prewrite
                | Kind::OneShot
                | Kind::RawPut
                | Kind::RawBatchPut
                | Kind::RawCompareAndSwap
        ) {
            return Ok(false);
        }
        let admitted = self.with_bucket(now, |bucket| {
            bucket.admit(bytes + REQUEST_OVERHEAD_BYTES).map(|turn| (turn, bucket.wait(turn)))
        });
        let Some((turn, mut wait)) = admitted else {
            return Err(self.busy("writes are slowed down until compaction has caught up"));
        };
        if wait < WAIT_MIN {
            return Ok(false);
        }
        self.metrics.paced_writes.inc();
        // The rate often rises during the wait, because a flush or a compaction ends.
        while wait >= WAIT_MIN {
            self.runtime.sleep(wait.min(PRESSURE_PERIOD)).await;
            let woken = self.runtime.now();
            let left = (now + PACING_WAIT_MAX).saturating_sub(woken);
            wait = self.with_bucket(woken, |bucket| bucket.wait(turn)).min(left);
        }
        Ok(true)
    }

    /// Brings the bucket and its rate up to `now`, and passes it to `work`.
    fn with_bucket<T>(&self, now: Duration, work: impl FnOnce(&mut Bucket) -> T) -> T {
        let mut bucket = self.flow_control.0.lock();
        if now >= bucket.rate_expires {
            bucket.rate_expires = now + PRESSURE_PERIOD;
            bucket.rate = match strikes(Quirk::WritesPaced) {
                true => Some(QUIRK_RATE),
                false => rate_at(self.multi.write_pressure()),
            };
        }
        bucket.drain(now);
        work(&mut bucket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The wait of a write that arrives at `now`; `None` if it is refused.
    fn admit(bucket: &mut Bucket, now: Duration, bytes: usize) -> Option<Duration> {
        bucket.drain(now);
        bucket.admit(bytes).map(|turn| bucket.wait(turn))
    }

    #[test]
    fn the_last_level_0_files_take_minutes() {
        assert_eq!(
            [0.0, 0.5, 1.0, 3.0].map(rate_at),
            [None, Some(HALF_PRESSURE_RATE), Some(RATE_MIN), Some(RATE_MIN)]
        );
        // Each of 16 files of 32 MiB raises the pressure by a sixteenth.
        let seconds = |file: u32| f64::from(32 << 20) / rate_at(f64::from(file) / 16.0).unwrap();
        assert!((1..=8).map(seconds).sum::<f64>() < 6.0);
        assert!((9..16).map(seconds).sum::<f64>() > 300.0);
    }

    #[test]
    fn small_writes_pass_large_ones_at_half_of_the_rate() {
        let (mut bucket, ms) =
            (Bucket { rate: Some(1000.0), ..Bucket::default() }, Duration::from_millis);
        let waits = [9000, 300, 300, 300, 9000].map(|bytes| admit(&mut bucket, ms(0), bytes));
        assert_eq!(waits, [Some(ms(0)), Some(ms(0)), Some(ms(600)), None, None]);
        assert_eq!(admit(&mut bucket, ms(1000), 300), Some(ms(200)));
        assert_eq!(
            admit(&mut bucket, ms(9400), 9000),
            Some(ms(500)),
            "the small ones have counted"
        );
    }

    #[test]
    fn writes_wait_for_the_bytes_before_them_and_a_refusal_adds_none() {
        let (mut bucket, ms) =
            (Bucket { rate: Some(1000.0), ..Bucket::default() }, Duration::from_millis);
        let waits = [500, 1500, 9000].map(|bytes| admit(&mut bucket, ms(0), bytes));
        assert_eq!(waits, [Some(ms(0)), Some(ms(500)), None]);
        assert_eq!(admit(&mut bucket, ms(1750), 9000), Some(ms(250)));
        bucket.rate = None;
        assert_eq!(admit(&mut bucket, ms(1750), 9000), Some(ms(0)));
        bucket.rate = Some(1000.0);
        assert_eq!(admit(&mut bucket, ms(1750), 1), Some(ms(0)));
    }
}
