//! Named cursors: feed positions that the cluster stores, like Kafka's consumer offsets.

use std::time::Duration;

use cribwork_proto::cribwork::feed as wire;
use cribwork_types::KeyRange;
use cribwork_types::feed::Position;

use super::{FeedOptions, wire_spans};
use crate::routing::feed_nodes::Nodes;
use crate::routing::request::Effect;
use crate::{Client, ClientError};

/// Options of [`Client::open_cursor`].
#[derive(Clone, Debug, Default)]
pub struct CursorOptions {
    /// The user keys to follow. No spans mean all keys for a new cursor, and the stored spans for an existing one.
    pub spans: Vec<KeyRange>,
    /// Where a new cursor starts; by default, now. An existing cursor keeps its position.
    pub after: Option<Position>,
    /// How far the cursor may lag and still hold back garbage collection. The default for a new cursor is 24 hours.
    pub max_lag: Option<Duration>,
    /// Treats an existing cursor as new.
    pub reset: bool,
}

/// A stored cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CursorInfo {
    /// Its name.
    pub name: String,
    /// The user keys that it follows.
    pub spans: Vec<KeyRange>,
    /// The last committed position.
    pub position: Position,
    /// Increases whenever a consumer opens the cursor.
    pub generation: u64,
    /// How far the position is behind the cluster's time.
    pub lag: Duration,
    /// The cursor holds back garbage collection while `lag` is at most this.
    pub max_lag: Duration,
    /// True once garbage collection has passed the position, or after a restore of its keys or a recovery.
    pub expired: bool,
}

impl From<wire::Cursor> for CursorInfo {
    fn from(wire: wire::Cursor) -> Self {
        Self {
            name: wire.name,
            spans: wire.spans.into_iter().map(Into::into).collect(),
            position: wire.position.unwrap_or_default().into(),
            generation: wire.generation,
            lag: Duration::from_millis(wire.lag_ms),
            max_lag: Duration::from_millis(wire.max_lag_ms),
            expired: wire.expired,
        }
    }
}

/// An open cursor. It holds back garbage collection in the whole cluster at its position, also after this handle is
/// dropped. Commit checkpoints even while nothing changes, or the cursor falls behind.
pub struct Cursor {
    nodes: Nodes,
    info: CursorInfo,
}

impl Client {
    /// Opens the cursor `name`, and creates it if needed. The consumer that opened it before can no longer commit.
    ///
    /// # Errors
    /// [`FeedError::TooOld`](super::FeedError::TooOld) if the cursor has expired, or a new one would start below the GC
    /// safe point. [`FeedError::HistoryDestroyed`](super::FeedError::HistoryDestroyed) if its keys have been restored from
    /// another cluster or recovered; a cursor is then created only with `reset`, or with a later `after`. Otherwise
    /// [`ClientError`], for example if the cursor exists with other spans.
    pub async fn open_cursor(
        &self,
        name: &str,
        options: CursorOptions,
    ) -> Result<Cursor, ClientError> {
        if options.after.is_none() {
            // The stores start their journals, so that a feed from a new cursor's position needs no scan.
            self.feed_status(&options.spans).await?;
        }
        let max_lag_ms =
            options.max_lag.map(|lag| lag.as_millis().clamp(1, u64::MAX.into()) as u64);
        let request = wire::OpenRequest {
            name: name.to_owned(),
            spans: wire_spans(&options.spans),
            after: options.after.map(Into::into),
            max_lag_ms: max_lag_ms.unwrap_or_default(),
            reset: options.reset,
        };
        let mut nodes = Nodes::new(self.core().clone());
        let opened =
            nodes.call("open cursor", Effect::Idempotent, request, |node, request| async move {
                node.open_cursor(request).await
            });
        let info = opened.await?.into();
        Ok(Cursor { nodes, info })
    }

    /// Lists all cursors, by name.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn cursors(&self) -> Result<Vec<CursorInfo>, ClientError> {
        let mut nodes = Nodes::new(self.core().clone());
        let listed =
            nodes.call("cursors", Effect::Read, (), |node, ()| async move { node.cursors().await });
        Ok(listed.await?.cursors.into_iter().map(Into::into).collect())
    }

    /// Deletes a cursor. Returns false if it did not exist, which a retry after a lost response also finds.
    ///
    /// # Errors
    /// [`ClientError`]; the cursor may have been deleted.
    pub async fn delete_cursor(&self, name: &str) -> Result<bool, ClientError> {
        let request = wire::DeleteRequest { name: name.to_owned() };
        let mut nodes = Nodes::new(self.core().clone());
        let deleted =
            nodes.call("delete cursor", Effect::Idempotent, request, |node, request| async move {
                node.delete_cursor(request).await
            });
        Ok(deleted.await?.existed)
    }
}

impl Cursor {
    /// The cursor as of the last call.
    pub fn info(&self) -> &CursorInfo {
        &self.info
    }

    /// The last committed position.
    pub fn position(&self) -> &Position {
        &self.info.position
    }

    /// The user keys that the cursor follows.
    pub fn spans(&self) -> &[KeyRange] {
        &self.info.spans
    }

    /// The options of a feed that resumes at this cursor.
    pub fn feed_options(&self) -> FeedOptions {
        let (spans, after) = (self.spans().to_vec(), Some(self.position().clone()));
        FeedOptions { spans, after, unordered: false }
    }

    /// Durably moves the cursor forward to `position`. An earlier position changes nothing.
    ///
    /// # Errors
    /// [`FeedError::Fenced`](super::FeedError::Fenced) and
    /// [`FeedError::CursorNotFound`](super::FeedError::CursorNotFound). After any other [`ClientError`], the cursor may
    /// have moved.
    pub async fn commit(&mut self, position: &Position) -> Result<(), ClientError> {
        let request = wire::CommitRequest {
            name: self.info.name.clone(),
            generation: self.info.generation,
            position: Some(position.clone().into()),
        };
        let committed = self.nodes.call(
            "commit cursor",
            Effect::Idempotent,
            request,
            |node, request| async move { node.commit_cursor(request).await },
        );
        self.info = committed.await?.into();
        Ok(())
    }
}
