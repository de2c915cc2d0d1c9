//! Reads and writes one of the two clusters, with only the calls that client-go makes too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use cribwork_client::bulk::{BulkRow, BulkWriter, Expiry, Retry};
use cribwork_client::{Client, ClientError, KvPair, RawClient};
use cribwork_types::{KeyRange, Runtime, Timestamp};

use super::CopyOptions;
use super::rows::Entry;
use crate::TransferError;

/// The name of the other cluster in messages.
pub(super) const TIKV: &str = "TiKV";
/// TiKV does not limit the size of a response, so pages start small, and grow towards [`PAGE_BYTES`].
const FIRST_PAGE_ROWS: u32 = 4;
const PAGE_ROWS_MAX: usize = 1024;
const PAGE_BYTES: usize = 2 << 20;

pub(super) type Rows = BTreeMap<Bytes, Entry>;

/// One of the two clusters.
pub struct Side {
    /// For messages.
    pub(super) name: &'static str,
    /// Tells it from every other cluster and keyspace.
    pub(super) id: String,
    pub(super) client: Client,
    /// The timestamp of transactional reads; `None` for the newest.
    pub(super) snapshot: Option<Timestamp>,
    /// False for a TiKV that must not be asked for a TTL.
    pub(super) has_ttls: bool,
    /// `None` for transactional keys.
    raw: Option<RawClient>,
    family: &'static str,
    runtime: Arc<dyn Runtime>,
    page_rows: AtomicU32,
}

pub(super) fn bytes_of(rows: &Rows) -> usize {
    rows.iter().map(|(key, entry)| key.len() + entry.value.len()).sum()
}

/// Names the cluster in the failure.
pub(super) fn failure(name: &str, error: ClientError) -> TransferError {
    let mut failure = TransferError::from(error);
    if name == TIKV && failure.code().starts_with("CW-TLS-") {
        let hint =
            "check --tikv-cacert, --tikv-cert and --tikv-key, and the names in TiKV's certificates";
        failure.hint = Some(hint.to_owned());
    }
    if name == TIKV && failure.message.contains("ApiVersionNotMatched") {
        let hint =
            "a TiKV with TTLs has only raw keys, so pass --raw; with API V2, pass --tikv-keyspace";
        failure.hint = Some(hint.to_owned());
    }
    // With API V2, TiKV accepts transactions outside a keyspace only on TiDB's keys.
    if name == TIKV && failure.message.contains("InvalidKeyRangeMode") {
        let hint = "TiKV runs with API V2, so pass --tikv-keyspace NAME, usually DEFAULT";
        failure.hint = Some(hint.to_owned());
    }
    TransferError { message: format!("{name}: {}", failure.message), ..failure }
}

impl Side {
    pub async fn new(
        runtime: &Arc<dyn Runtime>,
        name: &'static str,
        client: Client,
        keyspace: Option<&str>,
        flags: &CopyOptions,
    ) -> Result<Self, TransferError> {
        let client = client.with_low_priority();
        let cluster = client.cluster_id().await.map_err(|it| failure(name, it))?;
        // TiKV's API V2 refuses every name of a column family.
        let family = Some(flags.cf.name()).filter(|it| *it != "default").unwrap_or_default();
        Ok(Self {
            name,
            id: format!("{cluster}/{}", keyspace.unwrap_or_default()),
            raw: flags.raw.then(|| client.raw().with_cf(family)),
            family,
            client,
            snapshot: None,
            has_ttls: true,
            runtime: runtime.clone(),
            page_rows: AtomicU32::new(FIRST_PAGE_ROWS),
        })
    }

    pub(super) async fn has_keys(&self, span: &KeyRange) -> Result<bool, TransferError> {
        Ok(!self.page(span).await?.is_empty())
    }

    /// True if one attempt shows that `span` has no keys.
    pub(super) async fn is_known_empty(&self, span: &KeyRange) -> bool {
        self.try_page(span, 1).await.is_ok_and(|rows| rows.is_empty())
    }

    /// The first rows of `span`; none only if it has none.
    pub(super) async fn page(&self, span: &KeyRange) -> Result<Rows, TransferError> {
        let limit = self.page_rows.load(Ordering::Relaxed);
        // The cause of a failure may be a response that is too large.
        let rows = match self.try_page(span, limit).await {
            Ok(rows) => rows,
            Err(_) => Retry::new(&*self.runtime)
                .reporting(|error| tracing::warn!(%error, cluster = self.name, "retrying"))
                .run(|| self.try_page(span, FIRST_PAGE_ROWS))
                .await
                .map_err(|it| failure(self.name, it))?,
        };
        if let Some(row_bytes) = bytes_of(&rows).checked_div(rows.len()) {
            let fitting =
                (PAGE_BYTES / (row_bytes + 1)).clamp(1, PAGE_ROWS_MAX.min(rows.len() * 8));
            self.page_rows.store(fitting as u32, Ordering::Relaxed);
        }
        Ok(rows)
    }

    async fn try_page(&self, span: &KeyRange, limit: u32) -> Result<Rows, ClientError> {
        let permanent = |pairs: Option<Vec<KvPair>>| {
            pairs
                .into_iter()
                .flatten()
                .map(|(key, value)| (key, Entry { value, expires: None, has_deadline: false }))
                .collect()
        };
        let Some(raw) = &self.raw else {
            let ts = match self.snapshot {
                Some(ts) => ts,
                None => self.client.timestamp().await?,
            };
            let mut scan = self.client.snapshot(ts).scan_pages(span.clone()).page_rows(limit);
            let mut rows: Rows = permanent(scan.next().await?);
            rows.iter_mut().for_each(|(key, it)| it.has_deadline = scan.deadline_ms(key) != 0);
            return Ok(rows);
        };
        let mut scan = raw.scan_pages(span.clone()).page_rows(limit);
        if !self.has_ttls {
            return scan.next().await.map(permanent);
        }
        let mut rows = Rows::new();
        // A page is empty if all its keys expire while their TTLs are read.
        while rows.is_empty()
            && let Some(page) = scan.next_with_ttl().await?
        {
            let now = self.runtime.now();
            for (key, value, ttl) in page {
                rows.insert(
                    key,
                    Entry {
                        value,
                        expires: (!ttl.is_zero()).then(|| now.saturating_add(ttl)),
                        has_deadline: false,
                    },
                );
            }
        }
        Ok(rows)
    }

    pub(super) async fn write(&self, puts: &Rows, deletes: &Rows) -> Result<(), TransferError> {
        let row =
            |key: &Bytes| BulkRow { key: key.clone(), family: self.family, ..Default::default() };
        let put = |(key, entry): (_, &Entry)| BulkRow {
            value: Some(entry.value.clone()),
            expiry: entry.expires.map_or(Expiry::Never, Expiry::At),
            ..row(key)
        };
        let rows: Vec<_> = puts.iter().map(put).chain(deletes.keys().map(row)).collect();
        let written = BulkWriter::new(&self.client, self.raw.is_some()).write(&rows).await;
        let how = "then run the command again to resume";
        written.map_err(|error| failure(self.name, error.into()).resumable(how))
    }
}
