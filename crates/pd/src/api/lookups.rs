//! Range lookups, in the form of bounds that their client accepts (decision 0066).

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_proto::bounds::{BoundsView, range_id};
use cribwork_proto::pdpb::{self, RequestHeader};
use cribwork_rpc::ServerError;
use cribwork_rpc::dialect::accepts_raw_bounds;
use cribwork_types::limits::BATCH_KEYS_MAX;
use cribwork_types::{KeyRange, key};
use tonic::metadata::MetadataMap;

use crate::api::responses::header;
use crate::leader::{PlacementDriver, RangeSummary};

/// Maximum number of ranges that one scan returns.
const SCAN_RANGES_MAX: usize = 10_000;

/// The view that the client of a call accepts, by its user agent.
pub(super) fn view_of_call(metadata: &MetadataMap) -> BoundsView {
    if accepts_raw_bounds(metadata) { BoundsView::Raw } else { BoundsView::Covering }
}

/// Names `view` in a header that names none, because a forwarded request loses its user agent.
pub(super) fn name_view(header: &mut Option<RequestHeader>, view: BoundsView) {
    if BoundsView::of_header(header.as_ref()).is_none() {
        header.get_or_insert_default().sender_id = view.sender_id();
    }
}

fn accepted(header: &Option<RequestHeader>) -> BoundsView {
    BoundsView::of_header(header.as_ref()).unwrap_or(BoundsView::Covering)
}

/// Lookups in one view.
#[derive(Clone, Copy)]
struct Lookup<'d> {
    driver: &'d PlacementDriver,
    view: BoundsView,
}

impl Lookup<'_> {
    /// The range that is shown for `row`: itself, or the one whose covering region spans it.
    fn representative(self, row: RangeSummary) -> Result<RangeSummary, ServerError> {
        let start = &row.descriptor.span.start;
        if self.view != BoundsView::Covering || !key::is_raw_bound(start) {
            return Ok(row);
        }
        let gap = key::gap_start(start);
        let found = match self.driver.range_of(&gap)? {
            first if first.descriptor.span.start == gap => self.driver.range_before(&gap)?,
            covering => Some(covering),
        };
        // The directory may have learned of a merge in between.
        let spans_it = |it: &RangeSummary| key::ceiling(&it.descriptor.span.end) > *start;
        found.filter(spans_it).ok_or(ServerError::DirectoryGap)
    }

    /// A range and its leader.
    fn show(self, row: &RangeSummary) -> Option<pdpb::Region> {
        let region = Some(self.view.show(row.descriptor.as_ref().into())?);
        let multi = &self.driver.parts().multi;
        let leader = row.first_contact(|store| multi.store_has_crashed(store)).map(Into::into);
        Some(pdpb::Region { region, leader, ..Default::default() })
    }

    fn shown(self, row: Option<RangeSummary>) -> Result<Option<pdpb::Region>, ServerError> {
        let Some(row) = row else { return Ok(None) };
        self.show(&self.representative(row)?).map(Some).ok_or(ServerError::DirectoryGap)
    }

    fn at(self, key: &[u8]) -> Result<Option<pdpb::Region>, ServerError> {
        let this = Self { view: self.view.for_keys(&[key]), ..self };
        this.shown(Some(self.driver.range_of(key)?))
    }

    fn before(self, key: &[u8]) -> Result<Option<pdpb::Region>, ServerError> {
        let this = Self { view: self.view.for_keys(&[key]), ..self };
        if this.view != BoundsView::Covering {
            return this.shown(self.driver.range_before(key)?);
        }
        let holder = this.representative(self.driver.range_of(key)?)?;
        this.shown(self.driver.range_before(&holder.descriptor.span.start)?)
    }

    fn with_id(self, id: u64) -> Result<Option<pdpb::Region>, ServerError> {
        let Some(row) = self.driver.range_by_id(range_id(id))? else { return Ok(None) };
        Self { view: self.view.for_id(id, &row.descriptor.span.start), ..self }.shown(Some(row))
    }

    /// The regions that overlap `span`, at most `limit`.
    fn overlapping(self, span: &KeyRange, limit: usize) -> Result<Vec<pdpb::Region>, ServerError> {
        let (mut found, mut rest) = (Vec::new(), span.clone());
        if self.view == BoundsView::Covering && !rest.is_empty() {
            let first = self.representative(self.driver.range_of(&rest.start)?)?;
            rest.start = first.descriptor.span.start.clone();
        }
        while found.len() < limit && !rest.is_empty() {
            let rows = contiguous(self.driver, &rest, limit - found.len())?;
            let count = found.len();
            found.extend(rows.iter().filter_map(|row| self.show(row)));
            // A region that starts before `rest` would overlap the last one.
            let starts_there =
                rows.first().is_some_and(|it| it.descriptor.span.start == rest.start);
            if found.len() == count || (count > 0 && !starts_there) {
                return Err(ServerError::DirectoryGap);
            }
            match end_of(found.last()) {
                end if end.is_empty() => break,
                end => rest.start = end,
            }
        }
        Ok(found)
    }
}

fn end_of(found: Option<&pdpb::Region>) -> Bytes {
    found.and_then(|it| it.region.as_ref()).map(|it| it.end_key.clone()).unwrap_or_default()
}

fn id_of(found: &pdpb::Region) -> u64 {
    found.region.as_ref().map_or(0, |region| region.id)
}

