//! Lists of ranges. The placement leader selects each page. If its build cannot, or there is no leader, the console keeps
//! a directory of its own: a copy of the leader's, or the union of the nodes' replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::addressee::Addressee;
use cribwork_proto::cribwork::admin::admin_client::AdminClient;
use cribwork_proto::cribwork::admin::{RangeCounts, RangeInfo, RangeQuery, RangesRequest};
use cribwork_proto::cribwork::inspect::{LocalReplica, ReplicasRequest, ReplicasResponse};
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_server::NodeHandle;
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use cribwork_types::{RangeId, RuntimeExt};
use futures::future::join_all;
use parking_lot::Mutex;
use serde::Serialize;

/// Memory limit of one list: about 30,000 ranges with short bounds.
const LIST_BYTES_MAX: usize = 12 << 20;
/// The memory of one range with three replicas, without its bounds.
const RANGE_BYTES: usize = 384;
/// This many ranges fit into a message even with the longest bounds.
const PAGE_RANGES: u32 = 768;
/// How long a node may take for one page of its replicas, beyond the round trip.
const PAGE_TIMEOUT: Duration = Duration::from_millis(300);

/// Who describes a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Source {
    Placement,
    Nodes,
}

#[derive(Default)]
pub(crate) struct Directory {
    /// In key order.
    pub(crate) ranges: Vec<RangeInfo>,
    /// True if the memory limit left ranges out.
    pub(crate) truncated: bool,
    /// The nodes whose replicas are not included.
    pub(crate) missing: Vec<(StoreInfo, ServerError)>,
}

/// One page of the ranges that match a query.
#[derive(Default)]
pub(crate) struct Selected {
    pub(crate) ranges: Vec<RangeInfo>,
    pub(crate) counts: RangeCounts,
}

