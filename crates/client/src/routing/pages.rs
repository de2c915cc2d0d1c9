//! Reads that exceed one response, raw or transactional: scans are paged, and batch gets are split.
//!
//! A store rejects a response that is too large. It never truncates one, because clients take a short response to mean
//! the end of the data. So a scan estimates from earlier rows how many will fit, and halves that number after a
//! rejection. A batch get cannot estimate value sizes from keys, so it starts with all keys.
//!
//! A page whose request times out may have taken the store too long to read, so the scan asks for fewer rows.

use bytes::Bytes;
use cribwork_router::Route;
use cribwork_types::KeyRange;
use cribwork_types::limits::SCAN_LIMIT_MAX;

use crate::ClientError;
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::request::RangeRequest;
use crate::routing::send::{Item, REQUEST_BYTES_MAX};

/// Rows in the first page, when their size is still unknown.
const FIRST_PAGE_ROWS: u32 = 1024;
/// Target size of a page in bytes. A response may be four times as large, which allows for varying row sizes.
const PAGE_BYTES: usize = 4 << 20;

/// A key and its value.
pub type KvPair = (Bytes, Bytes);

/// What a scan reads its pages from: the raw API, a snapshot, or a transaction.
pub(crate) trait PageSource: Sync {
    /// One row of a page.
    type Row: Send;

    /// Starts a call with the client's timeout.
    fn start_call(&self) -> Call;

    /// Reads at most `limit` rows at the position of `pages`, and advances it. A page may be empty before the end of
    /// the scan, because a range may have no rows.
    fn read_page(
        &self,
        call: &mut Call,
        pages: &mut Pages,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<Self::Row>, ClientError>> + Send;
}

/// The position and page size of a scan.
#[derive(Clone)]
pub(crate) struct Pages {
    /// The user keys that remain to be scanned.
    rest: KeyRange,
    /// True if none remain. An empty bound means unbounded, so `rest` alone cannot express this.
    done: bool,
    reverse: bool,
    /// True if values are omitted.
    pub(crate) keys_only: bool,
    /// Most rows in a page; at least one.
    rows_max: u32,
    /// True if `rows_max` doubles after each full page.
    grows: bool,
    /// Most rows that a store reads in time. It falls after a timeout, and rises slowly with each page.
    rows_in_time: u32,
    rows: u32,
    /// Of the transactional values in the last page that expire, in Unix milliseconds.
    pub(crate) deadlines: std::collections::BTreeMap<Bytes, u64>,
}

impl Pages {
    /// Starts a scan of `span`.
    pub(crate) fn new(span: KeyRange, reverse: bool) -> Self {
        let (done, rows) = (span.is_empty(), FIRST_PAGE_ROWS);
        Self {
            rest: span,
            done,
            reverse,
            keys_only: false,
            rows_max: SCAN_LIMIT_MAX,
            grows: false,
            rows_in_time: SCAN_LIMIT_MAX,
            rows,
            deadlines: Default::default(),
        }
    }

    /// The deadline of `key` in the last page; 0 if it has none.
    pub(crate) fn deadline_ms(&self, key: &[u8]) -> u64 {
        self.deadlines.get(key).copied().unwrap_or(0)
    }

    /// Limits every page to `rows` rows, but at least one.
    pub(crate) fn limit_rows(&mut self, rows: u32) {
        self.rows_max = rows.max(1);
    }

    /// Limits the first page to `rows` rows. Later pages grow, because a transaction's deletions may hide many rows.
    pub(crate) fn expect_rows(&mut self, rows: u32) {
        self.limit_rows(rows);
        self.grows = true;
    }

    /// Reads the next page that is not empty; `None` at the end. Each page has its own timeout.
    pub(crate) async fn next_page<S: PageSource>(
        &mut self,
        source: &S,
    ) -> Result<Option<Vec<S::Row>>, ClientError> {
        while self.rest().is_some() {
            let mut call = source.start_call();
            let rows = source.read_page(&mut call, self, SCAN_LIMIT_MAX).await?;
            if !rows.is_empty() {
                return Ok(Some(rows));
            }
        }
        Ok(None)
    }

