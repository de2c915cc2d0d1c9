//! The changes that etcd's calls ask for, and their effect on a namespace's own users. The rules are etcd's.

use bytes::Bytes;
use cribwork_auth::ROOT;
use cribwork_auth::accounts::keys_of;
use cribwork_proto::cribwork::namespaces::key_permission::Kind;
use cribwork_proto::cribwork::namespaces::{Account, AccountRole, Accounts, KeyPermission};
use cribwork_proto::cribwork::security::UserRole;
use cribwork_proto::etcd::authpb::Permission;
use cribwork_rpc::ServerError;

use super::errors::{Known, refuse_if};

/// Length limit of a user's name, which is a part of its tokens.
const NAME_BYTES_MAX: usize = 256;

/// A password as a request gives it.
pub(super) struct NewPassword {
    pub(super) text: String,
    /// A bcrypt hash in Base64, in place of the text.
    pub(super) hashed: String,
}

/// One call's change. It has no `Debug`, because it may hold a password.
pub(super) enum Change {
    Enable,
    Disable,
    /// `None` for a user that can never have a password.
    AddUser(String, Option<NewPassword>),
    SetPassword(String, NewPassword),
    DeleteUser(String),
    GrantRole(UserRole),
    RevokeRole(UserRole),
    AddRole(String),
    DeleteRole(String),
    Grant(String, Permission),
    /// Only the permission's keys count.
    Revoke(String, Permission),
}

fn user_of<'a>(accounts: &'a mut Accounts, name: &str) -> Result<&'a mut Account, Known> {
    accounts.users.iter_mut().find(|it| it.name == name).ok_or(Known::UserNotFound)
}

fn role_of<'a>(accounts: &'a mut Accounts, name: &str) -> Result<&'a mut AccountRole, Known> {
    accounts.roles.iter_mut().find(|it| it.name == name).ok_or(Known::RoleNotFound)
}

/// Removes the items that match, and fails with `missing` if there are none.
fn remove<T>(
    items: &mut Vec<T>,
    missing: Known,
    matches: impl Fn(&T) -> bool,
) -> Result<(), Known> {
    let count = items.len();
    items.retain(|item| !matches(item));
    refuse_if(items.len() == count, missing)
}

fn stored(permission: &Permission) -> KeyPermission {
    let Permission { perm_type: kind, key, range_end } = permission.clone();
    KeyPermission { kind, key, range_end }
}

fn has_same_keys(one: &KeyPermission, other: &Permission) -> bool {
    one.key == other.key && one.range_end == other.range_end
}

fn add_user(accounts: &mut Accounts, user: Account) -> Result<(), ServerError> {
    refuse_if(user.name.is_empty(), Known::UserEmpty)?;
    if user.name.len() > NAME_BYTES_MAX {
        let why = format!("a user's name has at most {NAME_BYTES_MAX} bytes");
        return Err(ServerError::Invalid(why));
    }
    let at = accounts.users.binary_search_by(|it| it.name.cmp(&user.name));
    let user = Account { password_version: accounts.version, ..user };
    accounts.users.insert(at.err().ok_or(Known::UserExists)?, user);
    Ok(())
}

fn add_role(accounts: &mut Accounts, name: &String) -> Result<(), Known> {
    refuse_if(name.is_empty(), Known::RoleEmpty)?;
    let at = accounts.roles.binary_search_by(|it| it.name.cmp(name));
    let role = AccountRole { name: name.clone(), permissions: Vec::new() };
    accounts.roles.insert(at.err().ok_or(Known::RoleExists)?, role);
    Ok(())
}

fn grant_role(accounts: &mut Accounts, UserRole { user, role }: &UserRole) -> Result<(), Known> {
    let exists = role == ROOT || role_of(accounts, role).is_ok();
    let roles = &mut user_of(accounts, user)?.roles;
    refuse_if(!exists, Known::RoleNotFound)?;
    if let Err(at) = roles.binary_search(role) {
        roles.insert(at, role.clone());
    }
    Ok(())
}

fn grant(accounts: &mut Accounts, role: &str, permission: &Permission) -> Result<(), Known> {
    let new = stored(permission);
    let is_invalid =
        new.key.is_empty() || keys_of(&new).is_empty() || Kind::try_from(new.kind).is_err();
    refuse_if(is_invalid, Known::InvalidManagement)?;
    let permissions = &mut role_of(accounts, role)?.permissions;
    permissions.retain(|it| !has_same_keys(it, permission));
    permissions.insert(permissions.partition_point(|it| it.key <= new.key), new);
    Ok(())
}

