//! `heatmap`: load by key and time, from the placement leader. `load`: the busiest senders, ranges and keys now.

use cribwork_proto::cribwork::inspect::HeatMapResponse;
use serde::{Deserialize, Serialize};

use super::answer::{Answer, Meta};
use crate::api::sources::Cluster;
use crate::extract::Query;
use crate::shapes::{Busiest, Id, plain_bound, tuple_bound};
use crate::viewer::Viewer;

/// Rows in each list of `load`.
const BUSIEST_MAX: usize = 10;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct HeatQuery {
    since_ms: u64,
}

#[derive(Default, Serialize)]
struct HeatMap<'m> {
    bounds: Vec<String>,
    bound_tuples: Vec<Option<String>>,
    columns: Vec<Column<'m>>,
}

#[derive(Serialize)]
struct Column<'m> {
    time_ms: u64,
    duration_ms: u64,
    starts: &'m [u32],
    ranges: Vec<Id>,
    range_counts: &'m [u32],
    loads: &'m [u64],
    splits: &'m [u32],
}

fn since(map: &HeatMapResponse, time_ms: u64) -> HeatMap<'_> {
    let columns = map.columns.iter().filter(|it| it.time_ms > time_ms).map(|it| Column {
        time_ms: it.time_ms,
        duration_ms: it.duration_ms,
        starts: &it.starts,
        ranges: it.ranges.iter().copied().map(Id).collect(),
        range_counts: &it.range_counts,
        loads: &it.loads,
        splits: &it.splits,
    });
    let columns: Vec<_> = columns.collect();
    // Most polls find no new column, and a map may have thousands of bounds.
    if columns.is_empty() {
        return HeatMap::default();
    }
    let bounds = map.bounds.iter().map(|it| plain_bound(it, "-inf")).collect();
    let bound_tuples = map.bounds.iter().map(|it| tuple_bound(it)).collect();
    HeatMap { bounds, bound_tuples, columns }
}

pub(crate) async fn heat_map(cluster: Cluster, Query(query): Query<HeatQuery>) -> Answer {
    let leader = cluster.placement_leader().await;
    let reading = cluster.heat(leader.as_ref(), true).await;
    let mut meta = Meta::new(&cluster);
    if let Some(leader) = &leader {
        meta.of_node(leader, &reading);
    }
    let map = meta.of_placement(&reading).map(|map| since(map, query.since_ms));
    meta.with(map.unwrap_or_default())
}

pub(crate) async fn load(cluster: Cluster, viewer: Viewer) -> Answer {
    let readings = cluster.each(cluster.targets(), Cluster::load).await;
    let readings: Vec<_> = readings.into_iter().map(|(at, it)| (at, it.only_current())).collect();
    let mut meta = Meta::new(&cluster);
    let nodes: Vec<_> = readings.iter().filter_map(|(at, it)| meta.of_node(at, it)).collect();
    meta.with(Busiest::<Id>::new(&nodes, BUSIEST_MAX, |space, key| viewer.may_read(space, key)))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use cribwork_proto::cribwork::inspect::HeatColumn;

    use super::*;

    #[test]
    fn bounds_are_sent_only_with_columns() {
        let columns = vec![HeatColumn { time_ms: 10, ..Default::default() }];
        let map = HeatMapResponse { columns, bounds: vec![Bytes::new()], ..Default::default() };
        assert_eq!(since(&map, 9).bounds, ["-inf"]);
        assert!(since(&map, 10).bounds.is_empty());
    }
}