    /// Reads up to `limit` rows within `call`, from as many pages as that takes.
    pub(crate) async fn collect<S: PageSource>(
        mut self,
        source: &S,
        mut call: Call,
        limit: u32,
    ) -> Result<Vec<S::Row>, ClientError> {
        let mut rows = Vec::new();
        while rows.len() < limit as usize && self.rest().is_some() {
            let left = limit - rows.len() as u32;
            rows.extend(source.read_page(&mut call, &mut self, left).await?);
        }
        Ok(rows)
    }

    pub(crate) fn is_reverse(&self) -> bool {
        self.reverse
    }

    /// Returns the remaining span; `None` at the end.
    pub(crate) fn rest(&self) -> Option<&KeyRange> {
        (!self.done).then_some(&self.rest)
    }

    /// Returns how many rows to request if the caller wants `wanted`.
    pub(crate) fn rows(&self, wanted: u32) -> u32 {
        self.rows.min(self.rows_max).min(self.rows_in_time).min(wanted)
    }

    /// Returns the range that contains the next rows. `encode` turns a user key into a route key.
    pub(crate) async fn route(
        &self,
        core: &Core,
        call: &mut Call,
        encode: fn(&[u8]) -> Bytes,
    ) -> Result<Route, ClientError> {
        match self.reverse {
            false => core.route(call, &encode(&self.rest.start)).await,
            true if self.rest.end.is_empty() => core.route(call, &above_all()).await,
            true => core.route_below(call, &encode(&self.rest.end)).await,
        }
    }

    /// Sends a request for `asked` rows once. Returns `None` if the caller must build another one.
    pub(crate) async fn request<R: RangeRequest>(
        &mut self,
        core: &Core,
        call: &mut Call,
        route: &Route,
        asked: u32,
        request: R,
    ) -> Result<Option<R::Response>, ClientError> {
        let reason = match core.attempt(call, route, request).await {
            Ok(Ok(response)) => return Ok(Some(response)),
            Ok(Err(reason)) => reason,
            // TiKV sends a response of any size, which this client may refuse.
            Err(error) => return self.halve(asked, error).map(|()| None),
        };
        if reason.is_overdue {
            self.rows_in_time = (asked / 4).max(1);
        }
        call.pause(&*core.runtime, vec![reason]).await.map(|()| None)
    }

    /// Returns to the position of `earlier`, but keeps the page size.
    pub(crate) fn rewind(&mut self, earlier: Self) {
        (self.rest, self.done) = (earlier.rest, earlier.done);
    }

    /// Advances past `found`, the result of requesting `asked` rows from the part of the remaining span inside `range`
    /// (user keys).
    pub(crate) fn advance(&mut self, asked: u32, found: &[KvPair], range: &KeyRange) {
        let last = found.last().filter(|_| found.len() >= asked as usize);
        if self.grows && last.is_some() {
            self.rows_max = self.rows_max.max(asked.saturating_mul(2));
        }
        self.rows_in_time = (self.rows_in_time + self.rows_in_time / 8 + 1).min(SCAN_LIMIT_MAX);
        let bound = match (last, self.reverse) {
            (Some((key, _)), false) => successor(key),
            (Some((key, _)), true) => key.clone(),
            (None, false) => range.end.clone(),
            (None, true) => range.start.clone(),
        };
        // An empty bound is the end of the keyspace in either direction.
        self.done |= bound.is_empty();
        match self.reverse {
            false => self.rest.start = bound,
            true => self.rest.end = bound,
        }
        self.done |= self.rest.is_empty();
        if !found.is_empty() {
            let bytes: usize = found.iter().map(|(key, value)| key.len() + value.len()).sum();
            let fit = PAGE_BYTES / (bytes / found.len() + 1);
            self.rows = (fit as u32).clamp(1, SCAN_LIMIT_MAX);
        }
    }

