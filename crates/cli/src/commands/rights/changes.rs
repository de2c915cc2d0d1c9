//! Converts the arguments of `user` and `role` to changes of the security policy.

use cribwork_client::proto::security::change_request::Change;
use cribwork_client::proto::security::{Grant, Right, RoleGrant, Space, UserQuota, UserRole};
use cribwork_types::KeyRange;

use crate::args::{RightName, RoleCommand, RoleRight, SpaceName, UserCommand};
use crate::commands::data::span::with_prefix;
use crate::output::failure::Failure;

const NAME_CHARS_MAX: usize = 64;

/// `None` for the commands that are no [`Change`].
pub(super) fn of_user(command: UserCommand) -> Result<Option<Change>, Failure> {
    Ok(Some(match command {
        UserCommand::List | UserCommand::Passwd { .. } => return Ok(None),
        UserCommand::Create { name } => Change::CreateUser(checked(name)?),
        UserCommand::Delete { name, .. } => Change::DeleteUser(checked(name)?),
        UserCommand::Grant { name, role } => {
            Change::GrantRole(UserRole { user: checked(name)?, role: checked(role)? })
        }
        UserCommand::Revoke { name, role } => {
            Change::RevokeRole(UserRole { user: checked(name)?, role: checked(role)? })
        }
        UserCommand::Quota { rate: None, connections: None, .. } => {
            let hint = "pass --rate N, --connections N or both; 0 removes a limit";
            return Err(Failure::usage("no limit is given", hint));
        }
        UserCommand::Quota { name, rate, connections } => Change::SetQuota(UserQuota {
            user: checked(name)?,
            rate_max: rate,
            connections_max: connections,
        }),
    }))
}

/// `None` for `role list`.
pub(super) fn of_role(command: RoleCommand) -> Result<Option<Change>, Failure> {
    Ok(Some(match command {
        RoleCommand::List => return Ok(None),
        RoleCommand::Create { role } => Change::CreateRole(checked(role)?),
        RoleCommand::Delete { role, .. } => Change::DeleteRole(checked(role)?),
        RoleCommand::Grant(flags) => Change::GrantRight(role_grant(flags)?),
        RoleCommand::Revoke(flags) => Change::RevokeRight(role_grant(flags)?),
    }))
}

/// Checks the name of a user or role.
pub(super) fn checked(name: String) -> Result<String, Failure> {
    let is_valid = (1..=NAME_CHARS_MAX).contains(&name.chars().count())
        && name.trim() == name
        && !name.contains(|c: char| c.is_control() || c == '/');
    if is_valid {
        return Ok(name);
    }
    let hint = format!(
        "use 1 to {NAME_CHARS_MAX} characters, without control characters, / or a space at either end"
    );
    Err(Failure::usage(format!("{name:?} is not a valid name"), &hint))
}

fn role_grant(flags: RoleRight) -> Result<RoleGrant, Failure> {
    let right = match flags.right {
        RightName::Read => Right::Read,
        RightName::Write => Right::Write,
        RightName::Monitor => Right::Monitor,
        RightName::Hold => Right::Hold,
        RightName::Operate => Right::Operate,
        RightName::Admin => Right::Admin,
    };
    let names_keys = [&flags.prefix, &flags.start, &flags.end].iter().any(|key| key.is_some());
    let (space, KeyRange { start, end }) = match right {
        Right::Read | Right::Write => (space(&flags)?, granted_keys(&flags)?),
        _ if names_keys || flags.space.is_some() => {
            let hint = "omit --space, --prefix, --start and --end; only read and write take them";
            return Err(Failure::usage("this right applies to the whole cluster", hint));
        }
        _ => (Space::Unspecified, KeyRange::all()),
    };
    let grant = Grant { right: right.into(), space: space.into(), start, end };
    Ok(RoleGrant { role: checked(flags.role)?, grant: Some(grant) })
}

fn space(flags: &RoleRight) -> Result<Space, Failure> {
    match flags.space {
        Some(SpaceName::Raw) => Ok(Space::Raw),
        Some(SpaceName::Txn) => Ok(Space::Txn),
        Some(SpaceName::Etcd) => Ok(Space::Etcd),
        Some(SpaceName::Keyspace) => Ok(Space::Keyspace),
        None => Err(Failure::usage(
            "read and write need a kind of keys",
            "add --space raw for the keys of `kv`, --space txn for those of `txn`, or --space etcd",
        )),
    }
}

