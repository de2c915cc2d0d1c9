//! Feeds the heat map from store heartbeats, and converts it for the `Inspect` service.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_placement::{HeatBucket, HeatColumn};
use cribwork_proto::cribwork::admin::ServedRequests;
use cribwork_proto::cribwork::inspect::{self, HeatMapResponse, RangeLoad};
use cribwork_types::RangeId;

use super::PlacementDriver;
use super::state::LeaderState;

impl LeaderState {
    pub(super) fn record_heat(&mut self, served: &[ServedRequests], now: Duration, wall_ms: u64) {
        let map = self.directory.map();
        for it in served.iter().filter(|it| map.get_by_id(RangeId(it.range)).is_some()) {
            self.heat.add(RangeId(it.range), it.requests);
        }
        self.heat.advance(map, now, wall_ms);
    }
}

impl PlacementDriver {
    /// The heat map's columns after `since_ms`. It is empty unless this node is the placement leader.
    pub fn heat_map(&self, since_ms: u64) -> HeatMapResponse {
        // The timestamp oracle needs the same lock, so the response is built outside it.
        let copied = self.with_state(|it| (it.heat.columns(since_ms), it.heat.hottest().to_vec()));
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
    use cribwork_placement::HeatMap;
    use cribwork_types::key;

    use super::*;
    use crate::leader::tests::harness::TestNode;

    #[test]
    fn served_requests_appear_under_the_bounds_of_their_range() {
        let node = TestNode::first(1);
        node.wait(node.driver.tso(1)).unwrap();
        let range = node.plan.ranges[0].id.get();
        let served = [range, 999].map(|range| ServedRequests { range, requests: 120 });
        let record = |state: &mut LeaderState| {
            state.heat = HeatMap::new(Duration::ZERO);
            state.record_heat(&served, Duration::from_secs(10), 77);
        };
        node.driver.with_state(record).unwrap();
        let map = node.driver.heat_map(0);
        assert!(map.bounds[0].is_empty() && map.bounds[1] == key::top_bound());
        assert_eq!(map.columns[0].starts, [0, 1]);
        assert_eq!(map.columns[0].loads, [12, 0]);
        assert_eq!(map.hottest, [RangeLoad { range, load: 12 }], "an unknown range is ignored");
        assert!(node.driver.heat_map(77).columns.is_empty());
    }
}
