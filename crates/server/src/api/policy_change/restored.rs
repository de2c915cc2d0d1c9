//! The policy that results from a restore. Whatever the backup's cluster or the target has refused stays refused.

use cribwork_auth::change::{password_of, set_password};
use cribwork_auth::mode_of;
use cribwork_proto::cribwork::security::change_request::Change;
use cribwork_proto::cribwork::security::{
    CertificateId, Password, Policy, RoleGrant, TlsLevel, User, UserQuota, UserRole,
};
use cribwork_rpc::ServerError;
use cribwork_security::passwords::adopted;
use cribwork_security::policy::{apply, level_of, parse_serial};
use cribwork_types::mutant;

use super::refused;

/// Builds the policy again by single changes, so that it obeys all their rules and limits.
pub(super) fn checked(source: Policy) -> Result<Policy, ServerError> {
    let tls = match level_of(&source) {
        TlsLevel::Dial => TlsLevel::Accept,
        level => level,
    };
    let mut next = Policy { tls: tls.into(), auth: mode_of(&source).into(), ..Policy::default() };
    for id in source.revoked {
        let id = CertificateId { serial: parse_serial(&id.serial)?, ..id };
        apply(&mut next, &Change::Revoke(id))?;
    }
    for role in source.roles {
        apply(&mut next, &Change::CreateRole(role.name.clone()))?;
        for grant in role.grants {
            let grant = RoleGrant { role: role.name.clone(), grant: Some(grant) };
            apply(&mut next, &Change::GrantRight(grant))?;
        }
    }
    for User { name, roles, rate_max, connections_max } in source.users {
        apply(&mut next, &Change::CreateUser(name.clone()))?;
        for role in roles {
            apply(&mut next, &Change::GrantRole(UserRole { user: name.clone(), role }))?;
        }
        let (rate_max, connections_max) = (Some(rate_max), Some(connections_max));
        apply(&mut next, &Change::SetQuota(UserQuota { user: name, rate_max, connections_max }))?;
    }
    for password in source.passwords {
        let user = password.user.clone();
        set_password(&mut next, &user, Some(adopted(password)?))?;
    }
    Ok(next)
}

/// The `target` policy after the restore of `source`, which must be [`checked`]. It has the target's version.
pub(super) fn restored(
    target: &Policy,
    source: &Policy,
    replace: bool,
) -> Result<Policy, ServerError> {
    let mut next = target.clone();
    next.tls = level_of(target).max(level_of(source)).into();
    next.auth = mode_of(target).max(mode_of(source)).into();
    if !mutant!("restore-forgets-revocations") {
        source.revoked.iter().try_for_each(|id| apply(&mut next, &Change::Revoke(id.clone())))?;
    }
    let is_empty = |it: &Policy| it.users.len() + it.roles.len() + it.passwords.len() == 0;
    if !replace {
        // With `auth` off and no accounts, the source has nothing to say about the target's users.
        if is_empty(source) && source.auth == Policy::default().auth {
            return Ok(next);
        }
        if let Some(own) = first_own(target, source) {
            return Err(refused(
                format!("the cluster has {own}, which the backup lacks or defines differently"),
                "pass --security replace for the backup's users, or --security keep for the cluster's",
            ));
        }
    }
    // An unchanged password keeps its token key, so that a repeated restore changes nothing.
    let kept = |it: &Password| password_of(target, &it.user).filter(|own| is_same(own, it));
    next.passwords = source.passwords.iter().map(|it| kept(it).unwrap_or(it).clone()).collect();
    (next.users, next.roles) = (source.users.clone(), source.roles.clone());
    Ok(next)
}

fn is_same(one: &Password, other: &Password) -> bool {
    (&one.user, &one.hash, &one.salt) == (&other.user, &other.hash, &other.salt)
}

