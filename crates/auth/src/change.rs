//! Changes of users and roles. Every node holds all of them in memory, so each list has a limit.

use cribwork_proto::cribwork::security::change_request::Change;
use cribwork_proto::cribwork::security::{
    AuthMode, Grant, Password, Policy, Right, Role, RoleGrant, Space, User, UserQuota, UserRole,
};
use cribwork_types::KeyRange;
use cribwork_types::keyspace::Prefix;
use cribwork_types::namespace::Name;

use crate::table::{ANONYMOUS, NODE, ROOT};

const USERS_MAX: usize = 1024;
const ROLES_MAX: usize = 1024;
const ROLES_PER_USER_MAX: usize = 64;
/// Grants of all roles together.
const GRANTS_MAX: usize = 4096;
const BOUND_BYTES_MAX: usize = 256;
/// X.509's limit for a common name.
const NAME_CHARS_MAX: usize = 64;

/// Why a change was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The change is malformed, or exceeds a limit.
    #[error("{0}")]
    Invalid(String),
    /// What it refers to does not exist.
    #[error("{0} not found")]
    NotFound(String),
}

fn invalid<T>(why: impl Into<String>) -> Result<T, ChangeError> {
    Err(ChangeError::Invalid(why.into()))
}

/// Applies a change of the mode, a user or a role, and ignores any other. After an error `policy` must be discarded.
///
/// # Errors
/// [`ChangeError`].
pub fn apply(policy: &mut Policy, change: &Change) -> Result<(), ChangeError> {
    match change {
        Change::Tls(_) | Change::Revoke(_) | Change::Reinstate(_) => {}
        Change::Auth(mode) if AuthMode::try_from(*mode).is_ok() => policy.auth = *mode,
        Change::Auth(mode) => return invalid(format!("{mode} is not a mode of auth")),
        Change::CreateUser(name) => create_user(policy, name)?,
        Change::DeleteUser(name) => {
            let at = user_index(policy, name)?;
            policy.users.remove(at);
            policy.passwords.retain(|password| password.user != *name);
        }
        Change::CreateRole(name) => create_role(policy, name)?,
        Change::DeleteRole(name) => {
            policy.roles.remove(role_index(policy, name)?);
            policy.users.iter_mut().for_each(|user| user.roles.retain(|role| role != name));
        }
        Change::GrantRight(change) => grant_right(policy, change)?,
        Change::RevokeRight(RoleGrant { role, grant }) => {
            let (at, grant) = (role_index(policy, role)?, checked(grant.as_ref())?);
            let missing = || ChangeError::NotFound(format!("exactly this grant of role {role:?}"));
            let grants = &mut policy.roles[at].grants;
            grants.remove(grants.iter().position(|it| it == grant).ok_or_else(missing)?);
        }
        Change::GrantRole(change) => grant_role(policy, change)?,
        Change::RevokeRole(UserRole { user, role }) => {
            check_name("role", role)?;
            let at = user_index(policy, user)?;
            let missing = |_| ChangeError::NotFound(format!("role {role:?} of user {user:?}"));
            let roles = &mut policy.users[at].roles;
            roles.remove(roles.binary_search(role).map_err(missing)?);
        }
        Change::SetQuota(UserQuota { user, rate_max, connections_max }) => {
            let at = user_index(policy, user)?;
            let user = &mut policy.users[at];
            user.rate_max = rate_max.unwrap_or(user.rate_max);
            user.connections_max = connections_max.unwrap_or(user.connections_max);
        }
    }
    Ok(())
}

/// Gives `user` a password, or with `None` takes it away. Of the built-in users, only `root` can have one.
///
/// # Errors
/// [`ChangeError`].
pub fn set_password(
    policy: &mut Policy,
    user: &str,
    password: Option<Password>,
) -> Result<(), ChangeError> {
    match user {
        ANONYMOUS => return invalid(format!("the user {user:?} cannot have a password")),
        ROOT => {}
        _ => _ = user_index(policy, user)?,
    }
    policy.passwords.retain(|password| password.user != user);
    if let Some(password) = password {
        let at = policy.passwords.partition_point(|other| other.user.as_str() < user);
        policy.passwords.insert(at, Password { user: user.to_owned(), ..password });
    }
    Ok(())
}

/// The password of `user`, if it has one.
pub fn password_of<'p>(policy: &'p Policy, user: &str) -> Option<&'p Password> {
    let at = policy.passwords.binary_search_by(|password| password.user.as_str().cmp(user));
    policy.passwords.get(at.ok()?)
}

/// True if `policy` has passwords or grants in [`Space::Etcd`], which builds before `FeatureLevel::ETCD` do not know.
pub fn uses_etcd(policy: &Policy) -> bool {
    let mut grants = policy.roles.iter().flat_map(|role| &role.grants);
    !policy.passwords.is_empty() || grants.any(|grant| grant.space() == Space::Etcd)
}

/// All keys of a namespace, as grants in [`Space::Etcd`] name them.
pub fn namespace_keys(namespace: &Name) -> KeyRange {
    KeyRange::new(format!("{namespace}/"), format!("{namespace}0"))
}

