//! `ranges`, `ranges/ID` and `explain`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cribwork_proto::cribwork::admin::explain_request::Subject;
use cribwork_proto::cribwork::admin::{ConfigResponse, RangeInfo};
use cribwork_proto::cribwork::inspect::HeatMapResponse;
use cribwork_rpc::{ServerError, parse_size};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tonic::Code;

use super::answer::{Answer, Extended, Meta, unavailable};
use super::log::RangeViews;
use super::params::{Key, KeySpace, checked_limit};
use crate::api::sources::{Cluster, Directory, Reading, Source, Target};
use crate::error::ApiError;
use crate::extract::{Path, Query};
use crate::shapes::{Explanation, Id, Range, plain_bound};

const PAGE_DEFAULT: usize = 100;
const FULL_PAGE_MAX: usize = 1_000;
/// More than a directory holds.
const COMPACT_PAGE_MAX: usize = 40_000;
const COMPACT_START_CHARS_MAX: usize = 48;

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Filter {
    Leaderless,
    #[serde(alias = "under-replicated")]
    UnderReplicated,
    Hot,
    Large,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(rename_all = "snake_case")]
enum Form {
    #[default]
    Full,
    Compact,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ListQuery {
    key: Option<Key>,
    space: KeySpace,
    filter: Option<Filter>,
    store: Option<Id>,
    offset: usize,
    limit: Option<usize>,
    form: Form,
}

#[derive(Serialize)]
struct Page<'r> {
    total: usize,
    counts: Value,
    next_offset: Option<usize>,
    ranges: Vec<Extended<Range<Id>>>,
    compact: Option<Compact<'r>>,
}

#[derive(Serialize)]
struct Compact<'r> {
    ids: Vec<Id>,
    starts: Vec<String>,
    leaders: Vec<Id>,
    states: Vec<&'r str>,
    sizes: Vec<u64>,
    loads: Vec<u64>,
}

/// Filters and formats ranges, with the facts that their descriptors lack.
struct Listing {
    loads: BTreeMap<u64, u64>,
    large_above: u64,
}

impl Listing {
    fn new(heat: Option<&HeatMapResponse>, config: Option<&ConfigResponse>) -> Self {
        let hottest = heat.into_iter().flat_map(|it| &it.hottest);
        let setting = config.and_then(|it| it.settings.iter().find(|it| it.key == "split_size"));
        let split_size = setting.and_then(|it| parse_size(&it.value).ok());
        Self {
            loads: hottest.map(|it| (it.range, it.load)).collect(),
            large_above: split_size.map_or(u64::MAX, |size| size / 2),
        }
    }

    fn load(&self, range: &RangeInfo) -> u64 {
        self.loads.get(&range.id).copied().unwrap_or(0)
    }

    fn passes(&self, filter: Filter, range: &RangeInfo) -> bool {
        match filter {
            Filter::Leaderless => range.leader_store == 0,
            Filter::UnderReplicated => range.state == "under_replicated",
            Filter::Hot => self.load(range) > 0,
            Filter::Large => range.size_bytes > self.large_above,
        }
    }

    fn select<'r>(&self, all: &'r [RangeInfo], query: &ListQuery) -> Vec<&'r RangeInfo> {
        let mut found: Vec<_> = all.iter().collect();
        if let Some(Key(key)) = &query.key {
            let key = query.space.route_key(key);
            found.retain(|it| it.start <= key && (it.end.is_empty() || key < it.end));
        }
        if let Some(Id(store)) = query.store {
            found.retain(|it| it.replicas.iter().any(|replica| replica.store == store));
        }
        found.retain(|it| query.filter.is_none_or(|filter| self.passes(filter, it)));
        match query.filter {
            Some(Filter::Hot) => found.sort_by_key(|it| Reverse(self.load(it))),
            Some(Filter::Large) => found.sort_by_key(|it| Reverse(it.size_bytes)),
            _ => {}
        }
        found
    }

    fn page<'r>(&self, all: &'r [RangeInfo], query: &ListQuery, limit: usize) -> Page<'r> {
        let found = self.select(all, query);
        let end = query.offset.saturating_add(limit).min(found.len());
        let page = &found[query.offset.min(end)..end];
        let (ranges, compact) = match query.form {
            Form::Full => (page.iter().map(|it| self.row(it)).collect(), None),
            Form::Compact => (Vec::new(), Some(self.compact(page))),
        };
        let count = |filter: Filter| all.iter().filter(|it| self.passes(filter, it)).count();
        let counts = json!({
            "all": all.len(),
            "leaderless": count(Filter::Leaderless),
            "under_replicated": count(Filter::UnderReplicated),
            "hot": count(Filter::Hot),
            "large": count(Filter::Large),
        });
        let next_offset = (end < found.len()).then_some(end);
        Page { total: found.len(), counts, next_offset, ranges, compact }
    }

    fn row(&self, range: &RangeInfo) -> Extended<Range<Id>> {
        let shared = Range::<Id>::from(range.clone());
        let (start, end) = &shared.plain;
        let more = json!({ "start": start, "end": end, "load": self.load(range) });
        Extended { shared, more }
    }

    fn compact<'r>(&self, page: &[&'r RangeInfo]) -> Compact<'r> {
        let ranges = || page.iter().copied();
        let start = |range: &RangeInfo| {
            let mut text = plain_bound(&range.start, "-inf");
            text.truncate(text.floor_char_boundary(COMPACT_START_CHARS_MAX));
            text
        };
        Compact {
            ids: ranges().map(|it| Id(it.id)).collect(),
            starts: ranges().map(start).collect(),
            leaders: ranges().map(|it| Id(it.leader_store)).collect(),
            states: ranges().map(|it| it.state.as_str()).collect(),
            sizes: ranges().map(|it| it.size_bytes).collect(),
            loads: ranges().map(|it| self.load(it)).collect(),
        }
    }
}