/// The ranges that overlap `span`, at most `limit`.
///
/// # Errors
/// [`ServerError::DirectoryGap`] while a split is only half reported. Clients would skip the missing keys, or fail.
fn contiguous(
    driver: &PlacementDriver,
    span: &KeyRange,
    limit: usize,
) -> Result<Vec<RangeSummary>, ServerError> {
    let rows = driver.ranges(span, limit)?;
    let spans: Vec<&KeyRange> = rows.iter().map(|row| &row.descriptor.span).collect();
    let reaches_end =
        |last: &&KeyRange| last.end.is_empty() || (!span.end.is_empty() && last.end >= span.end);
    let is_whole = spans.first().is_some_and(|first| first.contains(&span.start))
        && spans.windows(2).all(|pair| pair[0].end == pair[1].start)
        && (rows.len() == limit || spans.last().is_some_and(reaches_end));
    if is_whole { Ok(rows) } else { Err(ServerError::DirectoryGap) }
}

fn one(driver: &PlacementDriver, found: Option<pdpb::Region>) -> pdpb::GetRegionResponse {
    let pdpb::Region { region, leader, .. } = found.unwrap_or_default();
    pdpb::GetRegionResponse { header: header(driver), region, leader, ..Default::default() }
}

pub(super) fn by_key(
    driver: &PlacementDriver,
    request: &pdpb::GetRegionRequest,
) -> Result<pdpb::GetRegionResponse, ServerError> {
    let lookup = Lookup { driver, view: accepted(&request.header) };
    Ok(one(driver, lookup.at(&request.region_key)?))
}

pub(super) fn previous(
    driver: &PlacementDriver,
    request: &pdpb::GetRegionRequest,
) -> Result<pdpb::GetRegionResponse, ServerError> {
    let lookup = Lookup { driver, view: accepted(&request.header) };
    Ok(one(driver, lookup.before(&request.region_key)?))
}

pub(super) fn by_id(
    driver: &PlacementDriver,
    request: &pdpb::GetRegionByIdRequest,
) -> Result<pdpb::GetRegionResponse, ServerError> {
    let lookup = Lookup { driver, view: accepted(&request.header) };
    Ok(one(driver, lookup.with_id(request.region_id)?))
}

pub(super) fn query(
    driver: &PlacementDriver,
    request: &pdpb::QueryRegionRequest,
) -> Result<pdpb::QueryRegionResponse, ServerError> {
    let count = request.ids.len() + request.keys.len() + request.prev_keys.len();
    if count > BATCH_KEYS_MAX {
        return Err(ServerError::Invalid(format!(
            "{count} lookups in one request, at most {BATCH_KEYS_MAX} are allowed"
        )));
    }
    let lookup = Lookup { driver, view: accepted(&request.header) };
    let mut found = BTreeMap::new();
    let mut note = |region: Option<pdpb::Region>| {
        let Some(region) = region else { return 0 };
        let id = id_of(&region);
        found.entry(id).or_insert(region);
        id
    };
    let mut response = pdpb::QueryRegionResponse { header: header(driver), ..Default::default() };
    for key in &request.keys {
        response.key_id_map.push(note(lookup.at(key)?));
    }
    for key in &request.prev_keys {
        response.prev_key_id_map.push(note(lookup.before(key)?));
    }
    for id in &request.ids {
        note(lookup.with_id(*id)?);
    }
    let entry = |(id, region)| pdpb::RegionById { id, region: Some(region) };
    response.regions_by_id = found.into_iter().map(entry).collect();
    Ok(response)
}

fn limit(asked: i32) -> usize {
    match usize::try_from(asked) {
        Ok(0) | Err(_) => SCAN_RANGES_MAX,
        Ok(limit) => limit.min(SCAN_RANGES_MAX),
    }
}

pub(super) fn scan(
    driver: &PlacementDriver,
    request: &pdpb::ScanRegionsRequest,
) -> Result<pdpb::ScanRegionsResponse, ServerError> {
    let span = KeyRange::new(request.start_key.clone(), request.end_key.clone());
    let view = accepted(&request.header).for_keys(&[&span.start, &span.end]);
    let regions = Lookup { driver, view }.overlapping(&span, limit(request.limit))?;
    Ok(pdpb::ScanRegionsResponse {
        header: header(driver),
        region_metas: regions.iter().filter_map(|it| it.region.clone()).collect(),
        leaders: regions.iter().map(|it| it.leader.unwrap_or_default()).collect(),
        regions,
    })
}

pub(super) fn batch_scan(
    driver: &PlacementDriver,
    request: &pdpb::BatchScanRegionsRequest,
) -> Result<pdpb::BatchScanRegionsResponse, ServerError> {
    let keys: Vec<&[u8]> =
        request.ranges.iter().flat_map(|it| [&it.start_key[..], &it.end_key[..]]).collect();
    let lookup = Lookup { driver, view: accepted(&request.header).for_keys(&keys) };
    let mut regions: Vec<pdpb::Region> = Vec::new();
    for span in &request.ranges {
        let span = KeyRange::new(span.start_key.clone(), span.end_key.clone());
        let left = limit(request.limit).saturating_sub(regions.len());
        if left == 0 {
            break;
        }
        // One extra, because the first range may be the last one of the previous span.
        for found in lookup.overlapping(&span, left + 1)? {
            if regions.last().map(id_of) != Some(id_of(&found)) {
                regions.push(found);
            }
        }
    }
    regions.truncate(limit(request.limit));
    Ok(pdpb::BatchScanRegionsResponse { header: header(driver), regions })
}
