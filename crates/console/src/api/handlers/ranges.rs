//! `ranges`, `ranges/ID` and `explain`.

use std::collections::BTreeMap;

use cribwork_pd::{RangeFacts, RangeSelector};
use cribwork_proto::cribwork::admin::explain_request::Subject;
use cribwork_proto::cribwork::admin::{ConfigResponse, RangeFilter, RangeInfo, RangeQuery};
use cribwork_proto::cribwork::inspect::HeatMapResponse;
use cribwork_rpc::{ServerError, parse_size};
use cribwork_types::KeyRange;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tonic::Code;

use super::answer::{Answer, Extended, Meta, unavailable};
use super::log::RangeViews;
use super::params::{Key, KeySpace, checked_limit};
use crate::api::sources::{Cluster, Directory, Reading, Selected, Source, Target};
use crate::error::ApiError;
use crate::extract::{Path, Query};
use crate::shapes::{Explanation, Id, Range, plain_bound, tuple_bound};

const PAGE_DEFAULT: usize = 100;
const FULL_PAGE_MAX: usize = 1_000;
const COMPACT_PAGE_MAX: usize = 40_000;
const COMPACT_START_CHARS_MAX: usize = 48;
/// With more ranges, the nodes are asked only if there is no placement leader at all.
const FALLBACK_RANGES_MAX: u64 = 10_000;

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
    offset: u64,
    limit: Option<usize>,
    form: Form,
}

impl ListQuery {
    fn for_leader(&self) -> RangeQuery {
        let filter = match self.filter {
            None => RangeFilter::Unspecified,
            Some(Filter::Leaderless) => RangeFilter::Leaderless,
            Some(Filter::UnderReplicated) => RangeFilter::UnderReplicated,
            Some(Filter::Hot) => RangeFilter::Hot,
            Some(Filter::Large) => RangeFilter::Large,
        };
        RangeQuery {
            filter: filter.into(),
            store: self.store.map(|Id(store)| store),
            key: self.key.as_ref().map(|Key(key)| self.space.route_key(key)),
            offset: self.offset,
        }
    }
}

#[derive(Serialize)]
struct Page<'r> {
    total: u64,
    counts: Value,
    next_offset: Option<u64>,
    ranges: Vec<Extended<Range<Id>>>,
    compact: Option<Compact<'r>>,
}

#[derive(Serialize)]
struct Compact<'r> {
    ids: Vec<Id>,
    starts: Vec<String>,
    start_tuples: Vec<Option<String>>,
    leaders: Vec<Id>,
    states: Vec<&'r str>,
    sizes: Vec<u64>,
    loads: Vec<u64>,
}

/// Filters and formats ranges, with the facts that their descriptors lack.
struct Listing {
    loads: BTreeMap<u64, u64>,
    split_size: u64,
}

impl Listing {
    fn new(heat: Option<&HeatMapResponse>, config: Option<&ConfigResponse>) -> Self {
        let hottest = heat.into_iter().flat_map(|it| &it.hottest);
        let setting = config.and_then(|it| it.settings.iter().find(|it| it.key == "split_size"));
        let split_size = setting.and_then(|it| parse_size(&it.value).ok());
        Self {
            loads: hottest.map(|it| (it.range, it.load)).collect(),
            split_size: split_size.unwrap_or(u64::MAX),
        }
    }

    fn load(&self, range: &RangeInfo) -> u64 {
        self.loads.get(&range.id).copied().unwrap_or(0)
    }

    /// Selects a page as the placement leader would.
    fn select(&self, all: &[RangeInfo], query: &RangeQuery, limit: usize) -> Selected {
        let mut selector = RangeSelector::new(query, limit, &self.loads, self.split_size);
        for range in all {
            let RangeInfo { id, size_bytes, ref state, .. } = *range;
            let span = &KeyRange::new(range.start.clone(), range.end.clone());
            let stores = range.replicas.iter().map(|replica| replica.store);
            selector.add(RangeFacts { id, span, state, size_bytes, stores }, || range);
        }
        let (ranges, counts) = selector.finish();
        Selected { ranges: ranges.into_iter().cloned().collect(), counts }
    }