/// Asks the placement leader for a page, which ends early at the memory limit. `None` if its build knows no queries.
pub(super) async fn select(
    node: NodeHandle,
    mut query: RangeQuery,
    limit: usize,
) -> Result<Option<Selected>, ServerError> {
    let mut admin = AdminClient::new(node.channel()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    // A plain listing continues by key, which spares the leader another count.
    let is_plain = query == RangeQuery { offset: query.offset, ..RangeQuery::default() };
    let (mut ranges, mut bytes, mut counted) = (Vec::<RangeInfo>::new(), 0, None);
    loop {
        let end = ranges.last().filter(|_| is_plain).map(|last| last.end.clone());
        let request = RangesRequest {
            query: end.is_none().then(|| query.clone()),
            start_key: end.unwrap_or_default(),
            limit: (limit - ranges.len()) as u32,
        };
        let response = admin.ranges(request).await?.into_inner();
        counted = response.counts.or(counted);
        let Some(counts) = counted else { return Ok(None) };
        let is_last = response.ranges.last().is_none_or(|last| is_plain && last.end.is_empty());
        query.offset = query.offset.saturating_add(response.ranges.len() as u64);
        bytes += response.ranges.iter().map(memory_of).sum::<usize>();
        ranges.extend(response.ranges);
        let is_full = ranges.len() >= limit || bytes >= LIST_BYTES_MAX;
        if is_last || is_full || query.offset >= counts.matching {
            return Ok(Some(Selected { ranges, counts }));
        }
    }
}

fn memory_of(range: &RangeInfo) -> usize {
    RANGE_BYTES + range.start.len() + range.end.len()
}

/// Orders the views that replicas have of one range; the newest is the greatest.
pub(crate) fn recency(range: &RangeInfo, term: u64) -> (u64, u64, bool, u64) {
    (range.version, range.conf_ver, range.leader_store != 0, term)
}

pub(super) async fn of_placement(node: NodeHandle) -> Result<Directory, ServerError> {
    let mut admin = AdminClient::new(node.channel()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let (mut ranges, mut bytes, mut start_key) = (Vec::new(), 0, Bytes::new());
    loop {
        let request = RangesRequest { start_key, limit: PAGE_RANGES, query: None };
        let page = admin.ranges(request).await?.into_inner().ranges;
        start_key = page.last().map(|last| last.end.clone()).unwrap_or_default();
        bytes += page.iter().map(memory_of).sum::<usize>();
        ranges.extend(page);
        if start_key.is_empty() || bytes >= LIST_BYTES_MAX {
            let (ranges, truncated) = (without_overlaps(ranges), !start_key.is_empty());
            return Ok(Directory { ranges, truncated, missing: Vec::new() });
        }
    }
}

pub(super) async fn of_nodes(node: NodeHandle) -> Result<Directory, ServerError> {
    node.identity()?;
    let mut stores = node.addresses().all();
    stores.retain(|store| !store.is_decommissioned());
    let views = Mutex::new(Views::default());
    let calls: Vec<_> = stores.iter().map(|it| add_replicas(&node, &it.address, &views)).collect();
    let results = join_all(calls).await;
    let missing =
        stores.into_iter().zip(results).filter_map(|(it, result)| Some((it, result.err()?)));
    Ok(Directory { missing: missing.collect(), ..views.into_inner().finish() })
}

async fn add_replicas(
    node: &NodeHandle,
    address: &str,
    views: &Mutex<Views>,
) -> Result<(), ServerError> {
    let mut from_range = 0;
    loop {
        let limit = PAGE_TIMEOUT + node.round_trip();
        let page = node.runtime().timeout(limit, replicas(node, address, from_range)).await;
        let page = page.map_err(|_| ServerError::Timeout { what: "the request" })??;
        views.lock().add(page.replicas);
        if page.next_range <= from_range {
            return Ok(());
        }
        from_range = page.next_range;
    }
}

async fn replicas(
    node: &NodeHandle,
    address: &str,
    from_range: u64,
) -> Result<ReplicasResponse, ServerError> {
    let mut client = node.peers()?.inspect(address, Addressee::cluster(node.identity()?.0)).await?;
    let request = ReplicasRequest { from_range, limit: 4 * PAGE_RANGES };
    Ok(client.replicas(request).await?.into_inner())
}

/// The newest view of each range, with its term.
#[derive(Default)]
struct Views {
    by_id: BTreeMap<u64, (RangeInfo, u64)>,
    bytes: usize,
}

impl Views {
    fn add(&mut self, replicas: Vec<LocalReplica>) {
        for LocalReplica { range, term, .. } in replicas {
            let Some(range) = range.filter(|it| RangeId(it.id) != RangeId::PLACEMENT) else {
                continue;
            };
            let is_wanted = match self.by_id.get(&range.id) {
                Some((known, known_term)) => recency(&range, term) > recency(known, *known_term),
                None => {
                    self.bytes += memory_of(&range);
                    self.bytes <= LIST_BYTES_MAX
                }
            };
            if is_wanted {
                self.by_id.insert(range.id, (range, term));
            }
        }
    }

    fn finish(self) -> Directory {
        let ranges = without_overlaps(self.by_id.into_values().map(|(range, _)| range).collect());
        Directory { ranges, truncated: self.bytes > LIST_BYTES_MAX, missing: Vec::new() }
    }
}

/// Sorts by key. Of two ranges that overlap, the one with the lower version is from before a split or merge.
fn without_overlaps(mut ranges: Vec<RangeInfo>) -> Vec<RangeInfo> {
    ranges.sort_by(|one, other| one.start.cmp(&other.start));
    ranges.dedup_by(|next, kept| {
        let overlaps = kept.end.is_empty() || next.start < kept.end;
        if overlaps && next.version > kept.version {
            std::mem::swap(next, kept);
        }
        overlaps
    });
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(id: u64, start: &'static str, end: &'static str, version: u64) -> LocalReplica {
        let range =
            RangeInfo { id, start: start.into(), end: end.into(), version, ..Default::default() };
        LocalReplica { range: Some(range), ..Default::default() }
    }

    #[test]
    fn the_views_of_a_lagging_node_are_dropped() {
        let lagging = vec![replica(1, "", "f", 1), replica(2, "f", "m", 1), replica(3, "m", "", 1)];
        let current = vec![replica(1, "", "m", 2), replica(3, "m", "t", 2), replica(4, "t", "", 2)];
        for order in [[&lagging, &current], [&current, &lagging]] {
            let mut views = Views::default();
            order.into_iter().for_each(|replicas| views.add(replicas.clone()));
            let found: Vec<_> =
                views.finish().ranges.iter().map(|it| (it.id, it.version)).collect();
            assert_eq!(found, [(1, 2), (3, 2), (4, 2)]);
        }
    }
}
