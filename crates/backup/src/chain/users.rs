//! Finds the users with which an etcd namespace is restored.

use cribwork_client::proto::namespaces::Accounts;

use super::History;
use crate::error::BackupError;
use crate::format::{NamespaceUsers, names};
use crate::repository::Repository;

impl Repository {
    /// The users of the namespace of `history`. If the backups leave them out, it only says whether clients must
    /// authenticate.
    pub(crate) async fn accounts_of(&self, history: &History) -> Result<Accounts, BackupError> {
        let Some(entry) = self.newest_users(history).await? else { return Ok(Accounts::default()) };
        let Some(number) = entry.backup else {
            return Ok(Accounts { enabled: entry.enabled, ..Accounts::default() });
        };
        let accounts = self.users_in(number, history).await?.and_then(|it| it.accounts());
        accounts.filter(|it| it.version == entry.version).ok_or_else(|| {
            let why = format!("it lacks the users of etcd namespace {}", entry.name);
            BackupError::damaged(&names::manifest(number), why)
        })
    }

    /// Prefers the newest backup in which authentication is enabled, so that a right that was taken away stays away.
    async fn newest_users(&self, history: &History) -> Result<Option<NamespaceUsers>, BackupError> {
        let selected = self.users_in(history.last, history).await?;
        let mut later = self.numbers().await?;
        later.retain(|it| *it > history.last);
        // A chain may have thousands of backups, and most namespaces have no users.
        let searched = if selected.is_some() { later.len() } else { 1 };
        let usable = selected.as_ref().filter(|it| it.backup.is_some()).map(|it| it.version);
        for number in later.into_iter().rev().take(searched) {
            match self.users_in(number, history).await {
                Ok(Some(entry)) if Some(entry.version) == usable => break,
                Ok(Some(entry)) if entry.enabled => return Ok(Some(entry)),
                Err(error @ BackupError::Storage { .. }) => return Err(error),
                Err(error) if selected.is_some() => {
                    tracing::warn!(%error, "etcd namespace {} may get outdated users", history.copy.name);
                }
                Ok(_) | Err(_) => {}
            }
        }
        Ok(selected)
    }

    async fn users_in(
        &self,
        number: u64,
        history: &History,
    ) -> Result<Option<NamespaceUsers>, BackupError> {
        let stored = self.root(number).await?;
        self.require_key(&stored.manifest)?;
        Ok(stored.details.etcd_users.into_iter().find(|it| it.is_of(&history.copy)))
    }
}
