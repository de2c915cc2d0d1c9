//! `Changes/Scan`: one page of changes from disk.
//!
//! A round has resolved the span before, so every change in the interval has its record, and locks do not matter.
//! The engine's search names the spans to read, so a page costs about what has changed.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_engine::EngineSnapshot;
use cribwork_engine::summary::{Search, Sought};
use cribwork_kv::maintenance::UncachedView;
use cribwork_mvcc::{ChangeScan, DatedChange, scan_changes_in};
use cribwork_proto::cribwork::feed as wire;
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::FeedError;
use cribwork_types::{Cf, KeyRange, SpanSet, Timestamp, mutant};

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
        let range = handle.descriptor.clone();
        let (span, from) = (wanted.intersection(&range.span), Timestamp(request.from));
        let own = SpanSet::from_iter([span.clone()]);
        let history = replica.history_of(&own);
        if !range.span.contains(&wanted.start)
            || replica.descriptor().epoch.version != range.epoch.version
        {
            return Err(moved().into());
        }
        check_history(&history, &own, from)?;
        let after_range = if span.end == wanted.end { Bytes::new() } else { span.end.clone() };
        let scan = ChangeScan {
            span,
            from,
            to: Timestamp(request.to),
            records_max: bytes_limit(PAGE_RECORDS * CHANGE_OVERHEAD, 40) / CHANGE_OVERHEAD,
            bytes_max: PAGE_BYTES,
        };
        parts.metrics.scanned_pages.inc();
        let page = self.read_disk(move || read_page(&*handle.snapshot, &scan));
        let (changes, next) = page.await??;
        let changes = changes.into_iter().map(wire_change).collect();
        Ok(wire::ScanResponse { changes, next: next.unwrap_or(after_range) })
    }
}

/// Returns changes in key order, and the stored key at which to go on unless the scan's span is finished.
fn read_page(
    snapshot: &dyn EngineSnapshot,
    scan: &ChangeScan,
) -> Result<(Vec<DatedChange>, Option<Bytes>), ServerError> {
    let search = Search { sought: Sought::Commits, after: scan.from.get(), up_to: scan.to.get() };
    let found = snapshot.search(Cf::Write, &scan.span, search)?;
    let (changes, next) = scan_changes_in(&UncachedView(snapshot), scan, &found.spans)?;
    Ok((changes, next.or(found.resume.filter(|_| !mutant!("feed-ends-with-search")))))
}

#[cfg(test)]
mod tests {
    use cribwork_engine::{Engine, MemoryEngine};
    use cribwork_mvcc::raw::RawValue;
    use cribwork_mvcc::{WriteKind, WriteRecord};
    use cribwork_types::{WriteBatch, key};

    use super::*;

    fn commit(batch: &mut WriteBatch, name: &str, commit_ts: u64, kind: WriteKind) {
        let short_value = (kind == WriteKind::Put).then(|| Bytes::from("value"));
        let record =
            WriteRecord { kind, short_value, ..WriteRecord::rollback(Timestamp(commit_ts - 1)) };
        let stored = key::encode_versioned(name.as_bytes(), Timestamp(commit_ts));
        batch.put(Cf::Write, stored, record.encode());
    }

    fn snapshot_of(batch: &WriteBatch) -> Arc<dyn EngineSnapshot> {
        let engine = MemoryEngine::new();
        engine.write(batch).unwrap();
        engine.snapshot()
    }

    #[test]
    fn pages_go_on_where_the_search_or_the_scan_has_stopped() {
        let (names, mut batch) =
            ((0..2500).map(|number| format!("k{number:04}")), WriteBatch::new());
        for name in names.clone() {
            commit(&mut batch, &name, 10, WriteKind::Put);
            commit(&mut batch, &name, 20, WriteKind::Put);
        }
        let (snapshot, from, to) = (snapshot_of(&batch), Timestamp(10), Timestamp(20));
        for records_max in [700, PAGE_RECORDS] {
            let mut scan =
                ChangeScan { span: KeyRange::all(), from, to, records_max, bytes_max: PAGE_BYTES };
            let mut keys = Vec::new();
            loop {
                let (changes, next) = read_page(&*snapshot, &scan).unwrap();
                keys.extend(changes.into_iter().map(|(change, _)| change.key));
                let Some(next) = next else { break };
                scan.span.start = next;
            }
            assert!(keys.into_iter().eq(names.clone().map(Bytes::from)), "a scan lost changes");
        }
    }

    /// The engine cannot import these formats, and knows a few of their bytes.
    #[test]
    fn the_engine_reads_the_times_that_mvcc_writes() {
        let mut batch = WriteBatch::new();
        for (name, kind) in [
            ("delete", WriteKind::Delete),
            ("lock", WriteKind::Lock),
            ("put", WriteKind::Put),
            ("rollback", WriteKind::Rollback),
        ] {
            commit(&mut batch, name, 20, kind);
            commit(&mut batch, name, 30, WriteKind::Put);
        }
        for (name, expires_at_ms) in [("lasting", None), ("soon", Some(0x0102))] {
            batch.put(Cf::Raw, name, RawValue { expires_at_ms, value: [0xFF; 9] }.encode());
        }
        let snapshot = snapshot_of(&batch);
        let find = |cf, sought, after, up_to| {
            let found =
                snapshot.search(cf, &KeyRange::all(), Search { sought, after, up_to }).unwrap();
            (
                found.spans.iter().map(|span| char::from(span.start[0])).collect::<String>(),
                found.next,
            )
        };
        assert_eq!(find(Cf::Write, Sought::Garbage, 0, 19), (String::new(), Some(20)));
        assert_eq!(find(Cf::Write, Sought::Garbage, 0, 29), ("dlr".into(), Some(30)));
        assert_eq!(find(Cf::Write, Sought::Garbage, 29, 30), ("dp".into(), None));
        assert_eq!(find(Cf::Raw, Sought::Expiry, 0, 0x0101), (String::new(), Some(0x0102)));
        assert_eq!(find(Cf::Raw, Sought::Expiry, 0, u64::MAX), ("s".into(), None));
    }
}
