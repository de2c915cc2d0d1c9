//! What a store does for the feeds of all nodes.
//!
//! * `arrivals`: bounds the commits that the journal has not seen.
//! * `lock_scan`: the locks, when the journal does not know them.
//! * `old_locks`: resolves or pushes the transactions that hold feeds back.
//! * `resolve`: how far the local leaders are resolved, and their changes from the journal.
//! * `scan`: changes from disk.

mod arrivals;
mod lock_scan;
mod old_locks;
mod resolve;
mod scan;

use std::sync::Arc;
use std::time::Duration;

use cribwork_multiraft::{Destroyed, History};
use cribwork_mvcc::Change;
use cribwork_proto::cribwork::feed as wire;
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::FeedError;
use cribwork_types::feed::{SPAN_BYTES_MAX, SPANS_MAX};
use cribwork_types::{KeyRange, RuntimeExt, SpanSet, Timestamp, key, mutant};
use tokio::sync::Semaphore;

use self::arrivals::Arrivals;
use self::old_locks::OldLocks;
use crate::parts::FeedParts;

/// How long a `Wait` call stays open without a commit.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(30);
/// Scans of pages or locks that a store runs at a time. The feeds take turns.
const SCANS_MAX: usize = 2;

/// The most bytes of span bounds in a `Wait` call. Encoding makes those of a feed an eighth longer, plus padding.
const WAIT_SPAN_BYTES_MAX: usize = 2 * SPAN_BYTES_MAX;

/// Serves `cribwork.feed.Changes`.
pub(crate) struct ChangeSource {
    pub(crate) parts: Arc<FeedParts>,
    arrivals: Arrivals,
    old_locks: Arc<OldLocks>,
    scans: Arc<Semaphore>,
}

impl ChangeSource {
    pub(crate) fn new(parts: Arc<FeedParts>) -> Arc<Self> {
        let (old_locks, scans) =
            (OldLocks::new(parts.clone()), Arc::new(Semaphore::new(SCANS_MAX)));
        Arc::new(Self { parts, arrivals: Arrivals::default(), old_locks, scans })
    }

    pub(crate) async fn wait(
        &self,
        request: wire::WaitRequest,
    ) -> Result<wire::WaitResponse, ServerError> {
        let bytes: usize = request.spans.iter().map(|span| span.start.len() + span.end.len()).sum();
        if request.spans.len() > SPANS_MAX || bytes > WAIT_SPAN_BYTES_MAX {
            return Err(ServerError::Invalid(
                "the request has more spans than a feed can".to_owned(),
            ));
        }
        // Copied, or the spans would keep the whole request in memory.
        let copy = |span: &wire::Span| KeyRange::new(span.start.to_vec(), span.end.to_vec());
        let (spans, after) = (request.spans.iter().map(copy).collect(), Timestamp(request.after));
        drop(request);
        let changed = self.parts.multi.journal_changed(spans, after);
        let changed =
            self.parts.runtime.timeout(WAIT_MAX, self.parts.stop.run_until_cancelled(changed));
        Ok(wire::WaitResponse { changed: matches!(changed.await, Ok(Some(()))) })
    }

    /// Runs a scan on the blocking pool. It counts against [`SCANS_MAX`] until it ends, even if the caller has gone.
    async fn read_disk<T: Send + 'static>(
        &self,
        scan: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ServerError> {
        let permit = self.scans.clone().acquire_owned().await.map_err(|_| ServerError::Shutdown)?;
        let scan = move || {
            let _permit = permit;
            scan()
        };
        Ok(self.parts.runtime.blocking(scan).await)
    }
}

pub(crate) fn span_set(spans: Vec<wire::Span>) -> SpanSet {
    spans.into_iter().map(KeyRange::from).collect()
}

pub(crate) fn wire_spans(spans: &SpanSet) -> Vec<wire::Span> {
    spans.spans().iter().cloned().map(Into::into).collect()
}

fn wire_change((change, deadline): (Change, Option<Timestamp>)) -> wire::Change {
    wire::Change {
        deadline_ms: deadline.map_or(0, Timestamp::physical_ms),
        key: change.key,
        deleted: change.value.is_none(),
        value: change.value.unwrap_or_default(),
        start_ts: change.start_ts.get(),
        commit_ts: change.commit_ts.get(),
        last: false,
    }
}

/// Fails unless a range still has every change of `spans` above `from`. They lie within it, and `history` is theirs.
fn check_history(history: &History, spans: &SpanSet, from: Timestamp) -> Result<(), ServerError> {
    if from < history.safe_point && !mutant!("feed-below-safe-point") {
        return Err(FeedError::TooOld { position: from, safe_point: history.safe_point }.into());
    }
    match history.destroyed.as_deref() {
        Some(Destroyed { ts, span }) if from < *ts && !mutant!("feed-passes-destroyed") => {
            // The rest of the span may be another user's.
            let span = spans.clip(span).next().unwrap_or_default();
            let [start, end] = [span.start, span.end].map(|it| key::user_bound(&it));
            Err(FeedError::Destroyed { keys: KeyRange::new(start, end), ts: *ts, position: from }
                .into())
        }
        _ => Ok(()),
    }
}
