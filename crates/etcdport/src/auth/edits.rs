//! The changes of the policy that etcd's calls stand for. Unlike Cribwork's own, they fail if their result exists.
//!
//! etcd has a user `root` and a role `root`, which an administrator creates and joins. Here the user is built in and has
//! all rights. So those steps succeed without storing a role, and no other user can get that role.

use cribwork_auth::change::{self, password_of, set_password};
use cribwork_auth::{ANONYMOUS, AuthMode, ROOT};
use cribwork_proto::cribwork::security::change_request::Change;
use cribwork_proto::cribwork::security::{
    Grant, Password, Policy, Role, RoleGrant, User, UserRole,
};
use cribwork_rpc::ServerError;
use cribwork_security::{Edit, role_grant};
use cribwork_types::KeyRange;

use super::errors::{Known, refuse_if};
use super::permissions::is_on;

/// One call's change. It has no `Debug`, because it may hold a password's hash.
pub(super) enum Action {
    SetMode(AuthMode),
    AddUser(String, Option<Password>),
    SetPassword(String, Option<Password>),
    DeleteUser(String),
    GrantRole(UserRole),
    RevokeRole(UserRole),
    AddRole(String),
    DeleteRole(String),
    /// Replaces the role's grant on the same keys.
    Grant(String, Grant),
    Revoke(String, KeyRange),
}

pub(super) fn find_user<'p>(policy: &'p Policy, name: &str) -> Result<&'p User, Known> {
    policy.users.iter().find(|user| user.name == name).ok_or(Known::UserNotFound)
}

pub(super) fn find_role<'p>(policy: &'p Policy, name: &str) -> Result<&'p Role, Known> {
    policy.roles.iter().find(|role| role.name == name).ok_or(Known::RoleNotFound)
}

/// True if `role` means etcd's role `root`. A stored role of that name is an ordinary one.
pub(super) fn is_root_role(policy: &Policy, role: &str) -> bool {
    role == ROOT && find_role(policy, role).is_err()
}

/// Removes a role's grants on exactly `keys`, and returns true if it had one.
fn remove_grants(policy: &mut Policy, role: &str, keys: &KeyRange) -> Result<bool, Known> {
    refuse_if(is_root_role(policy, role), Known::InvalidManagement)?;
    let found = policy.roles.iter_mut().find(|it| it.name == role);
    let grants = &mut found.ok_or(Known::RoleNotFound)?.grants;
    let count = grants.len();
    grants.retain(|grant| !is_on(grant, keys));
    Ok(grants.len() < count)
}

fn add_user(
    policy: &mut Policy,
    name: &str,
    password: Option<&Password>,
) -> Result<(), ServerError> {
    refuse_if(name.is_empty(), Known::UserEmpty)?;
    let exists = find_user(policy, name).is_ok() || password_of(policy, name).is_some();
    refuse_if(exists, Known::UserExists)?;
    if name != ROOT {
        change::apply(policy, &Change::CreateUser(name.to_owned()))?;
    }
    if password.is_some() {
        set_password(policy, name, password.cloned())?;
    }
    Ok(())
}

fn grant_role(policy: &mut Policy, member: &UserRole) -> Result<(), ServerError> {
    if member.user != ROOT && member.user != ANONYMOUS {
        find_user(policy, &member.user)?;
    }
    match (is_root_role(policy, &member.role), member.user == ROOT) {
        (true, true) => Ok(()),
        (true, false) => Err(ServerError::Invalid(
            "only the user root has the role root: grant a role with readwrite on the prefix \"\", and give it admin with `cribwork role grant` if needed"
                .to_owned(),
        )),
        (false, _) => {
            find_role(policy, &member.role)?;
            Ok(change::apply(policy, &Change::GrantRole(member.clone()))?)
        }
    }
}

impl Action {
    /// Changes `policy`. After an error it must be discarded.
    fn apply(&self, policy: &mut Policy) -> Result<(), ServerError> {
        let change = match self {
            Self::SetMode(mode) => Change::Auth((*mode).into()),
            Self::AddUser(name, password) => return add_user(policy, name, password.as_ref()),
            Self::SetPassword(name, password) => {
                refuse_if(name != ROOT && find_user(policy, name).is_err(), Known::UserNotFound)?;
                return Ok(set_password(policy, name, password.clone())?);
            }
            Self::DeleteUser(name) => {
                refuse_if(name == ROOT, Known::InvalidManagement)?;
                Change::DeleteUser(find_user(policy, name)?.name.clone())
            }
            Self::GrantRole(member) => return grant_role(policy, member),
            Self::RevokeRole(member) => {
                refuse_if(member.user == ROOT, Known::InvalidManagement)?;
                let roles = &find_user(policy, &member.user)?.roles;
                refuse_if(!roles.contains(&member.role), Known::RoleNotGranted)?;
                Change::RevokeRole(member.clone())
            }
            Self::AddRole(name) if is_root_role(policy, name) => return Ok(()),
            Self::AddRole(name) => {
                refuse_if(name.is_empty(), Known::RoleEmpty)?;
                refuse_if(find_role(policy, name).is_ok(), Known::RoleExists)?;
                Change::CreateRole(name.clone())
            }
            Self::DeleteRole(name) => {
                refuse_if(is_root_role(policy, name), Known::InvalidManagement)?;
                Change::DeleteRole(find_role(policy, name)?.name.clone())
            }
            Self::Grant(role, grant) => {
                remove_grants(
                    policy,
                    role,
                    &KeyRange::new(grant.start.clone(), grant.end.clone()),
                )?;
                Change::GrantRight(RoleGrant { role: role.clone(), grant: Some(grant.clone()) })
            }
            Self::Revoke(role, keys) => {
                let had_grant = remove_grants(policy, role, keys)?;
                return Ok(refuse_if(!had_grant, Known::PermissionNotGranted)?);
            }
        };
        Ok(change::apply(policy, &change)?)
    }

