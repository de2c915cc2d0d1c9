//! Users, roles and rights.

use cribwork_proto::cribwork::security::{AuthMode, Grant, Right, Role, Space, User};
use cribwork_types::KeyRange;
use cribwork_types::keyspace::{Mode, Prefix};
use serde::Serialize;

use super::escape::{as_argument, hex};
use super::keys::with_prefix;

/// The value of the setting `auth`.
pub fn auth_name(mode: AuthMode) -> &'static str {
    match mode {
        AuthMode::Off => "off",
        AuthMode::Trial => "trial",
        AuthMode::On => "on",
    }
}

/// A user.
#[derive(Serialize)]
pub struct UserRow {
    /// Its name.
    pub name: String,
    /// The names of its roles.
    pub roles: Vec<String>,
    /// Null for no limit.
    pub rate_max: Option<u64>,
    /// Null for no limit.
    pub connections_max: Option<u32>,
}

impl From<User> for UserRow {
    fn from(user: User) -> Self {
        Self {
            name: user.name,
            roles: user.roles,
            rate_max: Some(user.rate_max).filter(|max| *max > 0),
            connections_max: Some(user.connections_max).filter(|max| *max > 0),
        }
    }
}

/// A role.
#[derive(Serialize)]
pub struct RoleRow {
    /// Its name.
    pub name: String,
    /// Its grants.
    pub rights: Vec<RightRow>,
}

impl From<Role> for RoleRow {
    fn from(role: Role) -> Self {
        Self { name: role.name, rights: role.grants.iter().map(RightRow::new).collect() }
    }
}

/// One grant. For a cluster right, all fields but `right` are null.
#[derive(Serialize)]
pub struct RightRow {
    right: &'static str,
    space: Option<&'static str>,
    /// Null unless the keys are exactly those with a prefix, and that is UTF-8.
    prefix: Option<String>,
    prefix_hex: Option<String>,
    start_hex: Option<String>,
    /// Empty means unbounded.
    end_hex: Option<String>,
    /// The grant in words, for tables.
    #[serde(skip)]
    pub description: String,
}

/// Describes a grant within one keyspace by its keys there.
fn in_keyspace(grant: &Grant) -> Option<String> {
    let prefix = Prefix::of_key(&grant.start).filter(|_| grant.space() == Space::Keyspace)?;
    let KeyRange { start, end } =
        prefix.strip_from_span(&KeyRange::new(grant.start.clone(), grant.end.clone()))?;
    let space = if prefix.mode == Mode::Raw { Space::Raw } else { Space::Txn };
    let inside = RightRow::new(&Grant { right: grant.right, space: space.into(), start, end });
    Some(format!("{} in keyspace {}", inside.description, prefix.id.0))
}

impl RightRow {
    /// Describes a grant.
    pub fn new(grant: &Grant) -> Self {
        let right = match grant.right() {
            Right::Unspecified => "unknown",
            Right::Read => "read",
            Right::Write => "write",
            Right::Monitor => "monitor",
            Right::Hold => "hold",
            Right::Operate => "operate",
            Right::Admin => "admin",
        };
        let space = match grant.space() {
            Space::Unspecified => None,
            Space::Raw => Some("raw"),
            Space::Txn => Some("txn"),
            Space::Etcd => Some("etcd"),
            Space::Keyspace => Some("keyspace"),
        };
        let is_prefix = space.is_some() && with_prefix(grant.start.clone()).end == grant.end;
        let prefix = is_prefix.then_some(&grant.start[..]);
        let (start, end) = (as_argument(&grant.start), as_argument(&grant.end));
        let keys = match (start.is_empty(), end.is_empty()) {
            (true, true) => "all keys".to_owned(),
            _ if is_prefix => format!("prefix {start}"),
            (true, false) => format!("below {end}"),
            (false, true) => format!("from {start}"),
            (false, false) => format!("from {start} below {end}"),
        };
        Self {
            right,
            space,
            prefix: prefix.and_then(|prefix| std::str::from_utf8(prefix).ok()).map(str::to_owned),
            prefix_hex: prefix.map(hex),
            start_hex: space.map(|_| hex(&grant.start)),
            end_hex: space.map(|_| hex(&grant.end)),
            description: match space {
                Some(space) => {
                    in_keyspace(grant).unwrap_or_else(|| format!("{right} {space} {keys}"))
                }
                None => right.to_owned(),
            },
        }
    }
}