    /// Halves the page size after a request for `asked` rows failed with `error`.
    ///
    /// # Errors
    /// `error`, if a smaller page would not help.
    pub(crate) fn halve(&mut self, asked: u32, error: ClientError) -> Result<(), ClientError> {
        if !error.is_response_too_large() || asked < 2 {
            return Err(error);
        }
        self.rows = asked / 2;
        Ok(())
    }
}

/// One key of a batch get.
#[derive(Clone)]
pub(crate) struct BatchKey<K> {
    pub(crate) key: K,
    /// The minimum size that this key counts as. A larger weight puts fewer keys into one request.
    weight: usize,
}

impl<K> BatchKey<K> {
    pub(crate) fn new(key: K) -> Self {
        Self { key, weight: 0 }
    }
}

impl<K: Item> Item for BatchKey<K> {
    fn route_key(&self) -> Bytes {
        self.key.route_key()
    }

    fn size_bytes(&self) -> usize {
        self.key.size_bytes().max(self.weight)
    }
}

/// Reweights the keys of a request that failed with `error`, so that at most half of them fit into one request.
///
/// # Errors
/// `error`, if a smaller request would not help.
pub(crate) fn halved<K>(
    mut keys: Vec<BatchKey<K>>,
    error: ClientError,
) -> Result<Vec<BatchKey<K>>, ClientError> {
    if !error.is_response_too_large() || keys.len() < 2 {
        return Err(error);
    }
    let weight = REQUEST_BYTES_MAX.div_ceil(keys.len().div_ceil(2));
    keys.iter_mut().for_each(|key| key.weight = key.weight.max(weight));
    Ok(keys)
}

/// Returns a key above every range bound, which therefore routes to the last range.
fn above_all() -> Bytes {
    Bytes::from_static(&[0xFF; 24])
}

/// Returns the smallest key greater than `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next.into()
}

#[cfg(test)]
mod tests {
    use cribwork_types::limits::ANSWER_TOO_LARGE;

    use super::*;

    fn rows(key: &'static str, count: usize, bytes: usize) -> Vec<KvPair> {
        vec![(Bytes::from_static(key.as_bytes()), Bytes::from(vec![0; bytes])); count]
    }

    #[test]
    fn a_page_is_as_long_as_its_rows_allow() {
        let mut pages = Pages::new(KeyRange::all(), false);
        assert_eq!((pages.rows(7), pages.rows(u32::MAX)), (7, FIRST_PAGE_ROWS));
        let range = KeyRange::new("", "m");
        pages.advance(3, &rows("a", 3, 1 << 20), &range);
        assert_eq!((pages.rows(100), pages.rest()), (3, Some(&KeyRange::new("a\0", ""))));
        pages.advance(3, &rows("b", 1, 6 << 20), &range);
        assert_eq!((pages.rows(100), pages.rest()), (1, Some(&KeyRange::new("m", ""))));
        pages.advance(1, &rows("n", 1, 0), &range);
        assert_eq!(pages.rows(u32::MAX), SCAN_LIMIT_MAX);
    }

    #[test]
    fn a_scan_ends_at_either_end() {
        let span = || KeyRange::new("b", "x");
        let mut up = Pages::new(span(), false);
        up.advance(9, &[], &KeyRange::new("a", "x"));
        assert_eq!(up.rest(), None);
        let mut down = Pages::new(span(), true);
        down.advance(1, &rows("c", 1, 0), &KeyRange::all());
        assert_eq!(down.rest(), Some(&KeyRange::new("b", "c")));
        down.advance(1, &[], &KeyRange::all());
        assert_eq!(down.rest(), None, "there is nothing below the first range");
        assert_eq!(Pages::new(KeyRange::new("x", "b"), false).rest(), None);
    }

    #[test]
    fn only_oversized_pages_of_several_rows_are_halved() {
        let too_large = || ClientError::server(format!("{ANSWER_TOO_LARGE}1 byte"));
        let mut pages = Pages::new(KeyRange::all(), false);
        assert_eq!((pages.halve(9, too_large()), pages.rows(100)), (Ok(()), 4));
        assert_eq!(pages.halve(1, too_large()), Err(too_large()));
        assert_eq!(pages.halve(9, ClientError::Finished), Err(ClientError::Finished));
    }
}
