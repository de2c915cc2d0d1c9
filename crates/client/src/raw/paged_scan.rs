//! Raw scans of any length, one page at a time.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};

use super::RawClient;
use crate::ClientError;
use crate::routing::call::Call;
use crate::routing::pages::{KvPair, PageSource, Pages};

/// The `request_source` of a scan that asks for TTLs. A store that supports it sets each row's `commit_ts` to its TTL
/// in seconds plus one.
const WITH_TTL: &str = "cribwork-with-ttl";
/// Most concurrent requests for the TTLs of single keys.
const TTL_REQUESTS_MAX: usize = 64;

/// A key, its value, and the time until it expires (zero: never).
pub type RawRow = (Bytes, Bytes, Duration);

/// A paged scan of raw keys. It holds one page of at most 16 MiB in memory. It is not a snapshot: each page is read
/// when it is requested.
pub struct RawPagedScan {
    raw: RawClient,
    pages: Pages,
}

impl RawPagedScan {
    pub(super) fn new(raw: RawClient, pages: Pages) -> Self {
        Self { raw, pages }
    }

    /// Omits the values: stores do not send them, and every returned value is empty.
    pub fn keys_only(mut self) -> Self {
        self.pages.keys_only = true;
        self
    }

    /// Requests at most `rows` rows at a time. Use it if only the first few rows are needed.
    pub fn page_rows(mut self, rows: u32) -> Self {
        self.pages.limit_rows(rows);
        self
    }

    /// Returns the next page, which has at least one row; `None` at the end. Each page has its own timeout.
    /// Cancelling this call loses nothing.
    ///
    /// # Errors
    /// As [`RawClient::scan`]; the scan can continue where it stopped.
    pub async fn next(&mut self) -> Result<Option<Vec<KvPair>>, ClientError> {
        self.pages.next_page(&self.raw).await
    }

    /// As [`Self::next`], with the TTL of each row. If a store does not send TTLs with the rows, this takes one more
    /// request per key and omits keys that are gone by then, so a page may be empty.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub async fn next_with_ttl(&mut self) -> Result<Option<Vec<RawRow>>, ClientError> {
        // The scan advances only once the rows have their TTLs, because the caller may cancel the lookups.
        let mut advanced = self.pages.clone();
        let rows = self.page_with_ttl(&mut advanced).await;
        if rows.is_err() {
            advanced.rewind(self.pages.clone());
        }
        self.pages = advanced;
        rows
    }

    async fn page_with_ttl(&self, pages: &mut Pages) -> Result<Option<Vec<RawRow>>, ClientError> {
        let Some(rows) = pages.next_page(&WithTtl(&self.raw)).await? else {
            return Ok(None);
        };
        let lookups: Vec<_> =
            rows.into_iter().map(|(row, stamp)| with_ttl(&self.raw, row, stamp)).collect();
        let rows: Vec<_> =
            futures_util::stream::iter(lookups).buffered(TTL_REQUESTS_MAX).try_collect().await?;
        Ok(Some(rows.into_iter().flatten().collect()))
    }
}

/// Reads raw rows together with their `commit_ts` field, which carries the TTL.
struct WithTtl<'r>(&'r RawClient);

impl PageSource for WithTtl<'_> {
    type Row = (KvPair, u64);

    fn start_call(&self) -> Call {
        self.0.start_call()
    }

    async fn read_page(
        &self,
        call: &mut Call,
        pages: &mut Pages,
        limit: u32,
    ) -> Result<Vec<Self::Row>, ClientError> {
        let (rows, stamps) = self.0.page(call, pages, limit, WITH_TTL).await?;
        Ok(rows.into_iter().zip(stamps).collect())
    }
}

/// `stamp` is the TTL plus one, or zero if the store did not send it.
async fn with_ttl(
    raw: &RawClient,
    (key, value): KvPair,
    stamp: u64,
) -> Result<Option<RawRow>, ClientError> {
    let ttl = match stamp.checked_sub(1) {
        Some(seconds) => Some(Duration::from_secs(seconds)),
        None => Box::pin(raw.get_ttl(key.clone())).await?,
    };
    Ok(ttl.map(|ttl| (key, value, ttl)))
}
