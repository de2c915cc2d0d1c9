//! Ranges grow with the stores (docs/decisions/0132).
//!
//! Writes share a Raft round only within a range, so a store slows down as it splits. The defaults of `split_size` and
//! `split_rows` are therefore multiplied by a factor that follows the data. The factor is stored, because a new leader
//! knows no sizes at first, and would have every large range split.

use std::time::Duration;

use cribwork_proto::cribwork::admin::RangeSize;
use cribwork_rpc::ServerError;
use cribwork_types::quirk::fires;
use cribwork_types::scale::scaled;
use cribwork_types::{FeatureLevel, mutant};

use super::settings::{GROWTH_MAX, SPLIT_ROWS, SPLIT_SIZE_BYTES};
use super::state::LeaderState;
use super::{PlacementDriver, meta_storage};

/// Interval between two checks. Each sums the sizes of all ranges.
const PERIOD: Duration = Duration::from_secs(5);
/// The limits grow only so far that the average store, and the smallest disk, still hold this many full ranges.
const RANGES_MIN: u64 = 64;

/// What the factor depends on.
#[derive(Clone, Copy)]
struct Cluster {
    /// The data of the average store.
    per_store: RangeSize,
    /// False while the size of some range is unknown.
    is_measured: bool,
    smallest_disk_bytes: u64,
}

/// The factor that follows `current`. It falls only to half or less, so that it does not change back and forth.
fn next_factor(current: u64, cluster: Cluster) -> u64 {
    let step_bytes = RANGES_MIN * scaled(SPLIT_SIZE_BYTES);
    let by_rows = cluster.per_store.rows / (RANGES_MIN * scaled(SPLIT_ROWS));
    let by_data = by_rows.max(cluster.per_store.bytes / step_bytes);
    let wanted = by_data.min(cluster.smallest_disk_bytes / step_bytes).clamp(1, GROWTH_MAX);
    let may_fall = cluster.is_measured || mutant!("ranges-shrink-unmeasured");
    if wanted > current || (may_fall && 2 * wanted <= current) { wanted } else { current }
}

impl LeaderState {
    /// The factor that the cluster should have now.
    fn wanted_growth(&self) -> u64 {
        if self.features < FeatureLevel::LARGE_RANGES && !mutant!("ranges-grow-before-level") {
            return 1;
        }
        let stores = self.stores.values().filter(|store| !store.is_decommissioned());
        let count = stores.clone().count().max(1) as u64;
        let copies = count.min(self.settings.replication_factor().get() as u64);
        let share = |sum: u64| (sum / count).saturating_mul(copies);
        let per_store = RangeSize {
            bytes: share(self.sizes.values().copied().fold(0, u64::saturating_add)),
            rows: share(self.rows.values().copied().fold(0, u64::saturating_add)),
        };
        let disks = stores.filter_map(|it| Some(self.store_stats.get(&it.id)?.capacity_bytes));
        let smallest_disk_bytes = disks.filter(|bytes| *bytes > 0).min().unwrap_or(u64::MAX);
        let is_measured = self.sizes.len() >= self.directory.map().len();
        next_factor(self.settings.growth(), Cluster { per_store, is_measured, smallest_disk_bytes })
    }
}