    /// What it acts on, for the audit log.
    pub(super) fn target(&self) -> String {
        match self {
            Self::SetMode(mode) => format!("auth = {mode:?}"),
            Self::AddUser(name, _) | Self::SetPassword(name, _) | Self::DeleteUser(name) => {
                format!("user {name:?}")
            }
            Self::GrantRole(UserRole { user, role })
            | Self::RevokeRole(UserRole { user, role }) => {
                format!("user {user:?}, role {role:?}")
            }
            Self::AddRole(name) | Self::DeleteRole(name) => format!("role {name:?}"),
            Self::Grant(role, grant) => {
                let change = RoleGrant { role: role.clone(), grant: Some(grant.clone()) };
                role_grant("grant", &change).unwrap_or_default()
            }
            Self::Revoke(role, keys) => format!("role {role:?}: revoke Etcd {keys}"),
        }
    }

    pub(super) fn into_edit(self) -> Edit {
        Edit {
            needs_peers: matches!(
                self,
                Self::SetMode(AuthMode::On)
                    | Self::AddUser(_, Some(_))
                    | Self::SetPassword(_, Some(_))
            ),
            is_removal: matches!(
                self,
                Self::DeleteUser(_) | Self::RevokeRole(_) | Self::DeleteRole(_) | Self::Revoke(..)
            ),
            apply: Box::new(move |policy: &Policy| {
                let mut next = policy.clone();
                self.apply(&mut next)?;
                Ok(next)
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use cribwork_auth::{Right, Space};

    use super::*;

    fn member(user: &str, role: &str) -> UserRole {
        UserRole { user: user.into(), role: role.into() }
    }

    fn grant(right: Right) -> Grant {
        Grant {
            right: right.into(),
            space: Space::Etcd.into(),
            start: "n/a".into(),
            end: "n/b".into(),
        }
    }

    fn policy() -> Policy {
        let mut policy = Policy::default();
        for action in [
            Action::AddUser(ROOT.into(), Some(Password::default())),
            Action::AddRole(ROOT.into()),
            Action::GrantRole(member(ROOT, ROOT)),
            Action::AddUser("alice".into(), None),
            Action::AddRole("app".into()),
            Action::Grant("app".into(), grant(Right::Write)),
            Action::Grant("app".into(), grant(Right::Read)),
        ] {
            action.apply(&mut policy).unwrap();
        }
        policy
    }

    #[test]
    fn root_is_not_stored_and_a_permission_replaces_the_one_on_its_keys() {
        let policy = policy();
        assert_eq!(policy.users, [User { name: "alice".into(), ..User::default() }]);
        assert_eq!(policy.roles, [Role { name: "app".into(), grants: vec![grant(Right::Read)] }]);
        assert!(password_of(&policy, ROOT).is_some() && password_of(&policy, "alice").is_none());
    }

    #[test]
    fn refusals_have_the_texts_of_etcd() {
        for (action, text) in [
            (Action::AddUser(String::new(), None), "etcdserver: user name is empty"),
            (Action::AddUser("alice".into(), None), "etcdserver: user name already exists"),
            (Action::AddUser(ROOT.into(), None), "etcdserver: user name already exists"),
            (Action::SetPassword("bob".into(), None), "etcdserver: user name not found"),
            (Action::DeleteUser("bob".into()), "etcdserver: user name not found"),
            (Action::DeleteUser(ROOT.into()), "etcdserver: invalid auth management"),
            (Action::AddRole(String::new()), "etcdserver: role name is empty"),
            (Action::AddRole("app".into()), "etcdserver: role name already exists"),
            (Action::DeleteRole(ROOT.into()), "etcdserver: invalid auth management"),
            (Action::GrantRole(member("alice", "other")), "etcdserver: role name not found"),
            (Action::RevokeRole(member("alice", "app")), "etcdserver: role is not granted"),
            (
                Action::Revoke("app".into(), KeyRange::new("n/a", "n/c")),
                "etcdserver: permission is not granted",
            ),
            (Action::GrantRole(member("alice", ROOT)), "only the user root"),
            (
                Action::AddUser("node".into(), Some(Password::default())),
                "the user \"node\" is built in",
            ),
        ] {
            let error = action.apply(&mut policy()).unwrap_err().to_string();
            assert!(error.starts_with(text), "{}: {error}", action.target());
        }
    }
}