/// True if `keys` are all keys, or lie in one namespace. A grant that lacks the namespace's name would give nothing,
/// and one that lacks the slash or an end would reach into other namespaces.
fn respects_namespaces(keys: &KeyRange) -> bool {
    let name = keys.start.split(|byte| *byte == b'/').next().unwrap_or_default();
    let name = str::from_utf8(name).ok().and_then(|name| name.parse::<Name>().ok());
    *keys == KeyRange::all() || name.is_some_and(|name| namespace_keys(&name).covers(keys))
}

fn check_name(kind: &str, name: &str) -> Result<(), ChangeError> {
    // A slash separates the user from its own text in the id of a service safe point.
    let is_odd = name.trim() != name || name.chars().any(|it| it.is_control() || it == '/');
    if is_odd || !(1..=NAME_CHARS_MAX).contains(&name.chars().count()) {
        return invalid(format!(
            "a {kind}'s name has 1 to {NAME_CHARS_MAX} characters, without control characters, slashes, or spaces at its ends"
        ));
    }
    Ok(())
}

fn check_room(what: &str, count: usize, max: usize) -> Result<(), ChangeError> {
    match count < max {
        true => Ok(()),
        false => {
            invalid(format!("there are {max} {what} already, which is the limit: remove one first"))
        }
    }
}

fn find_user(policy: &Policy, name: &str) -> Result<Result<usize, usize>, ChangeError> {
    check_name("user", name)?;
    if name == ROOT || name == NODE {
        return invalid(format!(
            "the user {name:?} is built in, has all rights, and cannot be changed"
        ));
    }
    Ok(policy.users.binary_search_by(|user| user.name.as_str().cmp(name)))
}

fn create_user(policy: &mut Policy, name: &str) -> Result<(), ChangeError> {
    if let Err(at) = find_user(policy, name)? {
        check_room("users", policy.users.len(), USERS_MAX)?;
        policy.users.insert(at, User { name: name.to_owned(), ..User::default() });
    }
    Ok(())
}

/// The position of a user. `anonymous` is added to the list on its first change.
fn user_index(policy: &mut Policy, name: &str) -> Result<usize, ChangeError> {
    if name == ANONYMOUS {
        create_user(policy, name)?;
    }
    find_user(policy, name)?.map_err(|_| ChangeError::NotFound(format!("user {name:?}")))
}

fn find_role(policy: &Policy, name: &str) -> Result<Result<usize, usize>, ChangeError> {
    check_name("role", name)?;
    Ok(policy.roles.binary_search_by(|role| role.name.as_str().cmp(name)))
}

fn create_role(policy: &mut Policy, name: &str) -> Result<(), ChangeError> {
    if let Err(at) = find_role(policy, name)? {
        check_room("roles", policy.roles.len(), ROLES_MAX)?;
        policy.roles.insert(at, Role { name: name.to_owned(), grants: Vec::new() });
    }
    Ok(())
}

fn role_index(policy: &Policy, name: &str) -> Result<usize, ChangeError> {
    find_role(policy, name)?.map_err(|_| ChangeError::NotFound(format!("role {name:?}")))
}

fn checked(grant: Option<&Grant>) -> Result<&Grant, ChangeError> {
    let Some(grant) = grant.filter(|grant| grant.right() != Right::Unspecified) else {
        return invalid("the grant names no right");
    };
    let Grant { right, start, end, .. } = grant;
    if !matches!(grant.right(), Right::Read | Right::Write) {
        let is_bare = *grant == Grant { right: *right, ..Grant::default() };
        return if is_bare {
            Ok(grant)
        } else {
            invalid("a cluster right has no space and no keys")
        };
    }
    if grant.space() == Space::Unspecified {
        return invalid("read and write need a space: raw, txn or etcd");
    }
    if start.len().max(end.len()) > BOUND_BYTES_MAX {
        return invalid(format!("a grant's prefix or bound has at most {BOUND_BYTES_MAX} bytes"));
    }
    let keys = KeyRange::new(start.clone(), end.clone());
    if keys.is_empty() {
        return invalid("the grant has no keys, because its end is not above its start");
    }
    if grant.space() == Space::Keyspace
        && keys != KeyRange::all()
        && Prefix::of_spans(std::slice::from_ref(&keys)).is_none()
    {
        return invalid(
            "a grant in the space keyspace has all keys: for a part, use --keyspace NAME with the space raw or txn",
        );
    }
    if grant.space() == Space::Etcd && !respects_namespaces(&keys) {
        return invalid(
            "a grant in the space etcd lies in one namespace, or has all keys: write the key K as NAMESPACE/K, such as default//registry/",
        );
    }
    Ok(grant)
}

fn grant_right(policy: &mut Policy, change: &RoleGrant) -> Result<(), ChangeError> {
    let (at, grant) = (role_index(policy, &change.role)?, checked(change.grant.as_ref())?);
    if !policy.roles[at].grants.contains(grant) {
        check_room("grants", policy.roles.iter().map(|role| role.grants.len()).sum(), GRANTS_MAX)?;
        policy.roles[at].grants.push(grant.clone());
    }
    Ok(())
}

fn grant_role(policy: &mut Policy, change: &UserRole) -> Result<(), ChangeError> {
    let at = user_index(policy, &change.user)?;
    role_index(policy, &change.role)?;
    let roles = &mut policy.users[at].roles;
    if let Err(at) = roles.binary_search(&change.role) {
        check_room("roles of this user", roles.len(), ROLES_PER_USER_MAX)?;
        roles.insert(at, change.role.clone());
    }
    Ok(())
}