pub(crate) async fn list(cluster: Cluster, Query(query): Query<ListQuery>) -> Answer {
    let max = if query.form == Form::Compact { COMPACT_PAGE_MAX } else { FULL_PAGE_MAX };
    let limit = checked_limit(query.limit.unwrap_or(PAGE_DEFAULT), max)?;
    let mut meta = Meta::new(&cluster);
    let leader = cluster.placement_leader().await;
    let (heat, settings) = (cluster.heat(leader.as_ref(), false), cluster.settings());
    let (source, reading) = newest_directory(&cluster, leader.is_some(), &mut meta).await;
    let (heat, settings) = (heat.await, settings.await);
    let directory = meta.aged(&reading).ok_or_else(|| unavailable(&reading))?;
    for (store, error) in &directory.missing {
        meta.node_failed(&Target::from(store), error);
    }
    let listing = Listing::new(heat.current(), settings.last.as_deref());
    let more = json!({ "source": source, "truncated": directory.truncated });
    meta.with(Extended { shared: listing.page(&directory.ranges, &query, limit), more })
}

/// The placement leader's directory. If that is out of date, as under a leader without a quorum, it asks the nodes.
async fn newest_directory(
    cluster: &Cluster,
    has_leader: bool,
    meta: &mut Meta,
) -> (Source, Reading<Directory>) {
    if !has_leader {
        meta.placement_failed(&ServerError::NotPlacementLeader { leader: None });
        return (Source::Nodes, cluster.directory(Source::Nodes).await);
    }
    let listed = cluster.directory(Source::Placement).await;
    let Some(error) = &listed.error else { return (Source::Placement, listed) };
    meta.placement_failed(error);
    let local = cluster.directory(Source::Nodes).await;
    match listed.last.is_some() && local.current().is_none() {
        true => (Source::Placement, listed),
        false => (Source::Nodes, local),
    }
}

pub(crate) async fn one(cluster: Cluster, Path(id): Path<u64>) -> Answer {
    let mut meta = Meta::new(&cluster);
    let listed = cluster.range(id);
    let leader = cluster.placement_leader().await;
    let heat = cluster.heat(leader.as_ref(), false).await;
    let (listed, listing) = (listed.await, Listing::new(heat.current(), None));
    meta.of_placement(&listed);
    if let Some(range) = listed.current().and_then(|it| it.range.as_ref()) {
        return meta.with(json!({ "source": Source::Placement, "range": listing.row(range) }));
    }
    let views = RangeViews::read(&cluster, id, listed).await;
    for (target, reading) in &views.replicas {
        meta.of_node(target, reading);
    }
    let range = listing.row(views.descriptor(id)?);
    meta.with(json!({ "source": Source::Nodes, "range": range }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExplainQuery {
    range: Option<Id>,
    store: Option<Id>,
}

pub(crate) async fn explain(cluster: Cluster, Query(query): Query<ExplainQuery>) -> Answer {
    let subject = match (query.range, query.store) {
        (Some(Id(range)), None) => Subject::Range(range),
        (None, Some(Id(store))) => Subject::Store(store),
        _ => return Err(ApiError::invalid("name one subject", "pass either range=ID or store=ID")),
    };
    let reading = cluster.explanation(subject).await;
    if let Some(error) = &reading.error
        && matches!(error.grpc_code(), Code::NotFound | Code::InvalidArgument)
    {
        return Err(error.clone().into());
    }
    let mut meta = Meta::new(&cluster);
    let response = meta.of_placement(&reading).ok_or_else(|| unavailable(&reading))?;
    meta.with(Explanation::<Id>::from(response.clone()))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// The ids of a page, and the next offset.
    fn page(query: &str) -> (Vec<u64>, Option<usize>) {
        let bound = |key: &'static str| KeySpace::Txn.route_key(&Bytes::from(key));
        let range = |id: u64, start, end, state: &str| RangeInfo {
            id,
            start: bound(start),
            end: bound(end),
            leader_store: u64::from(state != "leaderless"),
            size_bytes: id * 10,
            state: state.to_owned(),
            ..RangeInfo::default()
        };
        let all = [
            range(1, "", "g", "ok"),
            range(2, "g", "p", "leaderless"),
            range(3, "p", "", "under_replicated"),
        ];
        let listing = Listing { loads: BTreeMap::from([(1, 5), (3, 9)]), large_above: 10 };
        let page = listing.page(&all, &serde_urlencoded::from_str(query).unwrap(), 2);
        (page.ranges.iter().map(|it| it.shared.id.0).collect(), page.next_offset)
    }

    #[test]
    fn filters_select_and_order() {
        assert_eq!(page("filter=leaderless").0, [2]);
        assert_eq!(page("filter=under_replicated").0, [3]);
        assert_eq!(page("filter=hot").0, [3, 1]);
        assert_eq!(page("filter=large").0, [3, 2]);
    }

    #[test]
    fn a_key_is_located_in_its_space() {
        assert_eq!(page("key=g").0, [2]);
        assert_eq!(page("key=g&space=raw").0, [1]);
        assert_eq!(page("key=0xff").0, [3]);
    }

    #[test]
    fn pages_end_with_the_list() {
        assert_eq!(page(""), (vec![1, 2], Some(2)));
        assert_eq!(page("offset=2"), (vec![3], None));
        assert_eq!(page(&format!("offset={}", usize::MAX)), (vec![], None));
    }
}
