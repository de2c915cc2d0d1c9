//! `ranges`, `range`, `split` and `transfer-leader`.

use bytes::Bytes;
use cribwork_types::{RangeId, StoreId};

use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::shapes::{Range, Split, Transferred, ranges_table};
use crate::output::{print, print_fields};

pub(crate) async fn ranges(context: &Context) -> Result<(), Failure> {
    let ranges = context.admin().ranges().await?;
    let ranges: Vec<_> = ranges.into_iter().map(Range::from).collect();
    print(context.global.output, &ranges, |ranges| ranges_table(ranges))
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

pub(crate) async fn transfer_leader(context: &Context, id: u64, store: u64) -> Result<(), Failure> {
    context.admin().transfer_leader(RangeId(id), StoreId(store)).await?;
    print_fields(context.global.output, &Transferred { range: id, store })
}