    fn page<'r>(&self, selected: &'r Selected, query: &ListQuery) -> Page<'r> {
        let Selected { ranges: page, counts } = selected;
        let (ranges, compact) = match query.form {
            Form::Full => (page.iter().map(|it| self.row(it)).collect(), None),
            Form::Compact => (Vec::new(), Some(self.compact(page))),
        };
        let (total, end) = (counts.matching, query.offset.saturating_add(page.len() as u64));
        let counts = json!({
            "all": counts.all,
            "leaderless": counts.leaderless,
            "under_replicated": counts.under_replicated,
            "hot": counts.hot,
            "large": counts.large,
        });
        Page { total, counts, next_offset: (end < total).then_some(end), ranges, compact }
    }

    fn row(&self, range: &RangeInfo) -> Extended<Range<Id>> {
        let shared = Range::<Id>::from(range.clone());
        let (start, end) = &shared.plain;
        let more = json!({
            "start": start,
            "end": end,
            "start_tuple": shared.tuples.0,
            "end_tuple": shared.tuples.1,
            "load": self.load(range),
        });
        Extended { shared, more }
    }

    fn compact<'r>(&self, page: &'r [RangeInfo]) -> Compact<'r> {
        let ranges = || page.iter();
        let cut = |mut text: String| {
            text.truncate(text.floor_char_boundary(COMPACT_START_CHARS_MAX));
            text
        };
        Compact {
            ids: ranges().map(|it| Id(it.id)).collect(),
            starts: ranges().map(|it| cut(plain_bound(&it.start, "-inf"))).collect(),
            start_tuples: ranges().map(|it| tuple_bound(&it.start).map(cut)).collect(),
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
    let asked = query.for_leader();
    let listed = newest_list(&cluster, leader.is_some(), &asked, limit, &mut meta).await;
    let (heat, settings) = (heat.await, settings.await);
    let listing = Listing::new(heat.current(), settings.last.as_deref());
    let answer = |meta: Meta, selected: &Selected, source: Source, truncated: bool| {
        let more = json!({ "source": source, "truncated": truncated });
        meta.with(Extended { shared: listing.page(selected, &query), more })
    };
    match listed {
        Listed::Page(reading) => {
            let selected = meta.aged(&reading).and_then(Option::as_ref);
            answer(meta, selected.ok_or_else(|| unavailable(&reading))?, Source::Placement, false)
        }
        Listed::All(source, reading) => {
            let directory = meta.aged(&reading).ok_or_else(|| unavailable(&reading))?;
            for (store, error) in &directory.missing {
                meta.node_failed(&Target::from(store), error);
            }
            let selected = listing.select(&directory.ranges, &asked, limit);
            answer(meta, &selected, source, directory.truncated)
        }
    }
}

enum Listed {
    /// The page that the placement leader has selected.
    Page(Reading<Option<Selected>>),
    /// A directory, from which the console selects it.
    All(Source, Reading<Directory>),
}

/// Asks the placement leader. If its list is out of date, as under a leader without a quorum, it asks the nodes.
async fn newest_list(
    cluster: &Cluster,
    has_leader: bool,
    query: &RangeQuery,
    limit: usize,
    meta: &mut Meta,
) -> Listed {
    if !has_leader {
        meta.placement_failed(&ServerError::NotPlacementLeader { leader: None });
        return Listed::All(Source::Nodes, cluster.directory(Source::Nodes).await);
    }
    let totals = cluster.placement();
    let page = cluster.page(query, limit).await;
    let (error, has_last, listed) = if page.last.as_deref().is_some_and(Option::is_none) {
        let all = cluster.directory(Source::Placement).await;
        (all.error.clone(), all.last.is_some(), Listed::All(Source::Placement, all))
    } else {
        (page.error.clone(), page.last.is_some(), Listed::Page(page))
    };
    let Some(error) = error else { return listed };
    meta.placement_failed(&error);
    // The leader of a large cluster may only be slow, and the nodes' list would be costly and incomplete.
    if totals.await.last.is_some_and(|it| it.status.ranges > FALLBACK_RANGES_MAX) {
        return listed;
    }
    let local = cluster.directory(Source::Nodes).await;
    if has_last && local.current().is_none() { listed } else { Listed::All(Source::Nodes, local) }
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
    fn page(query: &str) -> (Vec<u64>, Option<u64>) {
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
        let listing = Listing { loads: BTreeMap::from([(1, 5), (3, 9)]), split_size: 20 };
        let query: ListQuery = serde_urlencoded::from_str(query).unwrap();
        let selected = listing.select(&all, &query.for_leader(), 2);
        let page = listing.page(&selected, &query);
        (page.ranges.iter().map(|it| it.shared.id.0).collect(), page.next_offset)
    }

    #[test]
    fn filters_select_and_order() {
        assert_eq!(page("filter=leaderless").0, [2]);
        assert_eq!(page("filter=under_replicated").0, [3]);
        assert_eq!(page("filter=hot").0, [3, 1]);
        assert_eq!(page("filter=large").0, [3, 2]);
        assert_eq!(page("filter=large&offset=1").0, [2]);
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
        assert_eq!(page(&format!("offset={}", u64::MAX)), (vec![], None));
    }
}
