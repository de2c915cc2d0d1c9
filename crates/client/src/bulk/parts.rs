//! Divides a large batch of transactional rows into parts that each fit into one request to one range. Such a part
//! commits in one phase, and so writes no locks (docs/decisions/0133).

use cribwork_types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use cribwork_types::quirk::fires;

use super::BulkRow;
use crate::ClientError;
use crate::routing::core::Core;
use crate::routing::request::Effect;
use crate::routing::send::{REQUEST_BYTES_MAX, REQUEST_KEYS_MAX, txn_route_key};

/// What a row counts in a request whose primary is the key of `first`.
fn request_bytes(row: &BulkRow, first: &BulkRow) -> usize {
    first.key.len() + row.key.len() + row.value.as_ref().map_or(0, |value| value.len())
}

/// How many of `rows` fit into one request. A single row always does.
fn fitting<'r>(mut rows: impl Iterator<Item = &'r BulkRow>) -> usize {
    let Some(first) = rows.next() else { return 0 };
    let mut bytes = request_bytes(first, first);
    let fits = |row: &&BulkRow| {
        bytes += request_bytes(row, first);
        bytes < REQUEST_BYTES_MAX
    };
    1 + rows.take(REQUEST_KEYS_MAX - 1).take_while(fits).count()
}

/// False if `rows` should be one transaction: because they are few, or so that no row after an invalid one is written.
pub(super) fn should_divide(rows: &[BulkRow]) -> bool {
    let is_valid = |row: &BulkRow| {
        row.key.len() <= KEY_BYTES_MAX
            && row.value.as_ref().is_none_or(|value| value.len() <= VALUE_BYTES_MAX)
    };
    // The simulator's batches are small.
    (fitting(rows.iter()) < rows.len() || fires("divided-loads", 1)) && rows.iter().all(is_valid)
}

/// The last row of each key, in parts. A part that a split divides meanwhile only takes longer.
pub(super) async fn divide<'r>(
    core: &Core,
    rows: &'r [BulkRow],
) -> Result<Vec<Vec<&'r BulkRow>>, ClientError> {
    let mut sorted: Vec<&BulkRow> = rows.iter().collect();
    sorted.sort_by(|a, b| a.key.cmp(&b.key));
    sorted.dedup_by(|later, earlier| {
        let is_same = later.key == earlier.key;
        if is_same {
            *earlier = *later;
        }
        is_same
    });
    let mut call = core.call("bulk write", Effect::Read);
    let (mut parts, mut rest) = (Vec::new(), &sorted[..]);
    while let Some(first) = rest.first() {
        let route = core.route(&mut call, &txn_route_key(&first.key)).await?;
        let is_inside = |row: &&BulkRow| route.descriptor.span.contains(&txn_route_key(&row.key));
        let count = rest[..fitting(rest.iter().copied())].partition_point(is_inside).max(1);
        let part;
        (part, rest) = rest.split_at(count);
        parts.push(part.to_vec());
    }
    Ok(parts)
}
