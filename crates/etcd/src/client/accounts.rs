//! Reads and changes the namespace's own users.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_auth::accounts::AccountTable;
use cribwork_auth::audit::Outcome;
use cribwork_auth::{Caller, Right};
use cribwork_namespace::{Failure, FailureKind, Reply, Request, stored_accounts, stored_state};
use cribwork_proto::cribwork::namespaces::import_request::Step;
use cribwork_proto::cribwork::namespaces::users_request::Action;
use cribwork_proto::cribwork::namespaces::{Accounts, ImportRequest};
use cribwork_types::namespace::DELETION_PREFIX;
use cribwork_types::{FeatureLevel, RuntimeExt};
use tonic::Status;

use super::permissions::{ATTEMPTS_MAX, NamespaceUser};
use super::rights::{USERS_CALL, denied};
use super::{Client, Source, split_status};
use crate::errors::{no_leader, status, unexpected};
use crate::route::Operation;

/// How recent a copy of the accounts must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// It has every change that was acknowledged before.
    Current,
    /// The same, unless the leader is silent and this store has a replica of the head.
    Available,
}

impl Client {
    /// Updates the node's copy from its replica of the head, if it has one.
    async fn load_local_accounts(&self) -> Result<(), Failure> {
        if self.heads.context.head(&self.name).is_none() {
            return Ok(());
        }
        let (name, hub, engine) =
            (self.name.clone(), self.hub.clone(), self.parts().engine.clone());
        let load = move || {
            let snapshot = engine.snapshot();
            if stored_state(&name, &*snapshot)?.accounts_version > hub.accounts.version() {
                hub.accounts.install(stored_accounts(&name, &*snapshot)?);
            }
            Ok(())
        };
        self.parts().runtime.blocking(load).await
    }

    /// Updates the node's copy to at least `version`, which exists.
    pub(crate) async fn reach_accounts(&self, version: u64) -> Result<(), Failure> {
        if self.hub.accounts.version() < version {
            Box::pin(self.load_local_accounts()).await?;
        }
        if self.hub.accounts.version() < version {
            Box::pin(self.fetch_accounts()).await?;
        }
        Ok(())
    }

    async fn fetch_accounts(&self) -> Result<(), Failure> {
        let answer = self.ask(&Operation::new(&self.name, Request::ReadAccounts(true))).await?;
        let Some(Reply::Accounts(accounts)) = answer.reply else { return Err(unexpected()) };
        self.hub.accounts.install(accounts);
        Ok(())
    }

    pub(super) async fn refresh_accounts(
        &self,
        freshness: Freshness,
    ) -> Result<Arc<AccountTable>, Failure> {
        let request = Operation::new(&self.name, Request::Status(true));
        let answer = match freshness {
            Freshness::Current => self.ask(&request).await?,
            Freshness::Available => self.ask_from(Source::LeaderOrReplica, &request).await?,
        };
        self.reach_accounts(split_status(answer)?.0.accounts_version).await?;
        Ok(self.hub.accounts.table())
    }

    /// Fails while a node may run a build that would ignore the users.
    pub(crate) fn check_accounts_supported(&self) -> Result<(), Failure> {
        let why = "a namespace's own users need all nodes upgraded, and hold_features off";
        match self.parts().multi.features() {
            None => Err(no_leader("the cluster's feature level is not known yet")),
            Some(level) if level >= FeatureLevel::MIGRATION => Ok(()),
            Some(_) => Err(Failure::new(FailureKind::Precondition, why)),
        }
    }

    /// True if the cluster's rights keep the users from the caller.
    pub(crate) fn lacks_admin(&self) -> bool {
        let tenant = self.caller.as_ref().and_then(Caller::tenant);
        let rights = tenant.as_ref().and_then(|it| it.restriction());
        rights.is_some_and(|it| it.check_cluster(Right::Admin).is_err())
    }

    /// Refuses a step of an import that would remove users or disable authentication, if the caller lacks `admin`.
    pub(crate) async fn check_keeps_users(&self, import: &ImportRequest) -> Result<(), Failure> {
        let deletes = import.id.starts_with(DELETION_PREFIX);
        if !self.lacks_admin() || !(deletes || matches!(import.step, Some(Step::Accounts(_)))) {
            return Ok(());
        }
        let table = self.refresh_accounts(Freshness::Current).await?;
        let why = "this would remove the namespace's own users, which needs the right admin";
        // While authentication is enabled, the head ignores imported accounts that have no users.
        let removes =
            if table.accounts().enabled { deletes } else { !table.accounts().users.is_empty() };
        if removes { Err(Failure::new(FailureKind::Precondition, why)) } else { Ok(()) }
    }

