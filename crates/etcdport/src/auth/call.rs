//! One call of the `Auth` service, and whose users it is about.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use cribwork_auth::accounts::AccountTable;
use cribwork_auth::audit::Outcome;
use cribwork_auth::{AuthMode, Caller, ROOT, Right, mode_of};
use cribwork_etcd::{Credentials, Freshness, Users};
use cribwork_proto::cribwork::security::Password;
use cribwork_proto::etcd::etcdserverpb::ResponseHeader;
use cribwork_rpc::ServerError;
use cribwork_security::passwords::{Origin, checked_bcrypt};
use cribwork_security::policy::TokenUser;
use cribwork_security::{Session, refused, session_of};
use cribwork_types::namespace::Name;
use tonic::{Extensions, Status};

use super::admission::{AUTH_PATH, audited_as, in_etcd_terms};
use super::change::{Change, NewPassword};
use super::edits::Action;
use super::errors::status;
use super::permissions;
use crate::host::Host;

/// One admitted call.
pub(super) struct Call {
    pub(super) node: Arc<dyn Host>,
    pub(super) namespace: Name,
    pub(super) session: Arc<Session>,
    pub(super) origin: Origin,
    pub(super) caller: Caller,
    pub(super) users: Users,
    pub(super) path: String,
    login: Option<TokenUser>,
    /// The rights of `caller` in the cluster apply.
    is_checked: bool,
    /// The caller must never see or change the cluster's users.
    is_confined: bool,
}

impl Call {
    pub(super) fn new(
        node: Arc<dyn Host>,
        namespace: Name,
        method: &str,
        extensions: &Extensions,
    ) -> Result<Self, Status> {
        let (session, login) = (session_of(extensions)?, extensions.get::<TokenUser>().cloned());
        let is_outsider = extensions.get::<Credentials>().is_some_and(|it| it.outsider.is_some());
        let (checked, own) = (extensions.get::<Caller>(), node.guard().authorizer.caller(&session));
        Ok(Self {
            origin: Origin {
                host: session.host(),
                deadline: node.admission().requester(extensions).deadline,
            },
            caller: checked.unwrap_or(own).clone(),
            users: node.etcd()?.users(&namespace, extensions),
            path: format!("{AUTH_PATH}{method}"),
            is_checked: checked.is_some(),
            is_confined: is_outsider || (session.port_client().is_some() && login.is_none()),
            node,
            namespace,
            session,
            login,
        })
    }

    pub(super) fn header(&self) -> Option<ResponseHeader> {
        Some(self.node.etcd().ok()?.api(&self.namespace).header())
    }

    /// The namespace's current users; `None` if the call is about the cluster's. It is if the cluster uses its own
    /// rights and the namespace does not.
    pub(super) async fn own_users(&self) -> Result<Option<Arc<AccountTable>>, Status> {
        if !self.is_confined && !self.users.are_possible() {
            return Ok(None);
        }
        let table = self.users.refresh(Freshness::Current).await?;
        let policy = self.node.guard().policy();
        let uses_rights = mode_of(&policy) != AuthMode::Off
            || policy.users.len() + policy.roles.len() + policy.passwords.len() > 0;
        Ok((self.is_confined || table.accounts().own || !uses_rights).then_some(table))
    }

    /// Checks that the caller may manage the namespace's own users.
    pub(super) fn check_root(&self, table: &AccountTable) -> Result<(), Status> {
        if self.is_checked {
            self.recheck_admin()?;
        }
        self.users.check_root(&self.path, table)
    }

    pub(super) fn user(&self) -> &str {
        &self.caller.identity().user
    }

    /// Checks the right `admin` as it is now, which may be long after the call was admitted.
    pub(super) fn check_admin(&self) -> Result<(), Status> {
        let checked = self.caller.check(&self.path, |rights| rights.check_cluster(Right::Admin));
        checked.map_err(|denied| status(in_etcd_terms(denied.into())))
    }

    /// Repeats the check of a method that needs `admin`. On trial, the first check has audited it already.
    pub(super) fn recheck_admin(&self) -> Result<(), Status> {
        match self.caller.tenant().is_some_and(|tenant| tenant.is_enforced()) {
            true => self.check_admin(),
            false => Ok(()),
        }
    }

    pub(super) fn require_tls(&self) -> Result<(), ServerError> {
        match self.session.has_tls() {
            true => Ok(()),
            false => Err(refused(
                "a password needs a connection with TLS",
                "start the nodes with --certs-dir, and connect to an https endpoint with ca.crt",
            )),
        }
    }

