//! Describes a change of the security policy in words. It names users and roles, and never a key or a password.

use std::collections::BTreeMap;

use cribwork_proto::cribwork::security::{AuthMode, Password, Policy, Role, TlsLevel, User};
use cribwork_security::policy::level_name;

/// A restore can change thousands of users at once. The rest are only counted.
const CHANGES_MAX: usize = 32;

/// The items that differ between two lists, by name: the item before, and after.
fn differing<'l, T: PartialEq>(
    before: &'l [T],
    after: &'l [T],
    name: fn(&T) -> &String,
) -> BTreeMap<&'l String, (Option<&'l T>, Option<&'l T>)> {
    let mut pairs: BTreeMap<_, _> = before.iter().map(|it| (name(it), (Some(it), None))).collect();
    for item in after {
        pairs.entry(name(item)).or_insert((None, None)).1 = Some(item);
    }
    pairs.retain(|_, (before, after)| before != after);
    pairs
}

fn of_users(before: &[User], after: &[User], changes: &mut Vec<String>) {
    let blank = User::default();
    for (name, (before, after)) in differing(before, after, |it| &it.name) {
        let Some(after) = after else {
            changes.push(format!("deleted user {name:?}"));
            continue;
        };
        changes.extend(before.is_none().then(|| format!("created user {name:?}")));
        let before = before.unwrap_or(&blank);
        for (role, (_, granted)) in differing(&before.roles, &after.roles, |it| it) {
            changes.push(match granted {
                Some(_) => format!("gave role {role:?} to user {name:?}"),
                None => format!("took role {role:?} from user {name:?}"),
            });
        }
        if (before.rate_max, before.connections_max) != (after.rate_max, after.connections_max) {
            changes.push(format!("changed the quotas of user {name:?}"));
        }
    }
}

fn of_roles(before: &[Role], after: &[Role], changes: &mut Vec<String>) {
    for (name, pair) in differing(before, after, |it| &it.name) {
        changes.push(match pair {
            (None, _) => format!("created role {name:?}"),
            (_, None) => format!("deleted role {name:?}"),
            _ => format!("changed the rights of role {name:?}"),
        });
    }
}

fn of_passwords(before: &[Password], after: &[Password], changes: &mut Vec<String>) {
    for (user, (_, new)) in differing(before, after, |it| &it.user) {
        let verb = if new.is_some() { "set" } else { "removed" };
        changes.push(format!("{verb} the password of user {user:?}"));
    }
}

/// What turns `before` into `after`, as phrases without a subject.
pub(super) fn describe(before: &Policy, after: &Policy) -> Vec<String> {
    let mut changes = Vec::new();
    if before.tls != after.tls && after.tls() != TlsLevel::Dial {
        changes.push(format!("set tls to {}", level_name(after.tls())));
    }
    if before.auth != after.auth {
        let mode = match after.auth() {
            AuthMode::Off => "off",
            AuthMode::Trial => "trial",
            AuthMode::On => "on",
        };
        changes.push(format!("set auth to {mode}"));
    }
    for (serial, (_, new)) in differing(&before.revoked, &after.revoked, |it| &it.serial) {
        let verb = if new.is_some() { "revoked" } else { "reinstated" };
        changes.push(format!("{verb} certificate {serial}"));
    }
    of_roles(&before.roles, &after.roles, &mut changes);
    of_users(&before.users, &after.users, &mut changes);
    of_passwords(&before.passwords, &after.passwords, &mut changes);
    if changes.len() > CHANGES_MAX {
        let rest = changes.split_off(CHANGES_MAX - 1).len();
        changes.push(format!("made {rest} more changes to users and roles"));
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str, role: &str) -> User {
        User { name: name.to_owned(), roles: vec![role.to_owned()], ..User::default() }
    }

    #[test]
    fn each_difference_becomes_a_phrase() {
        let before = Policy { users: vec![user("a", "r"), user("b", "r")], ..Policy::default() };
        let password = Password { user: "a".into(), hash: "secret".into(), ..Password::default() };
        let after =
            Policy { users: vec![user("a", "s\n")], passwords: vec![password], ..before.clone() };
        let expected = [
            r#"took role "r" from user "a""#,
            r#"gave role "s\n" to user "a""#,
            r#"deleted user "b""#,
            r#"set the password of user "a""#,
        ];
        assert_eq!(describe(&before, &after), expected);
        assert!(describe(&after, &after).is_empty());
    }

    #[test]
    fn a_large_change_is_counted() {
        let users = (0..100).map(|it| user(&it.to_string(), "r")).collect();
        let changes = describe(&Policy { users, ..Policy::default() }, &Policy::default());
        assert_eq!(changes[CHANGES_MAX - 1..], ["made 69 more changes to users and roles"]);
    }
}