    /// The accounts with the hashes of their passwords. If [`Self::lacks_admin`], they have no users and roles.
    pub(crate) async fn export_accounts(&self) -> Result<Accounts, Failure> {
        let table = self.refresh_accounts(Freshness::Current).await?;
        self.check_root(USERS_CALL, &table)?;
        let Accounts { version, own, enabled, .. } = *table.accounts();
        if self.lacks_admin() || !own {
            return Ok(Accounts { version, own, enabled, ..Accounts::default() });
        }
        if let Some(caller) = self.outsider().or(self.caller.as_ref()) {
            // A failure is logged, and does not stop a backup.
            _ = caller.audit(USERS_CALL, &format!("namespace {}", self.name), Outcome::Allowed);
        }
        Ok(Accounts { token_key: Bytes::new(), ..table.accounts().clone() })
    }
}

/// The users of one namespace, as the sender of one request sees them.
pub struct Users(pub(crate) Client);

#[allow(clippy::missing_errors_doc, reason = "each fails with a status for etcd's clients")]
impl Users {
    /// This node's copy, which may be outdated.
    pub fn cached(&self) -> Arc<AccountTable> {
        self.0.hub.accounts.table()
    }

    /// Updates this node's copy, and returns it.
    pub async fn refresh(&self, freshness: Freshness) -> Result<Arc<AccountTable>, Status> {
        self.0.refresh_accounts(freshness).await.map_err(status)
    }

    /// False if the cluster's feature level is known to be too low for a namespace's own users.
    pub fn are_possible(&self) -> bool {
        self.0.parts().multi.features().is_none_or(|level| level >= FeatureLevel::MIGRATION)
    }

    /// The sender as a user of the namespace; `None` if it need not be one.
    pub fn sender<'t>(
        &'t self,
        table: &'t AccountTable,
    ) -> Result<Option<NamespaceUser<'t>>, Status> {
        self.0.user(table).map_err(status)
    }

    /// Checks that the sender has the role `root`, or need not be a user of the namespace.
    pub fn check_root(&self, call: &str, table: &AccountTable) -> Result<(), Status> {
        self.0.check_root(call, table).map_err(status)
    }

    /// Stores what `edit` makes of the current accounts, and repeats that if they have changed meanwhile. `edit` gets
    /// them with the next version, and must check the sender's rights in the table. Returns the node's copy afterwards.
    pub async fn edit(
        &self,
        edit: impl Fn(&AccountTable, &mut Accounts) -> Result<(), Status> + Send + Sync,
    ) -> Result<Arc<AccountTable>, Status> {
        let (client, cache) = (&self.0, &self.0.hub.accounts);
        let _editing = cache.editing.lock().await;
        for _ in 0..ATTEMPTS_MAX {
            let table = self.refresh(Freshness::Current).await?;
            client.check_accounts_supported().map_err(status)?;
            let same =
                Accounts { version: table.accounts().version + 1, ..table.accounts().clone() };
            let mut next = same.clone();
            edit(&table, &mut next)?;
            if next == same {
                return Ok(table);
            }
            if !next.enabled {
                next.token_key.clear();
            }
            let write = Operation::new(&client.name, Request::WriteAccounts(next.clone()));
            match client.ask(&write).await {
                Ok(_) => {
                    cache.install(next);
                    return Ok(cache.table());
                }
                Err(failure) if failure.kind == FailureKind::StaleAccounts => {}
                Err(failure) => return Err(status(failure)),
            }
        }
        Err(status(FailureKind::StaleAccounts.into()))
    }

    /// Makes a change for an administrator of the cluster.
    pub(crate) async fn reset(&self, action: Action) -> Result<(), Status> {
        if let Some(caller) = &self.0.caller {
            let checked = caller.check(USERS_CALL, |it| it.check_cluster(Right::Admin));
            checked.map_err(|it| status(denied(it)))?;
            let target = format!("namespace {}: {action:?}", self.0.name);
            let audited = caller.audit(USERS_CALL, &target, Outcome::Started);
            audited.map_err(cribwork_rpc::ServerError::from)?;
        }
        let edited = self.edit(|_, next| {
            match action {
                Action::Read => {}
                Action::Own => next.own = true,
                Action::DisableAuth => next.enabled = false,
                Action::Delete => *next = Accounts { version: next.version, ..Accounts::default() },
            }
            Ok(())
        });
        edited.await.map(drop)
    }
}
