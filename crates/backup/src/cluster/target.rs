//! The namespace that an import fills: whether it may be used, and emptying it.

use std::sync::Arc;

use cribwork_client::proto::namespaces::import_request::Step;
use cribwork_client::proto::namespaces::{Accounts, Clear, ImportRequest, Summary};
use cribwork_client::{Client, ClientError};
use cribwork_types::namespace::DELETION_PREFIX;
use cribwork_types::{Runtime, mutant};

use super::namespaces::{Namespaces, namespaces};
use crate::error::BackupError;

/// How often the purge of an emptied namespace may show no progress. The node delays each response, so this is minutes.
const IDLE_POLLS_MAX: u32 = 1000;

/// A namespace as it was found, and how an import starts there.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) found: Summary,
    pub(crate) id: String,
    /// `None` if the namespace is new, or holds the import already.
    clear: Option<Clear>,
}

/// What an import or a restore would do to the present contents of a namespace.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Replacement {
    /// The namespace as it is.
    pub found: Summary,
    /// True if its keys and leases would be deleted.
    pub is_emptied: bool,
    /// True if the source has no key.
    pub is_source_empty: bool,
    /// True if the source's users and roles would take the place of its own.
    pub replaces_users: bool,
}

pub(crate) fn request(namespace: &str, id: &str, step: Step) -> ImportRequest {
    ImportRequest { namespace: namespace.to_owned(), id: id.to_owned(), step: Some(step) }
}

/// The revision at which an import has opened the namespace. An older build does not record it, but has compacted it.
pub(crate) fn opened(it: &Summary) -> i64 {
    if it.opened > 0 { it.opened } else { it.compacted }
}

/// True if no key has changed since an import filled the namespace.
#[doc(hidden)]
pub fn is_as_imported(it: &Summary) -> bool {
    !it.imported.is_empty() && it.revision == opened(it)
}

/// True if the namespace has been deleted, and not used since.
#[doc(hidden)]
pub fn is_deleted(it: &Summary) -> bool {
    it.imported.starts_with(DELETION_PREFIX)
        && is_as_imported(it)
        && it.leases == 0
        && !it.own_users
}

/// True if the deletion of the namespace has begun, and not ended.
#[doc(hidden)]
pub fn is_being_deleted(it: &Summary) -> bool {
    it.importing.starts_with(DELETION_PREFIX)
}

impl Target {
    /// Decides how the import `id` starts in the namespace `name`. With `is_resumed`, the import is a part of a larger
    /// restore, and so stays finished although clients have used the namespace since.
    ///
    /// # Errors
    /// [`BackupError::NamespaceUsed`] if that would delete something, unless `replace` allows it.
    pub(crate) fn choose(
        listed: &[Summary],
        name: &str,
        id: String,
        replace: bool,
        is_resumed: bool,
    ) -> Result<Self, BackupError> {
        let new = || Summary { name: name.to_owned(), ..Summary::default() };
        let found = listed.iter().find(|it| it.name == name).cloned().unwrap_or_else(new);
        let Summary { keys, leases, revision, importing, imported, .. } = &found;
        let is_unchanged = is_as_imported(&found) || mutant!("restore-ignores-changes");
        let stays = if replace { is_unchanged && is_resumed } else { is_unchanged || is_resumed };
        let is_new = *revision <= 1 && *leases == 0 && importing.is_empty();
        if is_new || *importing == id || (*imported == id && stays) {
            return Ok(Self { found, id, clear: None });
        }
        let why = if replace || (keys + leases == 0 && importing.is_empty()) {
            let clear = Clear { opened: found.opened, only_if_empty: !replace, check_only: false };
            return Ok(Self { found, id, clear: Some(clear) });
        } else if is_being_deleted(&found) {
            "its deletion is unfinished".to_owned()
        } else if !importing.is_empty() {
            format!("it holds the unfinished import {importing:?}")
        } else if *imported == id {
            format!(
                "clients have changed it since it was filled from this source, and it has {keys} keys"
            )
        } else {
            format!("it is at revision {revision}, with {keys} keys and {leases} leases")
        };
        Err(BackupError::NamespaceUsed { name: name.to_owned(), why })
    }

    /// True if an earlier process has finished the import, and it is not repeated.
    pub(crate) fn is_finished(&self) -> bool {
        self.clear.is_none() && self.found.imported == self.id
    }

    /// True if [`Self::close`] may delete keys or leases.
    pub(crate) fn is_replaced(&self) -> bool {
        self.clear.is_some_and(|clear| !clear.only_if_empty)
    }

    /// Describes an import from a source with these `accounts`. An import never turns authentication off.
    pub(crate) fn replacement(self, is_source_empty: bool, accounts: &Accounts) -> Replacement {
        let has_users = accounts.users.len() + accounts.roles.len() > 0;
        let applies = accounts.enabled || (has_users && !self.found.auth_enabled);
        let replaces_users = applies && self.found.own_users && !self.is_finished();
        Replacement {
            is_emptied: self.is_replaced(),
            is_source_empty,
            replaces_users,
            found: self.found,
        }
    }

    /// Fails if the cluster would refuse to empty the namespace, for example for the user's rights. Changes nothing.
    pub(crate) async fn check(&self, service: &dyn Namespaces) -> Result<(), ClientError> {
        if let Some(clear) = self.clear {
            self.send(service, Step::Clear(Clear { check_only: true, ..clear })).await?;
        }
        Ok(())
    }

    /// Starts or resumes the import, which closes the namespace to its clients. Returns once its old content is gone.
    pub(crate) async fn close(&self, service: &dyn Namespaces) -> Result<Summary, ClientError> {
        let mut now = self.send(service, self.clear.map_or(Step::Begin(true), Step::Clear)).await?;
        let mut idle_polls = 0;
        while now.clearing {
            let before = std::mem::replace(&mut now, self.send(service, Step::Begin(true)).await?);
            let is_idle = now.keys == 0 && now.index_bytes == before.index_bytes;
            idle_polls = if is_idle { idle_polls + 1 } else { 0 };
            if idle_polls > IDLE_POLLS_MAX {
                let why = format!(
                    "the history of {} is not being purged; see `cribwork health`",
                    now.name
                );
                return Err(ClientError::Timeout { what: "empty a namespace", why });
            }
        }
        Ok(now)
    }

    async fn send(&self, service: &dyn Namespaces, step: Step) -> Result<Summary, ClientError> {
        service.import(request(&self.found.name, &self.id, step)).await
    }
}

/// Deletes the keys, leases and history of a namespace, or resumes doing so. Returns its summaries before and after, or
/// `None` if the user sees no such namespace.
///
/// # Errors
/// [`BackupError::Client`].
#[doc(hidden)]
pub async fn delete_namespace(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    name: &str,
) -> Result<Option<(Summary, Summary)>, BackupError> {
    delete(&*namespaces(client, runtime), name).await
}

pub(crate) async fn delete(
    service: &dyn Namespaces,
    name: &str,
) -> Result<Option<(Summary, Summary)>, BackupError> {
    let listed = service.list().await?;
    let Some(found) = listed.iter().find(|it| it.name == name && !is_deleted(it)) else {
        return Ok(None);
    };
    let id = match is_being_deleted(found) {
        true => found.importing.clone(),
        false => format!("{DELETION_PREFIX}{}", found.revision),
    };
    let target = Target::choose(&listed, name, id, true, false)?;
    target.close(service).await?;
    // The lowest revision that may be asked for. The namespace opens above its own.
    let after = target.send(service, Step::Finish(2)).await?;
    Ok(Some((target.found, after)))
}
