//! Keeps a chain within one history of its cluster (decision 0117).
//!
//! After a rollback of all disks, or in a clone, the cluster has the same id and still has the chain's cursor. But the
//! newest backup may hold changes that it never had, so an increment on top would restore a state that never existed.

use std::collections::BTreeMap;

use cribwork_client::ClientError;
use cribwork_client::feed::FeedError;
use cribwork_types::{Timestamp, mutant};
use parking_lot::Mutex;

use super::job::Job;
use super::options::{FullReason, NoIncrement};
use crate::chain::Link;
use crate::cluster::Cluster;
use crate::error::BackupError;
use crate::format::HistoryMark;

impl Link {
    /// The point in the cluster's history that the backup has reached. Its id is 0 if it names none.
    pub(super) fn reached(&self) -> HistoryMark {
        self.details.history.unwrap_or(HistoryMark { id: 0, timestamp: self.ts.get() })
    }
}

/// How far a running full backup has read in the cluster's history.
///
/// Copies of the disks may be taken while it runs, and then have its cursor. So a mark from its start would not show
/// which of its files both histories share, and each file gets its own.
pub(super) struct Trail {
    cluster: Cluster,
    reached: Mutex<HistoryMark>,
}

impl Trail {
    pub(super) fn new(cluster: &Cluster, begun: HistoryMark) -> Self {
        Self { cluster: cluster.clone(), reached: Mutex::new(begun) }
    }

    pub(super) fn reached(&self) -> HistoryMark {
        *self.reached.lock()
    }

    /// Returns the present point. Fails if the cluster has lost the history of an earlier file.
    pub(super) async fn advance(&self) -> Result<Option<HistoryMark>, BackupError> {
        let now = self.cluster.history_since(self.reached()).await.map_err(|why| match why {
            NoIncrement::Failed(error) => error,
            NoIncrement::Impossible(reason) => BackupError::NotCovered(reason.to_string()),
        })?;
        let mut reached = self.reached.lock();
        *reached = now.filter(|now| now.timestamp > reached.timestamp).unwrap_or(*reached);
        Ok(now)
    }
}

impl Job<'_> {
    /// True if the cluster's history includes all `marks`, which may be from several histories.
    pub(super) async fn has_reached(&self, marks: &[HistoryMark]) -> Result<bool, BackupError> {
        let mut newest = BTreeMap::new();
        for mark in marks.iter().filter(|_| !mutant!("resumed-across-fork")) {
            let timestamp = newest.entry(mark.id).or_insert(mark.timestamp);
            *timestamp = mark.timestamp.max(*timestamp);
        }
        for (id, timestamp) in newest {
            match self.cluster.history_since(HistoryMark { id, timestamp }).await {
                Ok(_) => {}
                Err(NoIncrement::Impossible(_)) => return Ok(false),
                Err(NoIncrement::Failed(error)) => return Err(error),
            }
        }
        Ok(true)
    }
}

impl Cluster {
    /// The present point in the cluster's history; `None` if that has no id.
    pub(crate) async fn history_now(&self) -> Result<Option<HistoryMark>, ClientError> {
        // A cluster that has been recovered refuses every timestamp from before that.
        let timestamp = self.timestamp().await?.get();
        self.ask_history(HistoryMark { id: 0, timestamp }).await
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
        let client = &self.client;
        let check = || client.check_history(Timestamp(earlier.timestamp), earlier.id);
        match self.retry(check).await {
            Ok((_, 0)) => Ok(None),
            Ok((now, id)) => Ok(Some(HistoryMark { id, timestamp: now.get() })),
            Err(error) if FeedError::of(&error) == Some(FeedError::Unsupported) => Ok(None),
            // An older node lets only other nodes make this call.
            Err(error) if error.is_denied() && earlier.id == 0 => Ok(None),
            Err(error) => Err(error),
        }
    }
}
