//! Feeds the heat map from store heartbeats, and converts it for the `Inspect` service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cribwork_placement::{HeatBucket, HeatColumn};
use cribwork_proto::cribwork::admin::ServedRequests;
use cribwork_proto::cribwork::inspect::{self, HeatMapResponse, RangeLoad};
use cribwork_rpc::ServerError;
use cribwork_types::RangeId;
use parking_lot::Mutex;

use super::PlacementDriver;
use super::plan::Planner;
use super::state::LeaderState;

/// The heat map's inputs and results. A column visits every range, so the map itself is the planner's.
#[derive(Default)]
pub(super) struct HeatReports {
    /// What has been reported since the last pass.
    served: BTreeMap<RangeId, u64>,
    created: Vec<RangeId>,
    columns: Vec<Arc<HeatColumn>>,
    hottest: Vec<(RangeId, u64)>,
}

impl HeatReports {
    /// Records that a split has created `range`.
    pub(super) fn note_split(&mut self, range: RangeId) {
        self.created.push(range);
    }

    /// The ranges with the most requests per second in the last column, highest first.
    pub(super) fn hottest(&self) -> &[(RangeId, u64)] {
        &self.hottest
    }
}

impl LeaderState {
    pub(super) fn record_heat(&mut self, served: &[ServedRequests]) {
        let map = self.directory.map();
        for it in served.iter().filter(|it| map.get_by_id(RangeId(it.range)).is_some()) {
            let sum = self.heat.served.entry(RangeId(it.range)).or_default();
            *sum = sum.saturating_add(it.requests);
        }
    }
}

impl PlacementDriver {
    /// Adds the reports to the heat map, and completes the columns that are due. `planner` is that in `shared`.
    pub(super) fn advance_heat(
        &self,
        shared: &Arc<Mutex<Planner>>,
        planner: &mut Planner,
    ) -> Result<(), ServerError> {
        let (Planner { view, heat }, runtime) = (planner, &self.parts().runtime);
        let (served, created) = self.with_state_of(shared, |state| {
            (std::mem::take(&mut state.heat.served), std::mem::take(&mut state.heat.created))
        })?;
        served.into_iter().for_each(|(range, requests)| heat.add(range, requests));
        created.into_iter().for_each(|range| heat.note_split(range));
        let (view, due_at) = (&*view, heat.due_at());
        heat.advance_over(
            view.range_count(),
            || view.descriptors(),
            runtime.now(),
            runtime.wall_ms(),
        );
        self.with_state_of(shared, |state| {
            state.schedule_at = state.schedule_at.min(heat.due_at());
            if heat.due_at() != due_at {
                (state.heat.columns, state.heat.hottest) =
                    (heat.columns(0), heat.hottest().to_vec());
            }
        })
    }

    /// The heat map's columns after `since_ms`. It is empty unless this node is the placement leader.
    pub fn heat_map(&self, since_ms: u64) -> HeatMapResponse {
        // Range lookups need the same lock, so the response is built outside it.
        let copied = self.with_state(|state| {
            let columns = state.heat.columns.iter().filter(|column| column.time_ms > since_ms);
            (columns.cloned().collect::<Vec<_>>(), state.heat.hottest.clone())
        });
        copied.map(|(columns, hottest)| response(&columns, &hottest)).unwrap_or_default()
    }
}

fn response(columns: &[Arc<HeatColumn>], hottest: &[(RangeId, u64)]) -> HeatMapResponse {
    let buckets = columns.iter().flat_map(|column| &column.buckets);
    let bounds: BTreeSet<&[u8]> = buckets.map(|bucket| &*bucket.start).collect();
    let bounds: Vec<Bytes> = bounds.into_iter().map(Bytes::copy_from_slice).collect();
    let index = |bucket: &HeatBucket| bounds.partition_point(|it| it[..] < bucket.start[..]) as u32;
    let convert = |column: &Arc<HeatColumn>| {
        let buckets = || column.buckets.iter();
        inspect::HeatColumn {
            time_ms: column.time_ms,
            duration_ms: column.duration_ms,
            starts: buckets().map(index).collect(),
            ranges: buckets().map(|it| it.hottest.get()).collect(),
            range_counts: buckets().map(|it| it.ranges).collect(),
            loads: buckets().map(|it| it.load).collect(),
            splits: buckets()
                .zip(0_u32..)
                .filter_map(|(it, at)| it.has_split.then_some(at))
                .collect(),
        }
    };
    let columns = columns.iter().map(convert).collect();
    let hottest = hottest.iter().map(|&(range, load)| RangeLoad { range: range.get(), load });
    HeatMapResponse { is_leader: true, columns, bounds, hottest: hottest.collect() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cribwork_types::key;

    use super::*;
    use crate::leader::tests::harness::TestNode;

    #[test]
    fn served_requests_appear_under_the_bounds_of_their_range() {
        let node = TestNode::paused(1, 1);
        node.wait(node.driver.tso(1)).unwrap();
        let range = node.plan.ranges[0].id.get();
        let served = [range, 999].map(|range| ServedRequests { range, requests: 119 });
        node.driver.with_state(|state| state.record_heat(&served)).unwrap();
        node.run_for(Duration::from_secs(11));
        let map = node.driver.heat_map(0);
        assert!(map.bounds[0].is_empty() && map.bounds[1] == key::top_bound());
        assert_eq!(map.columns[0].starts, [0, 1]);
        assert_eq!(map.columns[0].loads, [12, 0]);
        assert_eq!(map.hottest, [RangeLoad { range, load: 12 }], "an unknown range is ignored");
        assert!(node.driver.heat_map(map.columns[0].time_ms).columns.is_empty());
    }
}
