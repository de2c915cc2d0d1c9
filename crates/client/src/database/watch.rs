//! [`Watch`]: the changes of a range from now on, as a stream.

use std::pin::Pin;
use std::task::{Context, Poll};

use cribwork_types::{BoxFuture, CodedError, Timestamp};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};

use crate::ClientError;
use crate::feed::{Change, Feed, FeedEvent};

/// A [`Stream`] of every put and deletion in a range, in commit order. See [`Database::watch`](crate::Database::watch).
///
/// It continues at another node after a failure. After a [retryable](CodedError::is_retryable) error, it can be polled
/// again and misses nothing. It ends after any other error, such as the [`ClientError::Invalid`] that follows
/// [`Database::close`](crate::Database::close).
#[must_use = "dropping a watch ends it"]
pub struct Watch {
    start: Timestamp,
    changes: BoxStream<'static, Result<Change, ClientError>>,
}

impl Watch {
    /// `closed` completes with the error that ends the watch.
    pub(super) fn new(feed: Feed, closed: BoxFuture<ClientError>) -> Self {
        let start = feed.position().ts;
        let changes = stream::unfold(Some((feed, closed)), |open| async move {
            let (mut feed, mut closed) = open?;
            loop {
                let event = tokio::select! {
                    biased;
                    error = &mut closed => return Some((Err(error), None)),
                    event = feed.next() => event,
                };
                match event {
                    Ok(FeedEvent::Checkpoint(_)) => {}
                    Ok(FeedEvent::Change(change)) => {
                        return Some((Ok(change), Some((feed, closed))));
                    }
                    Err(error) if error.is_retryable() => {
                        return Some((Err(error), Some((feed, closed))));
                    }
                    Err(error) => return Some((Err(error), None)),
                }
            }
        });
        Self { start, changes: changes.fuse().boxed() }
    }

    /// The watch delivers exactly the changes after this timestamp. [`Database::read_at`](crate::Database::read_at)
    /// reads the data before them.
    pub fn start_ts(&self) -> Timestamp {
        self.start
    }

    /// Waits for the next change. Cancelling this call loses nothing.
    ///
    /// # Errors
    /// As [`Feed::next`].
    pub async fn try_next(&mut self) -> Result<Option<Change>, ClientError> {
        self.changes.next().await.transpose()
    }
}

impl Stream for Watch {
    type Item = Result<Change, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.changes.poll_next_unpin(context)
    }
}
