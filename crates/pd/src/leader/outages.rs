//! Garbage collection waits for clients after an outage.
//!
//! Clients keep their history by renewing a service safe point, committing to a cursor, or reading on within the GC
//! life time. They can do none of that while the placement group or their range lacks a quorum. The safe point stands
//! still during an outage, and afterwards for as long again, up to [`GRACE_MAX_MS`]. That pause is an ordinary service
//! safe point, so later leaders keep it and operators see it.

use std::time::Duration;

use cribwork_placement::Layout;
use cribwork_rpc::ServerError;
use cribwork_types::{StoreId, mutant};

use super::PlacementDriver;
use super::meta_storage::{self, ServiceSafePoint};
use super::state::LeaderState;

/// The name of the service safe point that follows an outage.
#[doc(hidden)]
pub const OUTAGE_HOLD: &str = "cribwork-outage";
/// A shorter interruption, such as an election, is no outage.
const OUTAGE_MIN_MS: u64 = 10_000;
/// The longest pause after an outage.
const GRACE_MAX_MS: u64 = 10 * 60 * 1000;

impl LeaderState {
    /// How long the cluster has not served all ranges, if that is an outage.
    pub(super) fn outage_ms(&self, now_ms: u64) -> Option<u64> {
        let gap_ms = now_ms.saturating_sub(self.served_ms);
        (gap_ms >= OUTAGE_MIN_MS && !mutant!("outage-ends-holds")).then_some(gap_ms)
    }

    /// True if a majority of every range's voters sends heartbeats.
    fn has_all_quorums(&self, now: Duration) -> bool {
        let is_live = |store: &&StoreId| self.store_is_live(**store, now);
        let has_quorum = |layout: &Layout| {
            let mut configurations = layout.configurations().into_iter();
            configurations
                .all(|it| it.is_empty() || 2 * it.iter().filter(is_live).count() > it.len())
        };
        self.directory.layouts().all(|(layout, _)| has_quorum(layout))
    }

    /// The service safe point that the outage needs, unless the stored one will do. While the outage lasts, it is
    /// renewed at half of its time.
    fn outage_hold(&self, is_over: bool, now_ms: u64) -> Option<ServiceSafePoint> {
        let grace_ms = self.outage_ms(now_ms)?.min(GRACE_MAX_MS);
        let needed_ms = now_ms + if is_over { grace_ms } else { grace_ms / 2 };
        let will_do =
            |it: &ServiceSafePoint| it.service == OUTAGE_HOLD && it.expires_ms >= needed_ms;
        (!self.services.iter().any(will_do)).then(|| ServiceSafePoint {
            service: OUTAGE_HOLD.into(),
            expires_ms: now_ms + grace_ms,
            safe_point: self.safe_point.max(self.created_at.get()),
        })
    }
}

impl PlacementDriver {
    /// Holds the safe point if there is or was an outage. Returns true if the cluster serves all ranges.
    pub(super) async fn note_outage(&self) -> Result<bool, ServerError> {
        let (now, now_ms) = (self.parts().runtime.now(), self.time_ms());
        let (serves, is_outage) = self
            .with_state(|state| (state.has_all_quorums(now), state.outage_ms(now_ms).is_some()))?;
        if is_outage {
            let plan = |state: &LeaderState| {
                let hold = state.outage_hold(serves, now_ms);
                Ok((hold.iter().map(meta_storage::service).collect(), hold))
            };
            let store = |state: &mut LeaderState, hold: &Option<ServiceSafePoint>| {
                state.services.retain(|it| hold.is_none() || it.service != OUTAGE_HOLD);
                state.services.extend(hold.clone());
            };
            self.change(plan, store).await?;
        }
        if serves {
            self.with_state(|state| state.served_ms = now_ms)?;
        }
        Ok(serves)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::tests::harness::TestNode;

    /// A node with a service safe point that lasts for 20 s, and a GC life time of 10 s.
    fn holding() -> (TestNode, u64) {
        let node = TestNode::paused(1, 1);
        let held = node.wait(node.driver.tso(1)).unwrap().get();
        let set = |state: &mut LeaderState| {
            state.settings = state.settings.with("gc_life_time", "10s").unwrap();
        };
        node.driver.with_state(set).unwrap();
        node.wait(node.driver.service_safe_point("job".into(), 20, held)).unwrap();
        node.run_with_heartbeats(2);
        (node, held)
    }

    /// Asks for the highest safe point that the cluster allows.
    fn raise(node: &TestNode) -> u64 {
        let now = node.wait(node.driver.tso(1)).unwrap();
        node.wait(node.driver.raise_safe_point(now.get())).unwrap()
    }

    #[test]
    fn the_safe_point_waits_for_as_long_as_a_range_had_no_quorum() {
        let (node, held) = holding();
        (0..4).for_each(|_| node.run_for(Duration::from_secs(15)));
        assert!(raise(&node) <= held, "an outage ended a service safe point");
        node.run_with_heartbeats(40);
        assert!(raise(&node) <= held, "the client had no time to renew its service safe point");
        node.run_with_heartbeats(25);
        assert!(raise(&node) > held, "an abandoned service safe point outlasted the pause");
    }

    #[test]
    fn the_pause_after_a_long_outage_is_limited() {
        let (node, _) = holding();
        let now_ms = node.driver.time_ms() + 100 * GRACE_MAX_MS;
        let hold = node.driver.with_state(|state| state.outage_hold(true, now_ms)).unwrap();
        assert_eq!(hold.map(|it| it.expires_ms), Some(now_ms + GRACE_MAX_MS));
    }

    #[test]
    fn a_new_leader_measures_the_outage_from_the_last_timestamp_window() {
        let (node, held) = holding();
        let window = meta_storage::window(node.driver.time_ms() - 3_600_000);
        node.wait(node.driver.change(|_| Ok((vec![window], ())), |_, ()| {})).unwrap();
        let mut node = node;
        // The second leader sees no outage, and keeps the hold of the first.
        for _ in 0..2 {
            node = node.crash();
            node.wait(node.driver.tso(1)).unwrap();
            node.run_with_heartbeats(30);
            assert!(raise(&node) <= held, "a restart ended a service safe point");
        }
    }
}
