//! How long old versions are kept.
//!
//! TiKV collects nothing until a client advances the safe point, and its applications rely on that: JuiceFS keeps three
//! hours of history, and reads a whole dump from one snapshot. So while `gc_life_time` is not set, it grows for such
//! clients:
//!
//! * to [`CLIENT_GO_LIFE_TIME`] while a transactional client-go is connected, which polls the safe point every 10 s;
//! * to the age of the last safe point that a client has set, for [`MANAGED_FOR`] after that call.

use std::time::Duration;

use cribwork_rpc::ServerError;
use cribwork_types::Timestamp;

use super::PlacementDriver;
use super::meta_storage;
use super::settings::ClientRetention;
use super::state::LeaderState;

/// What JuiceFS keeps by default. It first moves the safe point an hour after it has started.
const CLIENT_GO_LIFE_TIME: Duration = Duration::from_secs(3 * 3600);
/// A client that has not polled for this long is considered gone. client-go stops reading after 100 s without a
/// response.
const POLL_TIMEOUT: Duration = Duration::from_secs(120);
/// A new placement leader waits this long for a poll before it concludes that there is no such client.
const FIRST_POLL_WAIT: Duration = Duration::from_secs(30);
/// A client that has not moved the safe point for this long has stopped managing it.
const MANAGED_FOR: Duration = Duration::from_secs(24 * 3600);

impl LeaderState {
    /// The effective GC life time; zero keeps all versions. `now` is the runtime clock, and `now_ms` is cluster time.
    pub(super) fn life_time(&self, now: Duration, now_ms: u64) -> Duration {
        let life_time = self.settings.gc_life_time();
        if self.settings.has_gc_life_time() {
            return life_time;
        }
        let is_polled = match self.gc_polled_at {
            Some(at) => now < at + POLL_TIMEOUT,
            None => now < self.took_over_at + FIRST_POLL_WAIT,
        };
        let managed = self.settings.client_retention().filter(|it| now_ms < it.until_ms);
        match managed {
            Some(managed) => life_time.max(Duration::from_millis(managed.age_ms)),
            None if is_polled => life_time.max(CLIENT_GO_LIFE_TIME),
            None => life_time,
        }
    }
}

impl PlacementDriver {
    /// Records that a client has polled the safe point, as client-go does periodically.
    pub(crate) fn note_gc_poll(&self) -> Result<(), ServerError> {
        let now = self.parts().runtime.now();
        self.with_state(|state| state.gc_polled_at = Some(now))
    }

    /// Advances the safe point to `to` for a client, and records how much history that client keeps. Returns the safe
    /// point.
    pub(crate) async fn advance_for_client(&self, to: u64) -> Result<u64, ServerError> {
        if to != 0 {
            let now_ms = self.time_ms();
            let age_ms = now_ms.saturating_sub(Timestamp(to).physical_ms());
            let until_ms = now_ms + MANAGED_FOR.as_millis() as u64;
            let plan = |state: &LeaderState| {
                let settings =
                    state.settings.with_client_retention(ClientRetention { age_ms, until_ms });
                Ok((vec![meta_storage::settings(settings.stored())], settings))
            };
            self.change(plan, |state, settings| state.settings = settings.clone()).await?;
        }
        self.raise_safe_point(to).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::tests::harness::TestNode;

    const HOUR: Duration = Duration::from_secs(3600);
    const DEFAULT: Duration = Duration::from_secs(600);

    /// The GC life time at `later` from now.
    fn life_time(node: &TestNode, later: Duration) -> Duration {
        let (now, now_ms) = (node.driver.parts().runtime.now(), node.driver.time_ms());
        let at = |state: &mut LeaderState| {
            state.life_time(now + later, now_ms + later.as_millis() as u64)
        };
        node.driver.with_state(at).unwrap()
    }

    #[test]
    fn history_is_kept_for_client_go_while_it_polls() {
        let node = TestNode::first(1);
        node.wait(node.driver.tso(1)).unwrap();
        assert_eq!(life_time(&node, Duration::ZERO), 3 * HOUR, "the first poll may still come");
        assert_eq!(life_time(&node, FIRST_POLL_WAIT), DEFAULT);
        node.driver.note_gc_poll().unwrap();
        assert_eq!(life_time(&node, FIRST_POLL_WAIT), 3 * HOUR);
        assert_eq!(life_time(&node, POLL_TIMEOUT), DEFAULT);
        let set = |state: &mut LeaderState| {
            state.settings = state.settings.with("gc_life_time", "1m").unwrap()
        };
        node.driver.with_state(set).unwrap();
        assert_eq!(life_time(&node, Duration::ZERO), Duration::from_secs(60), "the setting wins");
    }

    #[test]
    fn a_client_that_moves_the_safe_point_is_not_overtaken_after_a_restart() {
        let node = TestNode::first(1);
        let now_ms = node.wait(node.driver.tso(1)).unwrap().physical_ms();
        let to = Timestamp::new(now_ms - 8 * HOUR.as_millis() as u64, 0);
        node.wait(node.driver.advance_for_client(to.get())).unwrap();
        let node = node.crash();
        node.wait(node.driver.tso(1)).unwrap();
        assert!((8 * HOUR..9 * HOUR).contains(&life_time(&node, 23 * HOUR)));
        assert_eq!(life_time(&node, MANAGED_FOR), DEFAULT);
    }
}
