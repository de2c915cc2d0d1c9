//! Completes a backup: writes its manifest, and only then moves the chain's cursor and its holds on etcd namespaces.
//!
//! So the cursor is never ahead of the chain, and the cluster keeps every change that the next increment needs. The
//! cursor's generation excludes no writer: the manifests decide between concurrent ones.

use std::time::Duration;

use cribwork_client::ClientError;
use cribwork_client::feed::{Cursor, CursorInfo, CursorOptions, FeedError, Position};
use cribwork_types::{Timestamp, mutant};

use super::holds::move_chain_holds;
use super::job::{Job, Tip};
use super::options::{Backup, Created, FullReason, NoIncrement};
use super::run::Run;
use crate::chain::Interval;
use crate::cluster::namespaces::release;
use crate::error::BackupError;
use crate::format::index::IndexFile;
use crate::format::{Details, HistoryMark, Manifest, Omission, names};

/// Why a backup was not published.
pub(super) struct Unpublished {
    pub(super) why: NoIncrement,
    /// True if its manifest may exist nevertheless.
    may_exist: bool,
}

impl From<NoIncrement> for Unpublished {
    fn from(why: NoIncrement) -> Self {
        Self { why, may_exist: false }
    }
}

impl From<BackupError> for Unpublished {
    fn from(error: BackupError) -> Self {
        NoIncrement::Failed(error).into()
    }
}

impl Unpublished {
    /// `None` if only a full backup can extend the chain.
    pub(super) fn error(&self) -> Option<&BackupError> {
        match &self.why {
            NoIncrement::Failed(error) => Some(error),
            NoIncrement::Impossible(_) => None,
        }
    }

    /// Deletes the backup's files, unless a manifest may name them.
    pub(super) async fn discard(&self, run: &Run<'_>) {
        if !self.may_exist {
            run.discard().await;
        }
    }
}

