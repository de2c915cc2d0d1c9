//! One page of the list of ranges.

use bytes::Bytes;
use cribwork_proto::cribwork::admin::{
    RangeCounts, RangeFilter, RangeInfo, RangeQuery, RangesRequest, RangesResponse,
};
use cribwork_rpc::ServerError;
use cribwork_types::{KeyRange, RangeDescriptor, RuntimeExt};
use prost::Message;

use super::selector::{RangeFacts, RangeSelector};
use crate::leader::{PlacementDriver, RangeSummary};

/// Limits of one page. The caller continues after its last range.
const PAGE_RANGES_MAX: usize = 4096;
const PAGE_BYTES_MAX: usize = 2 << 20;

pub(super) fn range_info(row: &RangeSummary) -> RangeInfo {
    let range: &RangeDescriptor = &row.descriptor;
    RangeInfo {
        leader_store: row.leader.map_or(0, |leader| leader.store.get()),
        size_bytes: row.size_bytes,
        state: row.state().to_owned(),
        ..RangeInfo::from(range)
    }
}

/// Serves `Admin/Ranges` on the placement leader.
pub(super) async fn page(
    driver: &PlacementDriver,
    request: RangesRequest,
) -> Result<RangesResponse, ServerError> {
    let limit = match request.limit as usize {
        0 => PAGE_RANGES_MAX,
        limit => limit.min(PAGE_RANGES_MAX),
    };
    let (rows, counts) = match request.query {
        None => (driver.ranges(&KeyRange::new(request.start_key, Bytes::new()), limit)?, None),
        Some(query) => {
            // It counts all ranges, which must not delay the other tasks of a worker.
            let (runtime, driver) = (&driver.parts().runtime, driver.clone());
            let (rows, counts) = runtime.blocking(move || select(&driver, &query, limit)).await?;
            (rows, Some(counts))
        }
    };
    let mut bytes = 0;
    let has_room = |range: &RangeInfo| {
        let before = bytes;
        bytes += range.encoded_len();
        before < PAGE_BYTES_MAX
    };
    Ok(RangesResponse {
        ranges: rows.iter().map(range_info).take_while(has_room).collect(),
        counts,
    })
}

fn select(
    driver: &PlacementDriver,
    query: &RangeQuery,
    limit: usize,
) -> Result<(Vec<RangeSummary>, RangeCounts), ServerError> {
    if RangeFilter::try_from(query.filter).is_err() {
        return Err(ServerError::Invalid(format!("the filter {} is unknown", query.filter)));
    }
    let (loads, split_size) = driver.hottest_and_split_size()?;
    let mut selector = RangeSelector::new(query, limit, &loads, split_size);
    driver.visit_ranges(&KeyRange::all(), usize::MAX, |row| {
        let (id, span) = (row.descriptor.id.get(), &row.descriptor.span);
        let stores = row.descriptor.replicas.iter().map(|replica| replica.store.get());
        let facts = RangeFacts { id, span, state: row.state(), size_bytes: row.size_bytes, stores };
        selector.add(facts, || row.clone());
    })?;
    Ok(selector.finish())
}