/// Open bounds must be explicit, so that a forgotten flag cannot widen a grant.
pub(crate) fn granted_keys(flags: &RoleRight) -> Result<KeyRange, Failure> {
    let keys = match (flags.prefix.clone(), flags.start.clone(), flags.end.clone()) {
        (Some(prefix), ..) => with_prefix(prefix),
        (None, Some(start), Some(end)) => KeyRange { start, end },
        _ => {
            return Err(Failure::usage(
                "read and write need a prefix, or both bounds",
                "add --prefix P, or --start KEY --end KEY; --prefix \"\" means all keys",
            ));
        }
    };
    if keys.is_empty() {
        let hint = "put the lower bound in --start";
        return Err(Failure::usage("--end must be greater than --start", hint));
    }
    let Some(name) = &flags.namespace else { return Ok(keys) };
    if flags.space != Some(SpaceName::Etcd) {
        return Err(Failure::usage(
            "only etcd keys have a namespace",
            "pass --space etcd, or omit --namespace",
        ));
    }
    let all = with_prefix(format!("{name}/").into());
    let inside = |key: &[u8]| [&all.start[..], key].concat().into();
    let end = if keys.end.is_empty() { all.end.clone() } else { inside(&keys.end) };
    Ok(KeyRange { start: inside(&keys.start), end })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Command};
    use crate::output::failure::exit;

    fn parsed(line: &str) -> Cli {
        Cli::try_parse_from(shlex::split(&format!("cribwork {line}")).unwrap()).unwrap()
    }

    fn change(line: &str) -> Result<Option<Change>, Failure> {
        match parsed(line).command {
            Command::User(command) => of_user(command),
            Command::Role(command) => of_role(command),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn flags_become_intervals() {
        for (flags, right, space, start, end) in [
            ("write --space txn --prefix app/", Right::Write, Space::Txn, "app/", "app0"),
            ("read --space raw --prefix ''", Right::Read, Space::Raw, "", ""),
            ("read --space raw --start 0x61 --end ''", Right::Read, Space::Raw, "a", ""),
            ("read --space etcd --prefix a//b/", Right::Read, Space::Etcd, "a//b/", "a//b0"),
            (
                "read --space etcd --namespace a --prefix b/",
                Right::Read,
                Space::Etcd,
                "a/b/",
                "a/b0",
            ),
            ("read --space etcd --namespace a --prefix ''", Right::Read, Space::Etcd, "a/", "a0"),
            ("hold", Right::Hold, Space::Unspecified, "", ""),
        ] {
            let (start, end) = (start.into(), end.into());
            let grant = Grant { right: right.into(), space: space.into(), start, end };
            let grant = RoleGrant { role: "app".to_owned(), grant: Some(grant) };
            let (granted, revoked) =
                (Change::GrantRight(grant.clone()), Change::RevokeRight(grant));
            assert_eq!(change(&format!("role grant app {flags}")), Ok(Some(granted)));
            assert_eq!(change(&format!("role revoke app {flags}")), Ok(Some(revoked)));
        }
    }

    #[test]
    fn the_changed_user_is_not_the_connecting_user() {
        let line = "user quota alice --rate 0 --user bob";
        let quota =
            UserQuota { user: "alice".to_owned(), rate_max: Some(0), connections_max: None };
        assert_eq!(change(line), Ok(Some(Change::SetQuota(quota))));
        assert_eq!(parsed(line).global.certificates.user.as_deref(), Some("bob"));
    }

    #[test]
    fn bad_input_is_a_usage_error_with_a_hint() {
        for (line, hint) in [
            ("user create ''", "1 to 64"),
            ("user create ' alice'", "1 to 64"),
            ("user grant alice a/b", "1 to 64"),
            ("user quota alice", "--rate"),
            ("role grant app read --prefix a", "--space raw"),
            ("role grant app read --space raw", "--prefix"),
            ("role grant app read --space raw --start a", "--end"),
            ("role grant app read --space raw --start b --end a", "lower bound"),
            ("role grant app admin --prefix a", "omit"),
            ("role revoke app hold --space txn", "omit"),
        ] {
            let failure = change(line).unwrap_err();
            assert!(
                failure.exit == exit::USAGE && failure.hint.contains(hint),
                "{line}: {failure:?}"
            );
        }
    }
}
