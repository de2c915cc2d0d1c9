//! The users that an etcd namespace has of its own, with etcd's rules. They have no right outside it.

use std::sync::OnceLock;

use cribwork_proto::cribwork::namespaces::key_permission::Kind;
use cribwork_proto::cribwork::namespaces::{Account, AccountRole, Accounts, KeyPermission};
use cribwork_proto::cribwork::security::Password;
use cribwork_types::KeyRange;
use sha2::{Digest, Sha256};

use crate::rights::{Access, Intervals};
use crate::table::ROOT;
use crate::token;

/// What the token of a namespace's user starts with. That of a cluster's user starts with a hexadecimal digit.
pub const TOKEN_PREFIX: &str = "n.";

/// What one user may do. Unlike in the cluster's rights, writing does not include reading.
#[derive(Debug)]
pub struct Permissions {
    /// The user has the role `root`.
    pub is_root: bool,
    read: Intervals,
    write: Intervals,
}

impl Permissions {
    fn of(&self, access: Access) -> &Intervals {
        if access == Access::Read { &self.read } else { &self.write }
    }

    /// The permitted keys, in order.
    pub fn intervals(&self, access: Access) -> &[KeyRange] {
        &self.of(access).0
    }

    /// True if all of `keys` are permitted.
    pub fn allows(&self, access: Access, keys: &KeyRange) -> bool {
        self.of(access).at(&keys.start).is_some_and(|it| it.covers(keys))
    }
}

/// The keys of a permission.
pub fn keys_of(KeyPermission { key, range_end, .. }: &KeyPermission) -> KeyRange {
    let end = match &range_end[..] {
        [] => [&key[..], &[0]].concat(),
        [0] => Vec::new(),
        end => end.to_vec(),
    };
    // No key is empty, so an interval from the smallest key has no lower bound.
    KeyRange::new(if key[..] == [0] { Vec::new() } else { key.to_vec() }, end)
}

/// What a genuine token says.
pub struct Claims {
    /// Its user.
    pub user: String,
    /// In Unix milliseconds.
    pub expiry_ms: u64,
    key: [u8; token::KEY_BYTES],
}

/// What is computed on a user's first request, so that a new version does not cost users times permissions.
#[derive(Default)]
struct Derived {
    permissions: OnceLock<Permissions>,
    token_key: OnceLock<[u8; token::KEY_BYTES]>,
}

/// One version of a namespace's accounts.
#[derive(Default)]
pub struct AccountTable {
    accounts: Accounts,
    /// One for each user.
    derived: Vec<Derived>,
}

impl AccountTable {
    /// The table of `accounts`, whose users and roles are sorted.
    pub fn new(accounts: Accounts) -> Self {
        Self { derived: accounts.users.iter().map(|_| Derived::default()).collect(), accounts }
    }

    /// The accounts.
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    fn find(&self, name: &str) -> Option<(&Account, &Derived)> {
        let at = self.accounts.users.binary_search_by(|it| it.name.as_str().cmp(name)).ok()?;
        Some((&self.accounts.users[at], &self.derived[at]))
    }

    /// The user of this name.
    pub fn user(&self, name: &str) -> Option<&Account> {
        Some(self.find(name)?.0)
    }

    /// The stored role of this name.
    pub fn role(&self, name: &str) -> Option<&AccountRole> {
        let roles = &self.accounts.roles;
        roles.get(roles.binary_search_by(|it| it.name.as_str().cmp(name)).ok()?)
    }

    /// What a user may do; `None` if there is no such user.
    pub fn permissions(&self, name: &str) -> Option<&Permissions> {
        let (user, derived) = self.find(name)?;
        Some(derived.permissions.get_or_init(|| {
            let is_root = user.roles.iter().any(|role| role == ROOT);
            let keys = |kind: Kind| {
                let roles = user.roles.iter().filter_map(|role| self.role(role));
                let granted = (roles.flat_map(|role| &role.permissions))
                    .filter(|it| it.kind == kind as i32 || it.kind == Kind::ReadWrite as i32);
                Intervals::union(granted.map(keys_of).chain(is_root.then(KeyRange::all)).collect())
            };
            Permissions { is_root, read: keys(Kind::Read), write: keys(Kind::Write) }
        }))
    }

    /// The key of a user's tokens. It changes with the password, and with the namespace's secret.
    fn token_key(&self, name: &str) -> Option<&[u8; token::KEY_BYTES]> {
        let secret = &self.accounts.token_key;
        let (user, derived) = self.find(name).filter(|_| secret.len() == token::KEY_BYTES)?;
        Some(derived.token_key.get_or_init(|| {
            Sha256::digest([&secret[..], &user.password_version.to_be_bytes()].concat()).into()
        }))
    }

    fn signer(&self, name: &str) -> Option<Password> {
        let token_key = self.token_key(name)?.to_vec().into();
        Some(Password { user: name.to_owned(), token_key, ..Password::default() })
    }

    /// A new token; `None` if there is no such user, or the namespace has no secret yet.
    pub fn issue(&self, user: &str, now_ms: u64) -> Option<String> {
        Some(format!("{TOKEN_PREFIX}{}", token::issue(&self.signer(user)?, now_ms)?))
    }

    /// What `token` says, if it is genuine. It may have expired.
    pub fn verify(&self, token: &[u8]) -> Option<Claims> {
        let token = token.strip_prefix(TOKEN_PREFIX.as_bytes())?;
        let (Password { user, .. }, expiry_ms) = token::open(token, |user| self.signer(user))?;
        Some(Claims { key: *self.token_key(&user)?, user, expiry_ms })
    }

    /// True if a token that an earlier version has verified is genuine in this one too.
    pub fn upholds(&self, claims: &Claims) -> bool {
        self.token_key(&claims.user) == Some(&claims.key)
    }
}
