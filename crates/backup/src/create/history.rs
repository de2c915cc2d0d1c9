//! Keeps a chain within one history of its cluster (decision 0117).
//!
//! After a rollback of all disks, or in a clone, the cluster has the same id and still has the chain's cursor. But the
//! newest backup may hold changes that it never had, so an increment on top would restore a state that never existed.

use cribwork_client::ClientError;
use cribwork_client::feed::FeedError;
use cribwork_types::{Timestamp, mutant};

use super::job::Job;
use super::options::{FullReason, NoIncrement};
use crate::chain::Link;
use crate::format::HistoryMark;

impl Link {
    /// The point in the cluster's history that the backup has reached. Its id is 0 if it names none.
    pub(super) fn reached(&self) -> HistoryMark {
        self.details.history.unwrap_or(HistoryMark { id: 0, timestamp: self.ts.get() })
    }
}

impl Job<'_> {
    /// The present point in the cluster's history; `None` if that has no id.
    pub(super) async fn history_now(&self) -> Result<Option<HistoryMark>, ClientError> {
        self.ask_history(HistoryMark { id: 0, timestamp: 0 }).await
    }

    /// As [`Self::history_now`], but fails unless that history includes `earlier`.
    pub(super) async fn history_since(
        &self,
        earlier: HistoryMark,
    ) -> Result<Option<HistoryMark>, NoIncrement> {
        if mutant!("chain-crosses-fork") {
            return Ok(self.history_now().await?);
        }
        match self.ask_history(earlier).await {
            // A feature level never falls within one history.
            Ok(None) if earlier.id != 0 => {
                tracing::warn!("the cluster's disks were rolled back to before an upgrade");
                Err(NoIncrement::Impossible(FullReason::HistoryDestroyed))
            }
            Ok(now) => Ok(now),
            Err(error) => {
                if FeedError::of(&error) == Some(FeedError::HistoryDestroyed) {
                    tracing::warn!(%error, "the cluster does not continue the history of the backup");
                }
                Err(error.into())
            }
        }
    }

    async fn ask_history(&self, earlier: HistoryMark) -> Result<Option<HistoryMark>, ClientError> {
        let client = &self.cluster.client;
        let check = || client.check_history(Timestamp(earlier.timestamp), earlier.id);
        match self.cluster.retry(check).await {
            Ok((_, 0)) => Ok(None),
            Ok((now, id)) => Ok(Some(HistoryMark { id, timestamp: now.get() })),
            Err(error) if FeedError::of(&error) == Some(FeedError::Unsupported) => Ok(None),
            // An older node lets only other nodes make this call.
            Err(error) if error.is_denied() && earlier.id == 0 => Ok(None),
            Err(error) => Err(error),
        }
    }
}
