//! Scans of any length, a page at a time.

use cribwork_types::KeyRange;
use cribwork_types::limits::SCAN_LIMIT_MAX;

use super::snapshot::Snapshot;
use super::transaction::Transaction;
use crate::ClientError;
use crate::pages::Pages;
use crate::raw::KvPair;

/// A walk over the rows of a snapshot, or over what a transaction sees, in order. However many there are, it holds one
/// page of them: a few MiB.
pub struct RowsWalk {
    snapshot: Snapshot,
    pages: Pages,
    /// Whose writes are laid over the snapshot.
    writer: Option<Transaction>,
}

impl RowsWalk {
    pub(super) fn new(snapshot: Snapshot, pages: Pages) -> Self {
        Self { snapshot, pages, writer: None }
    }

    /// The same as `writer` sees it, whose snapshot it is.
    pub(super) fn seen_by(self, writer: Transaction) -> Self {
        Self { writer: Some(writer), ..self }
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

    /// The next rows, at least one; `None` at the end. Each page is a call of its own, as far as time limits go.
    ///
    /// # Errors
    /// As [`Snapshot::scan`]; the walk can go on where it was. [`ClientError::Finished`] if it is that of a transaction
    /// which is over.
    pub async fn next(&mut self) -> Result<Option<Vec<KvPair>>, ClientError> {
        while let Some(rest) = self.pages.rest().cloned() {
            let part = match &self.writer {
                None => KeyRange::all(),
                Some(writer) => writer.page_of(&rest),
            };
            let mut call = self.snapshot.scan_call();
            let page = self.snapshot.page(&mut call, &mut self.pages, SCAN_LIMIT_MAX, &part);
            let mut rows = page.await?;
            if let Some(writer) = &self.writer {
                let end = self.pages.rest().map_or(rest.end, |left| left.start.clone());
                rows = writer.sees(KeyRange { start: rest.start, end }, rows)?;
                if self.pages.keys_only {
                    rows.iter_mut().for_each(|(_, value)| value.clear());
                }
            }
            if !rows.is_empty() {
                return Ok(Some(rows));
            }
        }
        Ok(None)
    }
}
