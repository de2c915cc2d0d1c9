//! `series`: the history of each node and of the cluster, on one time axis.

use std::collections::BTreeMap;

use cribwork_proto::cribwork::inspect::SeriesResponse;
use cribwork_types::namespace::Name;
use serde::{Deserialize, Serialize};

use super::answer::{Answer, Meta};
use super::params::selected;
use crate::api::sources::Cluster;
use crate::error::ApiError;
use crate::extract::Query;
use crate::shapes::Id;

/// Points in one response: an hour in steps of two seconds.
const POINTS_MAX: usize = 1800;

#[derive(Default, Deserialize, PartialEq)]
#[serde(rename_all = "snake_case")]
enum Window {
    #[default]
    Hour,
    Day,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SeriesQuery {
    window: Window,
    since_ms: u64,
    store: Option<Id>,
    namespace: String,
}

type Values<'s> = BTreeMap<&'s str, Vec<Option<f32>>>;

#[derive(Serialize)]
struct NodeSeries<'s> {
    store: Id,
    values: Values<'s>,
}

#[derive(Serialize)]
struct Series<'s> {
    step_ms: u64,
    times_ms: Vec<u64>,
    cluster: Values<'s>,
    nodes: Vec<NodeSeries<'s>>,
}

pub(crate) async fn series(cluster: Cluster, Query(query): Query<SeriesQuery>) -> Answer {
    let (targets, day) = (selected(&cluster, query.store)?, query.window == Window::Day);
    let namespace = query.namespace;
    if !namespace.is_empty() && namespace.parse::<Name>().is_err() {
        return Err(ApiError::invalid(
            "this is not the name of a namespace",
            "`/api/v1/namespaces` lists them",
        ));
    }
    let pending = cluster.each(targets, |it, at| it.series(at, day, &namespace));
    let readings = pending.await;
    let mut meta = Meta::new(&cluster);
    let mut nodes: Vec<_> = readings.iter().filter_map(|(at, it)| meta.of_node(at, it)).collect();
    // A node without a port of the namespace has no series, and an older one returns its own.
    nodes.retain(|it| it.namespace == namespace && !it.series.is_empty());
    meta.with(combine(&nodes, query.since_ms))
}

/// The times of all nodes. The newest is left out while a node is about to add it, because its sum would be too low.
fn time_axis(nodes: &[&SeriesResponse], since_ms: u64, step_ms: u64) -> Vec<u64> {
    let ends = || nodes.iter().filter_map(|it| it.times_ms.last().copied());
    let newest = ends().max().unwrap_or(0);
    let until = ends().filter(|end| newest - end <= step_ms).min().unwrap_or(0);
    let times = nodes.iter().flat_map(|it| it.times_ms.iter().copied());
    let mut times: Vec<_> = times.filter(|time| since_ms < *time && *time <= until).collect();
    times.sort_unstable();
    times.dedup();
    times.split_off(times.len().saturating_sub(POINTS_MAX))
}

fn aligned<'s>(node: &'s SeriesResponse, times: &[u64]) -> NodeSeries<'s> {
    let indexes: Vec<_> = times.iter().map(|time| node.times_ms.binary_search(time).ok()).collect();
    let mut values = Values::new();
    for series in &node.series {
        let at =
            |index: Option<usize>| series.values.get(index?).copied().filter(|it| it.is_finite());
        values.insert(series.name.as_str(), indexes.iter().copied().map(at).collect());
    }
    NodeSeries { store: Id(node.store), values }
}

fn combine<'s>(nodes: &[&'s SeriesResponse], since_ms: u64) -> Series<'s> {
    let step_ms = nodes.first().map_or(0, |it| it.step_ms);
    let times_ms = time_axis(nodes, since_ms, step_ms);
    let nodes: Vec<_> = nodes.iter().map(|&node| aligned(node, &times_ms)).collect();
    let mut cluster = Values::new();
    for (&name, values) in nodes.iter().flat_map(|node| &node.values) {
        let is_duration = name.ends_with("_ms");
        let totals = cluster.entry(name).or_insert_with(|| vec![None; times_ms.len()]);
        for (total, value) in totals.iter_mut().zip(values) {
            *total = match (*total, *value) {
                (Some(one), Some(other)) if is_duration => Some(one.max(other)),
                (Some(one), Some(other)) => Some(one + other),
                (one, other) => one.or(other),
            };
        }
    }
    Series { step_ms, times_ms, cluster, nodes }
}

#[cfg(test)]
mod tests {
    use cribwork_proto::cribwork::inspect::TimeSeries;

    use super::*;

    fn node(times: &[u64], values: &[f32]) -> SeriesResponse {
        let series = ["reads", "sync_ms"]
            .map(|name| TimeSeries { name: name.to_owned(), values: values.to_vec() });
        let (times_ms, series) = (times.to_vec(), series.into());
        SeriesResponse { store: 1, step_ms: 2, times_ms, series, ..Default::default() }
    }

    #[test]
    fn rates_add_up_and_durations_take_the_maximum() {
        let ahead = node(&[2, 4, 6, 8], &[1.0, f32::NAN, 3.0, 4.0]);
        let (restarted, dead) = (node(&[6], &[10.0]), node(&[2], &[100.0]));
        let all = combine(&[&ahead, &restarted, &dead], 0);
        assert_eq!(all.times_ms, [2, 4, 6]);
        assert_eq!(all.cluster["reads"], [Some(101.0), None, Some(13.0)]);
        assert_eq!(all.cluster["sync_ms"], [Some(100.0), None, Some(10.0)]);
        assert_eq!(all.nodes[1].values["reads"], [None, None, Some(10.0)]);
        assert_eq!(combine(&[&ahead], 4).times_ms, [6, 8]);
    }
}