impl Job<'_> {
    /// Checks that an increment can follow `tip`. Returns how far the chain's cursor may lag.
    pub(super) async fn check_cursor(&self, tip: &Tip) -> Result<Duration, NoIncrement> {
        let link = tip.base().map_err(NoIncrement::Impossible)?;
        let cursors = self.cluster.retry(|| self.cluster.client.cursors()).await?;
        let found = cursors.iter().find(|cursor| link.cursor.as_ref() == Some(&cursor.name));
        if found.is_some_and(|cursor| cursor.expired) {
            return Err(NoIncrement::Impossible(FullReason::CursorExpired));
        }
        self.cluster.history_since(link.reached()).await?;
        Err(NoIncrement::Impossible(match found {
            Some(cursor) => return Ok(cursor.max_lag),
            None if link.cursor.is_some() => FullReason::CursorMissing,
            None => FullReason::NoCursor,
        }))
    }

    /// Appends `manifest`, whose data files are written, to the chain. It lacks the `omitted` namespaces. The
    /// cluster's history must still include `begun`, which its reads are known to have reached.
    pub(super) async fn publish(
        &self,
        tip: &mut Tip,
        run: &Run<'_>,
        mut manifest: Manifest,
        mut omitted: Vec<Omission>,
        begun: Option<HistoryMark>,
    ) -> Result<Backup, Unpublished> {
        let keyspaces = self.keyspaces(tip, &manifest, &mut omitted).await?;
        // The records come last, so that they include a revocation during the scan.
        let base = tip.link.as_ref().filter(|_| manifest.increment.is_some());
        let mut details = self
            .add_records(&mut manifest, base, omitted, keyspaces)
            .await
            .map_err(BackupError::from)?;
        details.history = match begun {
            Some(begun) => self.cluster.history_since(begun).await?,
            None => self.cluster.history_now().await.map_err(BackupError::from)?,
        };
        // A manifest that a restore would reject must not look like a backup.
        let name = names::manifest(manifest.number);
        manifest.validate(manifest.number).map_err(|why| BackupError::damaged(&name, why))?;
        self.repository.check_presence(&manifest).await?;
        let index = self.repository.write_index(&mut manifest, &details).await?;
        let mut cursor = self.cursor_for(tip, &manifest).await.map_err(BackupError::from)?;
        manifest.cursor = cursor.as_ref().map(|cursor| cursor.info().name.clone());
        if let Some(cursor) = cursor.as_mut().filter(|_| mutant!("cursor-before-manifest")) {
            move_cursor(cursor, manifest.ts()).await;
        }
        let previous = tip.link.as_ref().and_then(|link| link.cursor.clone());
        let sha256 = match self.commit_next(tip, &manifest, &details, &index).await {
            Ok(sha256) => sha256,
            Err(failure) => {
                // A new cursor is named after the run, so another process of that run has the same one.
                if !failure.may_exist
                    && manifest.cursor != previous
                    && run.claim_for_deletion().await == Ok(true)
                {
                    self.delete_cursor(manifest.cursor.as_deref()).await;
                }
                return Err(failure);
            }
        };
        let before = tip.link.as_ref().filter(|_| manifest.increment.is_none());
        let gap = before.and_then(|link| Interval::between(link.ts, manifest.ts()));
        let previous_ts = tip.link.as_ref().map(|link| link.ts);
        tip.advance(&manifest, &details, sha256);
        match &mut cursor {
            Some(cursor) => {
                move_cursor(cursor, manifest.ts()).await;
                let CursorInfo { name, max_lag, .. } = cursor.info();
                move_chain_holds(&*self.namespaces, name, &manifest.namespaces, *max_lag).await;
            }
            None => self.delete_own_cursor(previous.as_deref(), previous_ts).await,
        }
        let max_lag = cursor.map(|cursor| cursor.info().max_lag);
        let resumed_bytes = run.resumed_bytes(&manifest);
        let created = Created { manifest, full_reason: None, gap, max_lag };
        Ok(Backup { created, details, resumed_bytes })
    }

    async fn commit_next(
        &self,
        tip: &Tip,
        manifest: &Manifest,
        details: &Details,
        index: &[IndexFile],
    ) -> Result<String, Unpublished> {
        // A slow run could otherwise take a number that other runs have used and pruned. Pruning deletes the oldest
        // first, so an increment need not list the chain.
        let is_overtaken = match manifest.increment {
            None => self.repository.numbers().await?.last() >= Some(&manifest.number),
            Some(_) => match self.repository.root(tip.number).await {
                Err(error) if error.is_defect() => true,
                read => read.map(|_| false)?,
            },
        };
        if is_overtaken {
            return Err(BackupError::Concurrent.into());
        }
        self.repository.commit_with(manifest, details, index).await.map_err(|error| Unpublished {
            may_exist: matches!(error, BackupError::Storage { .. }),
            why: NoIncrement::Failed(error),
        })
    }

    /// Opens the chain's cursor, or a new one at the manifest's timestamp. `None` if the chain is to have none, or the
    /// cluster cannot give it one.
    async fn cursor_for(
        &self,
        tip: &Tip,
        manifest: &Manifest,
    ) -> Result<Option<Cursor>, ClientError> {
        if self.options.no_cursor {
            return Ok(None);
        }
        let mut max_lag = self.options.max_lag;
        if let Some(link) = &tip.link
            && let Some(name) = &link.cursor
        {
            // The cursor may be at a newer backup whose manifest is unreadable.
            let end = if link.number == tip.number { link.ts } else { manifest.ts() };
            match self.open_cursor(name, link.ts, max_lag).await? {
                Some(cursor) if cursor.position().ts <= end => return Ok(Some(cursor)),
                // A copy of this chain has moved the cursor, and keeps it.
                Some(cursor) => max_lag = Some(cursor.info().max_lag),
                None => {
                    let expired = self.find_cursor(name).await?;
                    max_lag = max_lag.or(expired.map(|cursor| cursor.max_lag));
                    self.delete_cursor(Some(name)).await;
                }
            }
        }
        self.open_cursor(&names::cursor(&manifest.run), manifest.ts(), max_lag).await
    }

    /// Opens a cursor, or creates it at `ts`. `None` if it has expired, or the cluster refuses it.
    async fn open_cursor(
        &self,
        name: &str,
        ts: Timestamp,
        max_lag: Option<Duration>,
    ) -> Result<Option<Cursor>, ClientError> {
        let options = CursorOptions {
            spans: self.spans.clone(),
            after: Some(Position::at(ts)),
            max_lag,
            reset: false,
        };
        match self.cluster.retry(|| self.cluster.client.open_cursor(name, options.clone())).await {
            Ok(cursor) => Ok(Some(cursor)),
            Err(error) if error.is_transient() => Err(error),
            Err(error) => {
                // The backup is still worth keeping, also if the cluster has too many cursors.
                if FeedError::of(&error).is_none() {
                    tracing::warn!(%error, name, "the cluster has refused the cursor");
                }
                Ok(None)
            }
        }
    }

    /// `None` also if the cluster has no cursors at all.
    pub(super) async fn find_cursor(&self, name: &str) -> Result<Option<CursorInfo>, ClientError> {
        match self.cluster.retry(|| self.cluster.client.cursors()).await {
            Err(error) if error.is_transient() => Err(error),
            listed => Ok(listed.unwrap_or_default().into_iter().find(|it| it.name == name)),
        }
    }

    /// Deletes the cursor of a chain that ended at `end`, unless a copy of the chain has moved it further.
    async fn delete_own_cursor(&self, name: Option<&str>, end: Option<Timestamp>) {
        let Some(name) = name else { return };
        match self.find_cursor(name).await {
            Ok(Some(cursor)) if Some(cursor.position.ts) <= end => {
                self.delete_cursor(Some(name)).await
            }
            Ok(Some(_)) => {}
            Ok(None) => self.release_holds(name).await,
            Err(error) => {
                tracing::warn!(%error, name, "an unused cursor stays until it is deleted")
            }
        }
    }

    async fn delete_cursor(&self, name: Option<&str>) {
        let Some(name) = name else { return };
        if let Err(error) = self.cluster.retry(|| self.cluster.client.delete_cursor(name)).await {
            tracing::warn!(%error, name, "an unused cursor stays until it is deleted");
        }
        self.release_holds(name).await;
    }

    async fn release_holds(&self, cursor: &str) {
        if self.has_all_keys() {
            release(&*self.namespaces, cursor).await;
        }
    }
}

/// A failure does not affect the backup: the cursor keeps more history than it needs to, until the next one.
async fn move_cursor(cursor: &mut Cursor, ts: Timestamp) {
    match cursor.commit(&Position::at(ts)).await {
        Ok(()) => {}
        // Another writer has opened the cursor, and is about to move it.
        Err(error) if FeedError::of(&error) == Some(FeedError::Fenced) => {}
        Err(error) => {
            tracing::warn!(%error, "the backup is complete, but its cursor has not moved")
        }
    }
}
