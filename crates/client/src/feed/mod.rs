//! The change feed: every committed write of transactional keys, in commit order.
//!
//! ```no_run
//! use cribwork_client::feed::{FeedEvent, FeedOptions};
//!
//! # async fn example(client: cribwork_client::Client) -> Result<(), cribwork_client::ClientError> {
//! let mut feed = client.feed(FeedOptions::default()).await?;
//! loop {
//!     match feed.next().await? {
//!         FeedEvent::Change(change) => println!("{:?} = {:?}", change.key, change.value),
//!         FeedEvent::Checkpoint(ts) => println!("complete up to {ts}"),
//!     }
//! }
//! # }
//! ```
//!
//! * `silence`: how long a feed waits for a node that sends nothing.
//! * `stream`: [`Feed`], which resumes at another node after a failure.
//! * `cursor`: [`Cursor`], a position that the cluster stores.
//! * `backups`: the feeds of backups, and the cluster's records of them.

mod backups;
mod cursor;
mod silence;
mod stream;

use cribwork_proto::cribwork::feed as wire;
pub use cribwork_types::feed::Position;
use cribwork_types::feed::{
    DESTROYED_CODE, FENCED_CODE, NO_CURSOR_CODE, TOO_OLD_CODE, UNSUPPORTED_CODE,
};
use cribwork_types::{KeyRange, RangeId, Timestamp};
pub use cursor::{Cursor, CursorInfo, CursorOptions};
pub use stream::{Change, Feed, FeedEvent, FeedOptions};

use crate::routing::feed_nodes::{Nodes, check_history};
use crate::routing::request::Effect;
use crate::{Bytes, Client, ClientError};

/// The errors that a consumer handles by their kind. All are a [`ClientError::Refused`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FeedError {
    /// Garbage collection has passed the position. Start again from a snapshot.
    TooOld,
    /// Keys were destroyed after the position without a record of each, or the position or cursor is from another
    /// history: from another cluster, or from before a restore or a recovery. Start again from a snapshot.
    HistoryDestroyed,
    /// Another consumer has opened the cursor.
    Fenced,
    /// The cursor has been deleted.
    CursorNotFound,
    /// Some node runs a build without the change feed.
    Unsupported,
}

impl FeedError {
    /// The kind of `error`, if it is one of these.
    pub fn of(error: &ClientError) -> Option<Self> {
        let ClientError::Refused { server_code, .. } = error else { return None };
        match server_code.as_str() {
            TOO_OLD_CODE => Some(Self::TooOld),
            DESTROYED_CODE => Some(Self::HistoryDestroyed),
            FENCED_CODE => Some(Self::Fenced),
            NO_CURSOR_CODE => Some(Self::CursorNotFound),
            UNSUPPORTED_CODE => Some(Self::Unsupported),
            _ => None,
        }
    }
}

/// What holds back the checkpoint of a feed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedStatus {
    /// When the status was taken.
    pub now: Timestamp,
    /// How far a checkpoint could go, apart from the unavailable ranges.
    pub resolved: Timestamp,
    /// The lock that keeps `resolved` below `now`.
    pub blocker: Option<Blocker>,
    /// True if some keys have no leader that responds. No checkpoint is possible then.
    pub unavailable: bool,
    /// The first few ranges of those keys.
    pub unavailable_ranges: Vec<RangeId>,
    /// The newest timestamp at which history may have been destroyed in the spans; zero if there is none.
    pub destroyed_at: Timestamp,
}

/// A lock whose transaction may still commit.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Blocker {
    /// The range of `key`.
    pub range: RangeId,
    /// The locked key.
    pub key: Bytes,
    /// The transaction.
    pub start_ts: Timestamp,
    /// Its primary key.
    pub primary: Bytes,
    /// How long after `start_ts` the lock expires, in milliseconds. Heartbeats extend it at the primary.
    pub ttl_ms: u64,
    /// True if a feed can push the commit timestamp and go on. Otherwise it waits for the transaction.
    pub pushable: bool,
}

impl From<wire::Blocker> for Blocker {
    fn from(wire: wire::Blocker) -> Self {
        let wire::Blocker { range_id, key, start_ts, primary, ttl_ms, pushable } = wire;
        let range = RangeId(range_id);
        let start_ts = Timestamp(start_ts);
        Self { range, key, start_ts, primary, ttl_ms, pushable }
    }
}

/// For whom a request works. A node keeps some places for the feeds of backups.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Application,
    Backup,
}

fn wire_spans(spans: &[KeyRange]) -> Vec<wire::Span> {
    spans.iter().cloned().map(Into::into).collect()
}

impl Client {
    /// Records that the user keys in `spans` are being restored from another cluster's backup, so that feed positions and
    /// cursors from before now are refused. No spans mean all keys. It needs the right to write them, and may be repeated.
    ///
    /// # Errors
    /// [`ClientError`], including [`FeedError::Unsupported`] if the cluster cannot record restores.
    #[doc(hidden)]
    pub async fn record_restore(&self, spans: &[KeyRange]) -> Result<(), ClientError> {
        let request = wire::RecordRestoreRequest { spans: wire_spans(spans) };
        let mut nodes = Nodes::new(self.core().clone());
        let recorded =
            nodes.call("record restore", Effect::Idempotent, request, |node, request| async move {
                node.record_restore(request).await
            });
        recorded.await.map(drop)
    }

    /// Checks that `ts` is of this cluster's history, with a [`Feed::history_id`] or 0. Returns a new timestamp, and the
    /// id for that.
    ///
    /// # Errors
    /// [`ClientError`], including [`FeedError::HistoryDestroyed`].
    #[doc(hidden)]
    pub async fn check_history(
        &self,
        ts: Timestamp,
        history_id: u64,
    ) -> Result<(Timestamp, u64), ClientError> {
        let call = self.core().call("check history", Effect::Read);
        check_history(self.core(), call, ts, history_id).await
    }

    /// Reports what holds back a feed over the user keys in `spans`. No spans mean all keys.
    ///
    /// # Errors
    /// [`ClientError`], including [`FeedError::Unsupported`].
    pub async fn feed_status(&self, spans: &[KeyRange]) -> Result<FeedStatus, ClientError> {
        self.feed_status_for(Purpose::Application, spans).await
    }

    async fn feed_status_for(
        &self,
        purpose: Purpose,
        spans: &[KeyRange],
    ) -> Result<FeedStatus, ClientError> {
        let request = wire::StatusRequest {
            spans: wire_spans(spans),
            scope: self.core().scope.into(),
            backup: purpose == Purpose::Backup,
        };
        let mut nodes = Nodes::new(self.core().clone());
        let status = nodes.call("feed status", Effect::Read, request, |node, request| async move {
            node.status(request).await
        });
        let status = status.await?;
        Ok(FeedStatus {
            now: Timestamp(status.now),
            resolved: Timestamp(status.resolved),
            blocker: status.blocker.map(Into::into),
            unavailable: status.unavailable,
            unavailable_ranges: status.unavailable_ranges.into_iter().map(RangeId).collect(),
            destroyed_at: Timestamp(status.destroyed_at),
        })
    }
}
