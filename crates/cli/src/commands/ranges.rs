//! `ranges`, `range`, `split` and `transfer-leader`.

use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::admin::SplitResponse;
use cribwork_types::{FeatureLevel, RangeId, StoreId, key};

use crate::args::Format;
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::shapes::{Range, Split, Transferred, ranges_table};
use crate::output::{Pages, hex, note, print, print_fields};

/// Ranges that are fetched and printed at a time.
const PAGE_RANGES: u64 = 4096;
/// The pause between two lookups of a new range, which the placement leader learns of with the next heartbeat.
const LOOKUP_PAUSE: Duration = Duration::from_millis(25);

/// Prints each page as it arrives, so that its memory does not grow with the cluster.
pub(crate) async fn ranges(
    context: &Context,
    from: Option<Bytes>,
    is_raw: bool,
    limit: Option<u64>,
) -> Result<(), Failure> {
    let (admin, mut pages) = (context.admin(), Pages::new(context.global.output));
    let routed = from.map(|from| if is_raw { from } else { key::encode(&from).into() });
    let (mut start, mut left) = (routed.unwrap_or_default(), limit.unwrap_or(u64::MAX));
    let rest = loop {
        let page = admin.ranges_from(start.clone(), left.min(PAGE_RANGES) as u32).await?;
        let end = page.last().map(|last| last.end.clone()).filter(|end| *end > start);
        left = left.saturating_sub(page.len() as u64);
        let rows: Vec<_> = page.into_iter().map(Range::from).collect();
        pages.print(&rows, || ranges_table(&rows))?;
        match end {
            Some(end) if left > 0 => start = end,
            rest => break rest,
        }
    };
    pages.finish()?;
    if let Some(next) = rest.filter(|_| context.global.output == Format::Table) {
        note(&context.global, &format!("the next page starts with --raw --from 0x{}", hex(&next)));
    }
    Ok(())
}

pub(crate) async fn range(context: &Context, id: u64) -> Result<(), Failure> {
    let found = context.admin().range(RangeId(id)).await?;
    let range = found.map(Range::from).ok_or_else(|| {
        let message = format!("range {id} does not exist");
        Failure::new("CW-CLI-NOT-FOUND", message, "list the ranges with `cribwork ranges`")
    })?;
    print(context.global.output, &range, |range| ranges_table([range]))
}

pub(crate) async fn split(context: &Context, key: Bytes) -> Result<(), Failure> {
    let split = Split::from(context.admin().split(key).await?);
    print(context.global.output, &split, |split| ranges_table(split.ranges()))
}

pub(crate) async fn split_raw(context: &Context, key: Bytes) -> Result<(), Failure> {
    let (admin, bound) = (context.admin(), key::raw_split_bound(&key));
    if key::is_raw_bound(&bound) && admin.status().await?.feature_level < FeatureLevel::GROWTH.0 {
        let message = "some nodes run a build that cannot split between raw keys";
        let hint = "upgrade all nodes, and turn `hold_features` off";
        return Err(Failure::new("CW-SERVER-NOT-AGREED", message, hint));
    }
    if let Some(range) = admin.range_of(bound.clone()).await?.filter(|it| it.start == bound) {
        let message = format!("range {} already starts at this key", range.id);
        return Err(Failure::new("CW-SERVER-INVALID", message, "choose another key"));
    }
    let made = context.connect().await?.split_raw([key]).await?;
    let left = made.iter().find(|range| range.span.end == bound).map(|range| range.id);
    let right = loop {
        match admin.range_of(bound.clone()).await? {
            Some(range) if range.start == bound => break Some(range),
            _ => context.runtime.sleep(LOOKUP_PAUSE).await,
        }
    };
    let left = match left {
        Some(id) => admin.range(id).await?,
        None => None,
    };
    let split = Split::from(SplitResponse { left, right });
    print(context.global.output, &split, |split| ranges_table(split.ranges()))
}

pub(crate) async fn transfer_leader(context: &Context, id: u64, store: u64) -> Result<(), Failure> {
    context.admin().transfer_leader(RangeId(id), StoreId(store)).await?;
    print_fields(context.global.output, &Transferred { range: id, store })
}
