//! [`Scan`]: the rows of a range, as a stream.

use std::pin::Pin;
use std::task::{Context, Poll};

use cribwork_types::KeyRange;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};

use super::retry_cause::RetryCause;
use crate::routing::pages::Pages;
use crate::{ClientError, KvPair, RawClient, Snapshot, Transaction};

/// What a scan reads.
#[derive(Clone)]
pub(super) enum Source {
    Raw(RawClient),
    Snapshot(Snapshot),
    Transaction(Box<Transaction>, RetryCause),
}

impl Source {
    async fn next_page(&self, pages: &mut Pages) -> Result<Option<Vec<KvPair>>, ClientError> {
        match self {
            Self::Raw(raw) => pages.next_page(raw).await,
            Self::Snapshot(snapshot) => pages.next_page(snapshot).await,
            Self::Transaction(txn, cause) => cause.note(txn.next_page(pages).await),
        }
    }
}

/// A [`Stream`] of keys and values, in key order. It fetches one page of a few MiB at a time, and ends after an error.
///
/// Set the options before you read: setting one starts the scan again.
///
/// ```no_run
/// # async fn example(txn: cribwork_client::Txn) -> Result<(), cribwork_client::ClientError> {
/// let last_ten = txn.scan("a".."n").reverse().limit(10).into_vec().await?;
///
/// let mut users = txn.scan(cribwork_client::KeyRange::prefix("user/"));
/// while let Some((key, value)) = users.try_next().await? {
///     println!("{key:?} = {value:?}");
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a scan reads nothing until it is polled"]
pub struct Scan {
    source: Source,
    span: KeyRange,
    reverse: bool,
    keys_only: bool,
    limit: usize,
    /// `None` until the first poll.
    rows: Option<BoxStream<'static, Result<KvPair, ClientError>>>,
}

impl Scan {
    pub(super) fn new(source: Source, span: KeyRange) -> Self {
        Self { source, span, reverse: false, keys_only: false, limit: usize::MAX, rows: None }
    }

    /// Scans in descending order.
    pub fn reverse(self) -> Self {
        Self { reverse: true, rows: None, ..self }
    }

    /// Omits the values: stores do not send them, and every returned value is empty.
    pub fn keys_only(self) -> Self {
        Self { keys_only: true, rows: None, ..self }
    }

    /// Ends after `rows` rows. Unlike `StreamExt::take`, this also makes the requests smaller.
    pub fn limit(self, rows: usize) -> Self {
        Self { limit: rows, rows: None, ..self }
    }

    /// Returns the next row; `None` at the end. Cancelling this call loses nothing.
    ///
    /// # Errors
    /// [`ClientError`] if a page could not be read.
    pub async fn try_next(&mut self) -> Result<Option<KvPair>, ClientError> {
        self.next().await.transpose()
    }

    /// Reads all remaining rows into memory.
    ///
    /// # Errors
    /// As [`Self::try_next`].
    pub async fn into_vec(self) -> Result<Vec<KvPair>, ClientError> {
        self.try_collect().await
    }

    fn start(&self) -> BoxStream<'static, Result<KvPair, ClientError>> {
        let mut pages = Pages::new(self.span.clone(), self.reverse);
        pages.keys_only = self.keys_only;
        pages.expect_rows(u32::try_from(self.limit).unwrap_or(u32::MAX));
        let pages =
            stream::try_unfold((self.source.clone(), pages), |(source, mut pages)| async move {
                let page = source.next_page(&mut pages).await?;
                Ok::<_, ClientError>(page.map(|rows| (stream::iter(rows).map(Ok), (source, pages))))
            });
        pages.try_flatten().take(self.limit).fuse().boxed()
    }
}

impl Stream for Scan {
    type Item = Result<KvPair, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let rows = self.rows.take().unwrap_or_else(|| self.start());
        self.rows.insert(rows).poll_next_unpin(context)
    }
}