/// Names a record of `target` that `source` does not have in the same form.
fn first_own(target: &Policy, source: &Policy) -> Option<String> {
    let is_shared = |own: &Password| source.passwords.iter().any(|it| is_same(own, it));
    let users = target.users.iter().filter(|it| !source.users.contains(it));
    let roles = target.roles.iter().filter(|it| !source.roles.contains(it));
    let passwords = target.passwords.iter().filter(|it| !is_shared(it));
    (users.map(|it| format!("the user {:?}", it.name)))
        .chain(roles.map(|it| format!("the role {:?}", it.name)))
        .chain(passwords.map(|it| format!("a password of user {:?}", it.user)))
        .next()
}

#[cfg(test)]
mod tests {
    use cribwork_auth::AuthMode;
    use cribwork_proto::cribwork::security::Role;

    use super::*;

    fn policy(users: &[&str], revoked: &[&str], auth: AuthMode, tls: TlsLevel) -> Policy {
        let user = |name: &&str| User { name: name.to_string(), ..User::default() };
        let id = |serial: &&str| CertificateId { serial: serial.to_string(), issuer: "ca".into() };
        let (users, revoked) = (users.iter().map(user).collect(), revoked.iter().map(id).collect());
        Policy { users, revoked, auth: auth.into(), tls: tls.into(), ..Policy::default() }
    }

    fn password(user: &str) -> Password {
        let (hash, salt) = (vec![1; 32].into(), vec![2; 16].into());
        Password { user: user.into(), hash, salt, memory_kib: 64, passes: 1, ..Password::default() }
    }

    #[test]
    fn a_restore_admits_nobody_whom_either_cluster_refused() {
        let strict = policy(&["alice"], &["1"], AuthMode::On, TlsLevel::Required);
        let lax = policy(&["bob"], &["2"], AuthMode::Off, TlsLevel::Off);
        for (target, source) in [(&strict, &lax), (&lax, &strict)] {
            let next = restored(target, source, true).unwrap();
            assert_eq!(next.revoked.len(), 2, "a revoked certificate is valid after a restore");
            assert_eq!(
                (next.auth, next.tls, &next.users),
                (strict.auth, strict.tls, &source.users)
            );
        }
    }

    #[test]
    fn the_targets_own_users_are_replaced_only_on_request() {
        let with = |users| policy(users, &[], AuthMode::On, TlsLevel::Peers);
        let source = with(&["alice", "bob"]);
        assert_eq!(restored(&with(&["bob"]), &source, false).unwrap(), source);
        let error = restored(&with(&["carol"]), &source, false).unwrap_err().to_string();
        assert!(error.contains("the user \"carol\""), "{error}");
        let own = Policy { passwords: vec![password("root")], ..with(&[]) };
        assert!(restored(&own, &source, false).is_err());
        let only_revocations = policy(&[], &["1"], AuthMode::Off, TlsLevel::Peers);
        assert_eq!(restored(&source, &only_revocations, false).unwrap().users, source.users);
    }

    #[test]
    fn a_repeated_restore_keeps_the_token_keys() {
        let source = Policy { passwords: vec![password("root")], ..Policy::default() };
        let first = restored(&Policy::default(), &checked(source.clone()).unwrap(), false).unwrap();
        assert!(!first.passwords[0].token_key.is_empty());
        assert_eq!(restored(&first, &checked(source).unwrap(), false).unwrap(), first);
    }

    #[test]
    fn a_policy_that_no_changes_could_build_is_refused() {
        let plain = |users, revoked| policy(users, revoked, AuthMode::On, TlsLevel::Peers);
        let user = User { name: "alice".into(), roles: vec!["absent".into()], ..User::default() };
        let role = Role { name: "app".into(), grants: vec![Default::default()] };
        let costly = Password { memory_kib: u32::MAX, ..password("root") };
        for wrong in [
            plain(&["root"], &[]),
            plain(&[], &["xyz"]),
            Policy { users: vec![user], ..Policy::default() },
            Policy { roles: vec![role], ..Policy::default() },
            Policy { passwords: vec![password("nobody")], ..Policy::default() },
            Policy { passwords: vec![costly], ..Policy::default() },
        ] {
            assert!(checked(wrong.clone()).is_err(), "{wrong:?}");
        }
    }
}