impl Change {
    /// Changes `accounts`, which have their next version. `hash` is that of the new password, if there is one. After an
    /// error they must be discarded.
    pub(super) fn apply(&self, accounts: &mut Accounts, hash: Bytes) -> Result<(), ServerError> {
        let (is_enabled, version) = (accounts.enabled, accounts.version);
        let protect = |is_root| refuse_if(is_enabled && is_root, Known::InvalidManagement);
        accounts.own |= !matches!(self, Self::Disable);
        match self {
            Self::Enable => {
                let root = user_of(accounts, ROOT).map_err(|_| Known::RootUserMissing)?;
                refuse_if(!root.roles.iter().any(|it| it == ROOT), Known::RootRoleMissing)?;
                accounts.enabled = true;
            }
            Self::Disable => accounts.enabled = false,
            Self::AddUser(name, password) => {
                let (name, no_password) = (name.clone(), password.is_none());
                add_user(
                    accounts,
                    Account { name, password: hash, no_password, ..Account::default() },
                )?;
            }
            Self::SetPassword(name, _) => {
                let user = user_of(accounts, name)?;
                if !user.no_password {
                    (user.password, user.password_version) = (hash, version);
                }
            }
            Self::DeleteUser(name) => {
                protect(name == ROOT)?;
                remove(&mut accounts.users, Known::UserNotFound, |it| it.name == *name)?;
            }
            Self::GrantRole(member) => grant_role(accounts, member)?,
            Self::RevokeRole(UserRole { user, role }) => {
                protect(user == ROOT && role == ROOT)?;
                remove(&mut user_of(accounts, user)?.roles, Known::RoleNotGranted, |it| {
                    it == role
                })?;
            }
            Self::AddRole(name) => add_role(accounts, name)?,
            Self::DeleteRole(name) => {
                protect(name == ROOT)?;
                remove(&mut accounts.roles, Known::RoleNotFound, |it| it.name == *name)?;
                accounts.users.iter_mut().for_each(|user| user.roles.retain(|it| it != name));
            }
            Self::Grant(role, permission) => grant(accounts, role, permission)?,
            Self::Revoke(role, keys) => {
                let permissions = &mut role_of(accounts, role)?.permissions;
                remove(permissions, Known::PermissionNotGranted, |it| has_same_keys(it, keys))?;
            }
        }
        Ok(())
    }

    /// What it does, for the audit log.
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Enable => "enable authentication".to_owned(),
            Self::Disable => "disable authentication".to_owned(),
            Self::AddUser(name, _) => format!("add user {name:?}"),
            Self::SetPassword(name, _) => format!("set the password of user {name:?}"),
            Self::DeleteUser(name) => format!("delete user {name:?}"),
            Self::GrantRole(it) => format!("grant role {:?} to user {:?}", it.role, it.user),
            Self::RevokeRole(it) => format!("revoke role {:?} from user {:?}", it.role, it.user),
            Self::AddRole(name) => format!("add role {name:?}"),
            Self::DeleteRole(name) => format!("delete role {name:?}"),
            Self::Grant(role, it) => {
                format!("grant {:?} on {} to role {role:?}", it.perm_type(), keys_of(&stored(it)))
            }
            Self::Revoke(role, it) => format!("revoke {} from role {role:?}", keys_of(&stored(it))),
        }
    }

    /// What the console's events say once it is made. They name no key.
    pub(super) fn as_event(&self) -> String {
        match self {
            Self::Enable => "enabled authentication".to_owned(),
            Self::Disable => "disabled authentication".to_owned(),
            Self::AddUser(name, _) => format!("created user {name:?}"),
            Self::SetPassword(name, _) => format!("set the password of user {name:?}"),
            Self::DeleteUser(name) => format!("deleted user {name:?}"),
            Self::GrantRole(it) => format!("gave role {:?} to user {:?}", it.role, it.user),
            Self::RevokeRole(it) => format!("took role {:?} from user {:?}", it.role, it.user),
            Self::AddRole(name) => format!("created role {name:?}"),
            Self::DeleteRole(name) => format!("deleted role {name:?}"),
            Self::Grant(role, _) | Self::Revoke(role, _) => {
                format!("changed the rights of role {role:?}")
            }
        }
    }
}
