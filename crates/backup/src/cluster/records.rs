//! The cluster's settings and security policy, and what the user may read of them.

use std::collections::BTreeMap;

use cribwork_client::ClientError;
use cribwork_client::proto::admin::Setting;
use cribwork_client::proto::security::{AuthMode, Policy, Right, Space, TlsLevel, WhoAmIResponse};

use super::Cluster;

/// The settings that are a part of the security policy, and their values that refuse clients.
pub(crate) const AUTH_ON: (&str, &str) = ("auth", "on");
pub(crate) const TLS_REQUIRED: (&str, &str) = ("tls", "required");

/// The client's user. Asking first avoids refused calls, which the cluster audits and alerts on.
pub(crate) struct User(Option<WhoAmIResponse>);

impl User {
    /// False for a cluster whose build has no users.
    pub(crate) fn is_known(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn name(&self) -> &str {
        self.0.as_ref().map_or("anonymous", |it| &it.user)
    }

    /// The caller's grants, if the cluster enforces them.
    fn enforced(&self) -> Option<&WhoAmIResponse> {
        self.0.as_ref().filter(|it| it.auth() == AuthMode::On)
    }

    pub(crate) fn is_auth_on(&self) -> bool {
        self.enforced().is_some()
    }

    fn has_any(&self, rights: &[Right]) -> bool {
        self.enforced().is_none_or(|it| it.grants.iter().any(|it| rights.contains(&it.right())))
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.has_any(&[Right::Admin])
    }

    pub(crate) fn may_monitor(&self) -> bool {
        self.has_any(&[Right::Monitor, Right::Operate, Right::Admin])
    }

    pub(crate) fn reads_all_namespaces(&self) -> bool {
        self.enforced().is_none_or(|it| {
            let mut grants = it.grants.iter().filter(|grant| grant.space() == Space::Etcd);
            grants.any(|grant| grant.start.is_empty() && grant.end.is_empty())
        })
    }

    pub(crate) fn is_on_trial(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.auth() == AuthMode::Trial)
    }

    /// True if the user has a grant on all keyspaces. An older build lists none for `root`.
    pub(crate) fn has_all_keyspaces(&self) -> bool {
        let mut grants = self.0.iter().flat_map(|it| &it.grants);
        self.name() == "root" || grants.any(|it| it.space() == Space::Keyspace && it.end.is_empty())
    }

    /// Says that the user lacks `right`.
    pub(crate) fn lacks(&self, right: &str) -> String {
        format!("user {:?} lacks the right {right}", self.name())
    }
}

/// True if `policy` has no record, and refuses nobody. A backup need not hold such a policy.
pub(crate) fn is_blank(policy: &Policy) -> bool {
    policy.users.len() + policy.roles.len() + policy.passwords.len() + policy.revoked.len() == 0
        && policy.auth == AuthMode::Off as i32
        && policy.tls < TlsLevel::Peers as i32
}

/// True if the cluster refuses a call whenever it is made, as a node does that does not know it.
pub(crate) fn is_refused(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { retryable: false, .. })
}

pub(crate) fn values(settings: &[Setting]) -> BTreeMap<String, String> {
    settings.iter().map(|it| (it.key.clone(), it.value.clone())).collect()
}

impl Cluster {
    pub(crate) async fn user(&self) -> Result<User, ClientError> {
        match self.retry(|| self.admin.who_am_i()).await {
            // A build without the call sends no code.
            Err(ClientError::Refused { server_code, .. }) if server_code.is_empty() => {
                Ok(User(None))
            }
            seen => Ok(User(Some(seen?))),
        }
    }

    /// `None` if `user` may not read them.
    pub(crate) async fn settings(&self, user: &User) -> Result<Option<Vec<Setting>>, ClientError> {
        match user.may_monitor() {
            true => self.retry(|| self.admin.config("", None)).await.map(Some),
            false => Ok(None),
        }
    }
}
