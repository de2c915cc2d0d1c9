//! The tenants' accounts, and the rights on them.
//!
//! | prefix | alice | bob |
//! | --- | --- | --- |
//! | `u1/` | write | |
//! | `u2/` | | write |
//! | `u3/` | write | read |
//! | `u4/` | write | write |
//!
//! The private prefixes sort first, so a client that takes the smallest key as the primary takes a private one.

use bytes::Bytes;
use cribwork_proto::cribwork::security::change_request::Change;
use cribwork_proto::cribwork::security::{AuthMode, Grant, Right, RoleGrant, Space, UserRole};
use cribwork_types::KeyRange;

use crate::env::network::TENANT_HOSTS;
use crate::random::Random;

/// Accounts under each prefix. They are few, so that transactions often meet each other's locks.
const ACCOUNTS: u64 = 3;

/// The accounts under one prefix.
#[derive(Clone, Copy)]
pub(super) struct Group {
    /// The prefix without its slash.
    name: &'static str,
    /// Follows the prefix in every key. It ends within the first eight bytes, so it is intact in encoded keys too.
    pub(super) marker: &'static str,
}

const OF_ALICE: Group = Group { name: "u1", marker: "MARK1" };
const OF_BOB: Group = Group { name: "u2", marker: "MARK2" };
/// Alice writes these accounts, and Bob only reads them.
pub(super) const PUBLISHED: Group = Group { name: "u3", marker: "MARK3" };
/// Both tenants write these accounts.
pub(super) const SHARED: Group = Group { name: "u4", marker: "MARK4" };
const GROUPS: [Group; 4] = [OF_ALICE, OF_BOB, PUBLISHED, SHARED];

impl Group {
    /// All keys with the prefix.
    pub(super) fn span(self) -> KeyRange {
        KeyRange::new(format!("{}/", self.name), format!("{}0", self.name))
    }

    fn account(self, number: u64) -> Bytes {
        format!("{}/{}-{number}", self.name, self.marker).into()
    }

    pub(super) fn accounts(self) -> impl Iterator<Item = Bytes> {
        (0..ACCOUNTS).map(move |number| self.account(number))
    }

    /// A random account.
    pub(super) fn draw(self, random: &mut Random) -> Bytes {
        self.account(random.below(ACCOUNTS))
    }
}

/// A user, and its role of the same name.
#[derive(Clone, Copy)]
pub(super) struct Tenant {
    pub(super) name: &'static str,
    /// The accounts on which the other tenant has no right.
    pub(super) private: Group,
    /// The other accounts that it may write.
    pub(super) writes: &'static [Group],
    /// The accounts that it may only read.
    reads: &'static [Group],
}

pub(super) const ALICE: Tenant =
    Tenant { name: TENANT_HOSTS[0], private: OF_ALICE, writes: &[PUBLISHED, SHARED], reads: &[] };
pub(super) const BOB: Tenant =
    Tenant { name: TENANT_HOSTS[1], private: OF_BOB, writes: &[SHARED], reads: &[PUBLISHED] };
pub(super) const TENANTS: [Tenant; 2] = [ALICE, BOB];

impl Tenant {
    fn rights(self) -> Vec<(Right, Group)> {
        let mut rights = vec![(Right::Write, self.private)];
        rights.extend(self.writes.iter().map(|group| (Right::Write, *group)));
        rights.extend(self.reads.iter().map(|group| (Right::Read, *group)));
        rights
    }

    /// All accounts that it may read.
    pub(super) fn readable(self) -> Vec<Bytes> {
        self.rights().into_iter().flat_map(|(_, group)| group.accounts()).collect()
    }
}

/// The accounts of all groups.
pub(super) fn accounts() -> Vec<Bytes> {
    GROUPS.into_iter().flat_map(Group::accounts).collect()
}

/// Split keys that give each group a range.
pub(super) fn first_bounds() -> Vec<Bytes> {
    GROUPS.into_iter().map(|group| group.span().start).collect()
}

/// A split key among the accounts, selected by `number`.
pub(in crate::traffic) fn split_key(number: u64) -> Vec<u8> {
    let accounts = accounts();
    accounts[(number % accounts.len() as u64) as usize].to_vec()
}

/// The changes that create the tenants and then turn `auth` on. Each may be repeated.
pub(super) fn policy() -> Vec<Change> {
    let mut changes = Vec::new();
    for tenant in TENANTS {
        let name = || tenant.name.to_owned();
        changes.extend([Change::CreateUser(name()), Change::CreateRole(name())]);
        for (right, group) in tenant.rights() {
            let KeyRange { start, end } = group.span();
            let grant = Grant { right: right.into(), space: Space::Txn.into(), start, end };
            changes.push(Change::GrantRight(RoleGrant { role: name(), grant: Some(grant) }));
        }
        changes.push(Change::GrantRole(UserRole { user: name(), role: name() }));
    }
    changes.push(Change::Auth(AuthMode::On.into()));
    changes
}