    /// The stored form of a new password of the cluster's. An empty one means none.
    async fn hash(
        &self,
        NewPassword { text, hashed }: NewPassword,
    ) -> Result<Option<Password>, Status> {
        if !hashed.is_empty() {
            let why = "a hashed password is not supported: send the password itself";
            return Err(status(ServerError::Invalid(why.to_owned())));
        }
        if text.is_empty() {
            return Ok(None);
        }
        self.require_tls().map_err(status)?;
        let hashed = self.node.guard().passwords.hash(self.origin, text).await;
        hashed.map(Some).map_err(status)
    }

    /// The bcrypt hash that `change` stores; empty for none. As in etcd, only a new user's password can be empty.
    async fn bcrypt(&self, change: &Change) -> Result<Bytes, ServerError> {
        let (Change::AddUser(_, Some(new)) | Change::SetPassword(_, new)) = change else {
            return Ok(Bytes::new());
        };
        if !new.hashed.is_empty() {
            let hash = BASE64.decode(&new.hashed).unwrap_or_default();
            return checked_bcrypt(&hash).map(|text| text.to_owned().into());
        }
        if new.text.is_empty() && matches!(change, Change::SetPassword(..)) {
            return Ok(Bytes::new());
        }
        self.node.guard().passwords.hash_bcrypt(self.origin, new.text.clone()).await
    }

    /// Audits and makes a change, and returns once every node enforces it.
    pub(super) async fn change(self, change: Change) -> Result<Option<ResponseHeader>, Status> {
        let (own, header) = (self.own_users().await?, self.header());
        // The cluster's root is built in, so its password can be set before the cluster uses any rights.
        let is_cluster_root = self.session.user() == ROOT
            && !self.is_confined
            && matches!(&change, Change::SetPassword(name, _) if name == ROOT);
        match own.filter(|it| it.accounts().own || !is_cluster_root) {
            Some(table) => self.change_own(&table, change).await?,
            None => self.change_policy(change).await?,
        }
        Ok(header)
    }

    async fn change_own(&self, table: &AccountTable, change: Change) -> Result<(), Status> {
        self.check_root(table)?;
        let (guard, hash) = (self.node.guard(), self.bcrypt(&change).await.map_err(status)?);
        let caller = match self.users.sender(table)? {
            Some(user) => audited_as(guard, &self.session, &self.namespace, user.name),
            None => self.caller.clone(),
        };
        let target = format!("namespace {}: {}", self.namespace, change.describe());
        let started = guard.authorizer.audit_start(&caller, &self.path, &target).await;
        let audited = started.map_err(|failed| status(failed.into()))?;
        let edit = self.users.edit(|table, next| {
            self.check_root(table)?;
            change.apply(next, hash.clone()).map_err(status)
        });
        let changed = edit.await;
        audited.end(if changed.is_ok() { Outcome::Finished } else { Outcome::Failed });
        if changed.is_ok() {
            let text = format!("{} in namespace {}", change.as_event(), self.namespace);
            self.node.record_change(&caller.identity().user, &text);
        }
        changed.map(drop)
    }

    async fn change_policy(self, change: Change) -> Result<(), Status> {
        let action = match change {
            Change::Enable => Action::SetMode(AuthMode::On),
            Change::Disable => Action::SetMode(AuthMode::Off),
            Change::AddUser(name, None) => Action::AddUser(name, None),
            Change::AddUser(name, Some(new)) => Action::AddUser(name, self.hash(new).await?),
            Change::SetPassword(name, new) => Action::SetPassword(name, self.hash(new).await?),
            Change::DeleteUser(name) => Action::DeleteUser(name),
            Change::GrantRole(member) => Action::GrantRole(member),
            Change::RevokeRole(member) => Action::RevokeRole(member),
            Change::AddRole(name) => Action::AddRole(name),
            Change::DeleteRole(name) => Action::DeleteRole(name),
            Change::Grant(role, it) => {
                Action::Grant(role, permissions::to_grant(&self.namespace, &it).map_err(status)?)
            }
            Change::Revoke(role, it) => {
                Action::Revoke(role, permissions::keys(&self.namespace, &it.key, &it.range_end))
            }
        };
        self.recheck_admin()?;
        let (Self { node, session, caller, login, path, .. }, target) = (self, action.target());
        let started = node.guard().authorizer.audit_start(&caller, &path, &target).await;
        let audited = started.map_err(|failed| status(failed.into()))?;
        let changed = node.clone().edit_policy(session, login, action.into_edit()).await;
        audited.end(if changed.is_ok() { Outcome::Finished } else { Outcome::Failed });
        changed.map_err(status)
    }
}
