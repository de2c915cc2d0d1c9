//! Transactional scans of any length, one page at a time.

use cribwork_types::KeyRange;

use super::snapshot::Snapshot;
use super::transaction::Transaction;
use crate::ClientError;
use crate::routing::call::Call;
use crate::routing::pages::{KvPair, PageSource, Pages};

/// A paged scan of a snapshot or a transaction. It holds one page of a few MiB in memory, however many rows there are.
pub struct PagedScan {
    snapshot: Snapshot,
    pages: Pages,
    /// The transaction whose buffered writes are applied to the snapshot.
    writer: Option<Transaction>,
}

impl PagedScan {
    pub(super) fn new(snapshot: Snapshot, pages: Pages) -> Self {
        Self { snapshot, pages, writer: None }
    }

    /// Includes the buffered writes of `writer`, which owns the snapshot.
    pub(super) fn seen_by(self, writer: Transaction) -> Self {
        Self { writer: Some(writer), ..self }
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

    /// When the stored value of `key` in the last page expires, in Unix milliseconds; 0 if it does not.
    #[doc(hidden)]
    pub fn deadline_ms(&self, key: &[u8]) -> u64 {
        self.pages.deadline_ms(key)
    }

    /// Returns the next page, which has at least one row; `None` at the end. Each page has its own timeout.
    /// Cancelling this call loses nothing.
    ///
    /// # Errors
    /// As [`Snapshot::scan`]; the scan can continue where it stopped. [`ClientError::Finished`] if the scan belongs to
    /// a transaction that has ended.
    pub async fn next(&mut self) -> Result<Option<Vec<KvPair>>, ClientError> {
        match &self.writer {
            None => self.pages.next_page(&self.snapshot).await,
            Some(writer) => writer.next_page(&mut self.pages).await,
        }
    }
}

impl Transaction {
    /// Reads the next page of a scan in either direction.
    pub(crate) async fn next_page(
        &self,
        pages: &mut Pages,
    ) -> Result<Option<Vec<KvPair>>, ClientError> {
        pages.next_page(&WithWrites(self)).await
    }
}

/// Reads a snapshot with a transaction's buffered writes applied. Those may add rows beyond `limit`.
struct WithWrites<'t>(&'t Transaction);

impl PageSource for WithWrites<'_> {
    type Row = KvPair;

    fn start_call(&self) -> Call {
        self.0.snapshot.start_call()
    }

    async fn read_page(
        &self,
        call: &mut Call,
        pages: &mut Pages,
        limit: u32,
    ) -> Result<Vec<KvPair>, ClientError> {
        let Some(rest) = pages.rest().cloned() else { return Ok(Vec::new()) };
        let part = self.0.page_of(&rest, pages.is_reverse());
        let rows = self.0.snapshot.page(call, pages, limit, &part).await?;
        let read = match pages.rest() {
            None => rest,
            Some(left) if pages.is_reverse() => KeyRange { start: left.end.clone(), ..rest },
            Some(left) => KeyRange { end: left.start.clone(), ..rest },
        };
        let mut rows = self.0.overlay_page(read, rows, pages.is_reverse())?;
        if pages.keys_only {
            rows.iter_mut().for_each(|(_, value)| value.clear());
        }
        Ok(rows)
    }
}