impl PlacementDriver {
    /// Stores a new factor if the data calls for one. Call it periodically.
    pub(super) async fn grow_ranges(&self) -> Result<(), ServerError> {
        let runtime = &self.parts().runtime;
        let now = runtime.now();
        let changed = self.with_state(|state| {
            if now < state.growth_at {
                return None;
            }
            state.growth_at = now + PERIOD;
            // The simulator has too little data for any growth.
            let is_injected =
                state.features >= FeatureLevel::LARGE_RANGES && fires("grown-ranges", 2);
            let wanted = if is_injected { GROWTH_MAX } else { state.wanted_growth() };
            Some(wanted).filter(|it| *it != state.settings.growth())
        });
        let Some(factor) = changed? else { return Ok(()) };
        let plan = |state: &LeaderState| {
            let settings = state.settings.with_growth(factor);
            Ok((vec![meta_storage::settings(settings.stored())], settings))
        };
        let settings =
            self.change(plan, |state, settings| state.settings = settings.clone()).await?;
        let (split_size, split_rows) = (settings.split_size_bytes(), settings.split_rows());
        tracing::info!(
            split_size,
            split_rows,
            "the limits of ranges follow the size of the stores"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::tests::harness::TestNode;

    const GIB: u64 = 1 << 30;

    fn of_gib(gib: u64) -> Cluster {
        let per_store = RangeSize { bytes: gib * GIB, rows: 0 };
        Cluster { per_store, is_measured: true, smallest_disk_bytes: u64::MAX }
    }

    #[test]
    fn the_factor_follows_the_data_within_the_smallest_disk() {
        assert_eq!(
            [0, 31, 32, 64, 160, 4096].map(|gib| next_factor(1, of_gib(gib))),
            [1, 1, 2, 4, 10, 10]
        );
        assert_eq!(next_factor(1, Cluster { smallest_disk_bytes: 64 * GIB, ..of_gib(1024) }), 4);
        let per_store = RangeSize { bytes: GIB, rows: 3 * RANGES_MIN * SPLIT_ROWS };
        assert_eq!(next_factor(1, Cluster { per_store, ..of_gib(0) }), 3);
    }

    #[test]
    fn the_factor_falls_only_by_half_and_for_sizes_that_are_known() {
        assert_eq!([100, 80, 0].map(|gib| next_factor(10, of_gib(gib))), [10, 5, 1]);
        let unmeasured = Cluster { is_measured: false, ..of_gib(0) };
        assert_eq!(next_factor(10, unmeasured), 10, "a new leader has all large ranges split");
    }

    /// Reports a range of a terabyte, and returns the limits that the next heartbeat gets.
    fn limits_for_a_terabyte(node: &TestNode) -> (u64, u64) {
        let range = node.plan.ranges[0].clone();
        let mut request = node.heartbeat_request(1, &[(range, 1)]);
        request.capacity_bytes = 2048 * GIB;
        request.ranges[0].size = Some(RangeSize { bytes: 1024 * GIB, rows: 1 });
        node.wait(node.driver.heartbeat(request.clone())).unwrap();
        node.run_for(2 * PERIOD);
        let response = node.wait(node.driver.heartbeat(request)).unwrap();
        (response.split_size_bytes, response.split_rows)
    }

    #[test]
    fn the_limits_grow_at_their_level_survive_a_restart_and_yield_to_settings() {
        let (node, usual) = (TestNode::paused(1, 1), (SPLIT_SIZE_BYTES, SPLIT_ROWS));
        assert_eq!(limits_for_a_terabyte(&node), usual, "ranges have grown before their level");
        node.run_with_heartbeats(2);
        node.driver
            .with_state(|state| state.store_stats.values_mut().for_each(|it| it.capacity_bytes = 0))
            .unwrap();
        let grown = (GROWTH_MAX * SPLIT_SIZE_BYTES, GROWTH_MAX * SPLIT_ROWS);
        assert_eq!(limits_for_a_terabyte(&node), grown);
        let node = node.crash();
        node.run_for(2 * PERIOD);
        assert_eq!(node.heartbeat(1, false, &[]).split_size_bytes, grown.0);
        let merge_below = node.driver.with_state(|state| state.policy().merge_below_bytes);
        assert_eq!(merge_below.unwrap(), grown.0 / 2);
        node.wait(node.driver.config("split_rows", Some("5000"))).unwrap();
        assert_eq!(limits_for_a_terabyte(&node), (grown.0, 5000));
        node.wait(node.driver.config("split_rows", Some("default"))).unwrap();
        node.wait(node.driver.config("split_size", Some("256MiB"))).unwrap();
        assert_eq!(limits_for_a_terabyte(&node), usual);
    }
}
