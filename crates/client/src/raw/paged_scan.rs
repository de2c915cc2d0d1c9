//! Raw scans of any length, a page at a time.

use std::time::Duration;

use bytes::Bytes;
use cribwork_types::limits::SCAN_LIMIT_MAX;
use futures::{StreamExt, TryStreamExt};

use super::{KvPair, RawClient};
use crate::ClientError;
use crate::pages::Pages;
use crate::request::Effect;

/// The `request_source` of a scan that wants TTLs. A store that knows it sets each row's `commit_ts` to its TTL in
/// seconds plus one.
const WITH_TTL: &str = "cribwork-with-ttl";
/// Requests for single TTLs that are in flight at once.
const TTL_REQUESTS_MAX: usize = 64;

/// A key, its value, and the time until it expires (zero: never).
pub type RawRow = (Bytes, Bytes, Duration);

/// A walk over raw keys. It holds one page of at most 16 MiB. It is not a snapshot: each page is read when it is asked
/// for.
pub struct RawWalk {
    raw: RawClient,
    pages: Pages,
}

impl RawWalk {
    pub(super) fn new(raw: RawClient, pages: Pages) -> Self {
        Self { raw, pages }
    }

    /// The same without values: all are empty, and stores do not send them.
    pub fn keys_only(mut self) -> Self {
        self.pages.keys_only = true;
        self
    }

    /// The same, asking stores for at most `rows` at a time: for a caller that needs only the first few.
    pub fn page_rows(mut self, rows: u32) -> Self {
        self.pages.rows_max = rows.max(1);
        self
    }

    /// The next rows, at least one; `None` at the end. Each page has its own timeout.
    ///
    /// # Errors
    /// As [`RawClient::scan`]; the walk can continue where it was.
    pub async fn next(&mut self) -> Result<Option<Vec<KvPair>>, ClientError> {
        Ok(self.page("").await?.map(|(rows, _)| rows))
    }

    /// As [`Self::next`], with the TTL of each row. If a store does not send TTLs with the rows, this takes one more
    /// request for each key, and leaves out keys that are gone by then, so a page may be empty.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub async fn next_with_ttl(&mut self) -> Result<Option<Vec<RawRow>>, ClientError> {
        let before = self.pages.clone();
        let rows = self.page_with_ttl().await;
        if rows.is_err() {
            self.pages = before;
        }
        rows
    }

    async fn page_with_ttl(&mut self) -> Result<Option<Vec<RawRow>>, ClientError> {
        let Some((rows, stamps)) = self.page(WITH_TTL).await? else {
            return Ok(None);
        };
        let rows = rows.into_iter().zip(stamps);
        let lookups: Vec<_> = rows.map(|(row, stamp)| with_ttl(&self.raw, row, stamp)).collect();
        let rows: Vec<_> =
            futures::stream::iter(lookups).buffered(TTL_REQUESTS_MAX).try_collect().await?;
        Ok(Some(rows.into_iter().flatten().collect()))
    }

    async fn page(&mut self, source: &str) -> Result<Option<(Vec<KvPair>, Vec<u64>)>, ClientError> {
        while self.pages.rest().is_some() {
            let mut call = self.raw.core.call("raw scan", Effect::Read);
            let page = self.raw.page(&mut call, &mut self.pages, SCAN_LIMIT_MAX, source).await?;
            if !page.0.is_empty() {
                return Ok(Some(page));
            }
        }
        Ok(None)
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
