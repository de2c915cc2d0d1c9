//! `Changes/Scan`: one page of changes from disk.
//!
//! A round has resolved the span before, so every change in the interval has its record, and locks do not matter.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_kv::maintenance::UncachedView;
use cribwork_mvcc::{ChangeScan, scan_changes};
use cribwork_proto::cribwork::feed as wire;
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::FeedError;
use cribwork_types::{KeyRange, SpanSet, Timestamp};

use super::{ChangeSource, check_history, wire_change};
use crate::parts::{CHANGE_OVERHEAD, bytes_limit};

/// A page ends after this many bytes of changes.
const PAGE_BYTES: usize = 1 << 20;
/// A page ends after this many records, whether or not they are in the interval.
const PAGE_RECORDS: usize = 32 * 1024;

impl ChangeSource {
    pub(crate) async fn scan(
        self: Arc<Self>,
        request: wire::ScanRequest,
    ) -> Result<wire::ScanResponse, ServerError> {
        let parts = &self.parts;
        parts.check_cluster(request.cluster_id)?;
        let wanted = KeyRange::from(request.span.unwrap_or_default());
        let moved =
            || FeedError::Unavailable(format!("a range has moved from store {}", parts.store));
        let replica = parts.multi.replica_for_key(&wanted.start).ok_or_else(moved)?;
        let handle = replica.read().await?;
        let (history, range) = (replica.history(), handle.descriptor.clone());
        if !range.span.contains(&wanted.start)
            || replica.descriptor().epoch.version != range.epoch.version
        {
            return Err(moved().into());
        }
        let (span, from) = (wanted.intersection(&range.span), Timestamp(request.from));
        check_history(&history, &SpanSet::from_iter([span.clone()]), &range.span, from)?;
        let after_range = if span.end == wanted.end { Bytes::new() } else { span.end.clone() };
        let scan = ChangeScan {
            span,
            from,
            to: Timestamp(request.to),
            records_max: bytes_limit(PAGE_RECORDS * CHANGE_OVERHEAD, 40) / CHANGE_OVERHEAD,
            bytes_max: PAGE_BYTES,
        };
        parts.metrics.scanned_pages.inc();
        let page = self.read_disk(move || scan_changes(&UncachedView(&*handle.snapshot), &scan));
        let (changes, next) = page.await??;
        let changes = changes.into_iter().map(wire_change).collect();
        Ok(wire::ScanResponse { changes, next: next.unwrap_or(after_range) })
    }
}
