//! How long a feed waits for a node that sends nothing.
//!
//! A stuck node may still answer pings, so only its silence shows the fault. But a healthy feed is silent too while it
//! scans or waits for a transaction, and another node would have to repeat that work. So the limit grows with the work
//! that may be lost.

use std::time::Duration;

use cribwork_types::{Runtime, Timestamp};

/// The shortest limit at a node without a known fault. An idle feed has a checkpoint about once a second.
pub(super) const SILENCE_MIN: Duration = Duration::from_secs(4);
/// The limit at a node that the client's other calls have left.
pub(super) const SUSPECT_SILENCE: Duration = Duration::from_millis(1500);

/// The silence of one feed.
#[derive(Default)]
pub(super) struct Silence {
    /// When it began on the runtime's clock, and its limit.
    current: Option<(Duration, Duration)>,
    /// The count of received bytes when it began.
    received: u64,
    /// How long the previous one lasted.
    last: Duration,
    /// The feed's position, and when it got there. This bounds its age even if the wall clock is behind.
    reached: (Timestamp, Duration),
}

impl Silence {
    /// Returns how much longer to wait. The limit is set when a silence begins, and again when `received` has changed.
    ///
    /// It is usually the longest of [`SILENCE_MIN`], the age of `position`, and twice the previous silence. It is
    /// [`SUSPECT_SILENCE`] if the node `is_suspect` and the feed has only just reached `position`, so that a move loses
    /// little work.
    pub(super) fn left(
        &mut self,
        runtime: &dyn Runtime,
        position: Timestamp,
        received: u64,
        is_suspect: bool,
    ) -> Duration {
        if std::mem::replace(&mut self.received, received) != received {
            self.current = None;
        }
        let now = runtime.now();
        let lag = Duration::from_millis(runtime.wall_ms().saturating_sub(position.physical_ms()));
        if self.reached.0 != position {
            self.reached = (position, now);
        }
        let work = now.saturating_sub(self.reached.1);
        let limit = match is_suspect && work < SILENCE_MIN {
            true => SUSPECT_SILENCE,
            false => SILENCE_MIN.max(lag).max(work).max(self.last.saturating_mul(2)),
        };
        let (since, limit) = *self.current.get_or_insert((now, limit));
        since.saturating_add(limit).saturating_sub(now)
    }

    /// Records a response, or an attempt to move to another node.
    pub(super) fn end(&mut self, now: Duration) {
        self.last = self.current.take().map_or(Duration::ZERO, |it| now.saturating_sub(it.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestRuntime;

    #[tokio::test(start_paused = true)]
    async fn the_limit_grows_with_the_lag_and_the_last_silence() {
        let (runtime, mut silence) = (TestRuntime::new(), Silence::default());
        let ago = |ms: u64| Timestamp::new(runtime.wall_ms() - ms, 0);
        assert_eq!(silence.left(&*runtime, ago(0), 0, false), SILENCE_MIN);
        runtime.sleep(SILENCE_MIN).await;
        assert_eq!(silence.left(&*runtime, ago(0), 0, false), Duration::ZERO);
        assert_eq!(silence.left(&*runtime, ago(0), 1, false), SILENCE_MIN, "a byte has arrived");
        runtime.sleep(SILENCE_MIN).await;
        silence.end(runtime.now());
        assert_eq!(silence.left(&*runtime, ago(0), 1, false), SILENCE_MIN * 2);
        silence.end(runtime.now());
        assert_eq!(silence.left(&*runtime, ago(60_000), 1, false), Duration::from_secs(60));
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspect_node_is_left_early_unless_it_has_scanned_for_long() {
        let (runtime, mut silence) = (TestRuntime::new(), Silence::default());
        let position = Timestamp::new(runtime.wall_ms() - 60_000, 0);
        assert_eq!(silence.left(&*runtime, position, 0, true), SUSPECT_SILENCE);
        runtime.sleep(SILENCE_MIN).await;
        assert!(silence.left(&*runtime, position, 1, true) > Duration::from_secs(60));
        let next = Timestamp(position.get() + 1);
        assert_eq!(silence.left(&*runtime, next, 2, true), SUSPECT_SILENCE);
    }
}
