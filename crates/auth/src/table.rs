//! The users of one version of the policy.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, OnceLock};

use cribwork_proto::cribwork::security::{AuthMode, Grant, Policy, Right, Space, User};

use crate::quota::RateLimiter;
use crate::rights::Rights;

/// The user that has all rights.
pub const ROOT: &str = "root";
/// The name of every node. It has all rights too.
pub const NODE: &str = "node";
/// A caller without a certificate. It is a user only while it has a role.
pub const ANONYMOUS: &str = "anonymous";

/// The policy's mode. One that only a later build knows counts as the strictest.
pub fn mode_of(policy: &Policy) -> AuthMode {
    AuthMode::try_from(policy.auth).unwrap_or(AuthMode::On)
}

/// One user, with its usage on this node.
#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) user: User,
    policy: Arc<Policy>,
    /// Computed on first use, so that installing a policy does not cost users times grants.
    rights: OnceLock<Rights>,
    pub(crate) rate: Arc<RateLimiter>,
    pub(crate) connections: Arc<AtomicU32>,
    pub(crate) feeds: Arc<AtomicU32>,
}

impl Account {
    pub(crate) fn has_all_rights(&self) -> bool {
        self.user.name == ROOT || self.user.name == NODE
    }

    fn grants(&self) -> Vec<Grant> {
        let grant = |right: Right, space: Space| Grant {
            right: right.into(),
            space: space.into(),
            ..Grant::default()
        };
        if self.has_all_rights() {
            let keys = [Space::Raw, Space::Txn, Space::Etcd, Space::Keyspace]
                .map(|it| grant(Right::Write, it));
            return keys.into_iter().chain([grant(Right::Admin, Space::Unspecified)]).collect();
        }
        let roles = self.policy.roles.iter().filter(|role| self.user.roles.contains(&role.name));
        roles.flat_map(|role| role.grants.iter().cloned()).collect()
    }

    pub(crate) fn rights(&self) -> &Rights {
        self.rights.get_or_init(|| Rights::of(&self.grants()))
    }
}

/// The users of one version of the policy.
#[derive(Debug, Default)]
pub struct Table {
    mode: AuthMode,
    accounts: BTreeMap<String, Arc<Account>>,
}

impl Table {
    /// The table of `policy`. Users keep the usage that they have in `previous`.
    pub fn new(policy: Arc<Policy>, previous: &Table) -> Self {
        let built_in = [ROOT, NODE].map(|name| User { name: name.to_owned(), ..User::default() });
        let listed = policy.users.iter().filter(|it| it.name != ANONYMOUS || !it.roles.is_empty());
        let account = |user: User| {
            let old = previous.account(&user.name);
            let connections = old.map(|old| old.connections.clone()).unwrap_or_default();
            let feeds = old.map(|old| old.feeds.clone()).unwrap_or_default();
            // A debt is a time at the old rate, so it ends with that rate.
            let same_rate = old.filter(|old| old.user.rate_max == user.rate_max);
            let rate = same_rate.map(|old| old.rate.clone()).unwrap_or_default();
            let (name, policy, rights) = (user.name.clone(), policy.clone(), OnceLock::new());
            (name, Arc::new(Account { user, policy, rights, rate, connections, feeds }))
        };
        let accounts = listed.cloned().chain(built_in).map(account).collect();
        Self { mode: mode_of(&policy), accounts }
    }

    /// Whether rights are checked.
    pub fn mode(&self) -> AuthMode {
        self.mode
    }

    pub(crate) fn account(&self, name: &str) -> Option<&Arc<Account>> {
        self.accounts.get(name)
    }

    /// The rights of a user; `None` if there is no such user.
    pub fn rights(&self, name: &str) -> Option<&Rights> {
        self.account(name).map(|account| account.rights())
    }

    /// A user, and the grants of all its roles.
    pub fn describe(&self, name: &str) -> Option<(User, Vec<Grant>)> {
        self.account(name).map(|account| (account.user.clone(), account.grants()))
    }
}
