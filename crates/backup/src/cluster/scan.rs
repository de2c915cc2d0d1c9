//! Reads a span of one keyspace, page by page.

use cribwork_client::bulk::Retry;
use cribwork_client::{ClientError, KvPair, PagedScan, RawPagedScan};
use cribwork_types::{KeyRange, Timestamp};

use super::{Cluster, RESTORE_KEY};
use crate::error::BackupError;
use crate::format::{KeyKind, Row};

/// A scan of transactional keys at one timestamp, or of the current raw keys.
pub(crate) struct Scan<'c> {
    cluster: &'c Cluster,
    ts: Timestamp,
    /// `None` only while the page size is being changed.
    pages: Option<Pages>,
    /// The wanted size of a page; `None` for the client's default.
    page_bytes: Option<u64>,
}

enum Pages {
    Txn(PagedScan),
    Raw(RawPagedScan),
}

impl Cluster {
    /// Shortens `span` to end after its last raw key; `None` if it has none. Without that, a scan could follow appended
    /// keys forever. A span of transactional keys stays as it is.
    pub(crate) async fn occupied_part(
        &self,
        keyspace: KeyKind,
        span: &KeyRange,
    ) -> Result<Option<KeyRange>, ClientError> {
        let Some(family) = keyspace.family() else { return Ok(Some(span.clone())) };
        let raw = &self.client.raw().with_cf(family);
        let find_last = || async move {
            raw.reverse_scan_pages(span.clone()).keys_only().page_rows(1).next().await
        };
        let last = self.retry(find_last).await?.and_then(|page| page.into_iter().next());
        Ok(last.map(|(key, _)| KeyRange::new(span.start.clone(), [&key[..], &[0]].concat())))
    }
}

impl<'c> Scan<'c> {
    pub(crate) fn new(
        cluster: &'c Cluster,
        keyspace: KeyKind,
        span: KeyRange,
        ts: Timestamp,
    ) -> Self {
        let pages = match keyspace.family() {
            None => Pages::Txn(cluster.client.snapshot(ts).scan_pages(span)),
            Some(family) => Pages::Raw(cluster.client.raw().with_cf(family).scan_pages(span)),
        };
        Self { cluster, ts, pages: Some(pages), page_bytes: None }
    }

    /// Starts with a page of one row, and then aims at pages of `page_bytes`.
    pub(crate) fn with_page_bytes(mut self, page_bytes: Option<u64>) -> Self {
        self.page_bytes = page_bytes;
        if page_bytes.is_some() {
            self.limit_rows(1);
        }
        self
    }

    /// Returns the next rows, of which there is at least one; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Row>>, BackupError> {
        let mut retry = Retry::new(&*self.cluster.runtime);
        loop {
            let error = match self.page().await {
                Ok(Some(rows)) if rows.is_empty() => continue,
                Ok(rows) => return Ok(rows.inspect(|rows| self.adjust(rows))),
                Err(error) => error,
            };
            let waited = match error.destroyed_at() {
                Some(_) => Err(error),
                None => retry.wait(error).await,
            };
            if let Err(error) = waited {
                return Err(self.cluster.read_failure(self.ts, error).await);
            }
        }
    }

    async fn page(&mut self) -> Result<Option<Vec<Row>>, ClientError> {
        match &mut self.pages {
            None => Ok(None),
            Some(Pages::Txn(pages)) => Ok(pages.next().await?.map(|pairs| {
                let pairs = pairs.into_iter().filter(|(key, _)| key != RESTORE_KEY);
                let row = |(key, value): KvPair| {
                    let deadline_ms = Some(pages.deadline_ms(&key)).filter(|ms| *ms != 0);
                    Row { deadline_ms, ..Row::new(key, value) }
                };
                pairs.map(row).collect()
            })),
            Some(Pages::Raw(pages)) => {
                // The time comes first: if it failed after the page was read, a retry would skip that page.
                let (asked, runtime) =
                    (self.cluster.client.timestamp().await?, &self.cluster.runtime);
                let started = runtime.now();
                let Some(rows) = pages.next_with_ttl().await? else { return Ok(None) };
                let now_ms = asked.physical_ms() + (runtime.now() - started).as_millis() as u64;
                let rows = rows.into_iter().map(|(key, value, ttl)| {
                    let expires_s = (now_ms / 1000).saturating_add(ttl.as_secs());
                    Row { expires_s: (!ttl.is_zero()).then_some(expires_s), ..Row::new(key, value) }
                });
                Ok(Some(rows.collect()))
            }
        }
    }

    /// Sizes the next page by the rows of the last one.
    fn adjust(&mut self, rows: &[Row]) {
        if let Some(page_bytes) = self.page_bytes {
            let row_bytes = rows.iter().map(Row::bytes).sum::<u64>() / rows.len() as u64;
            self.limit_rows(u32::try_from(page_bytes / row_bytes.max(1)).unwrap_or(u32::MAX));
        }
    }

    fn limit_rows(&mut self, rows: u32) {
        self.pages = self.pages.take().map(|pages| match pages {
            Pages::Txn(pages) => Pages::Txn(pages.page_rows(rows)),
            Pages::Raw(pages) => Pages::Raw(pages.page_rows(rows)),
        });
    }
}
