//! Tests of rights, rules, changes, quotas and tokens.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cribwork_proto::cribwork::security::change_request::Change;
use cribwork_proto::cribwork::security::{Grant, Password, Policy, RoleGrant, UserQuota, UserRole};
use cribwork_proto::{FILE_DESCRIPTOR_SET, etcd};
use cribwork_types::KeyRange;
use prost::Message;

use crate::Access::{Read, Write};
use crate::Work::{Ending, Ordinary};
use crate::audit::{AuditFailed, Auditor, Event, Identity, Outcome};
use crate::change::{ChangeError, apply, password_of, set_password, uses_etcd};
use crate::rules::Rule;
use crate::{
    ANONYMOUS, AuditedCall, AuthMode, Authority, Caller, ROOT, Right, Rights, Space, Table, rules,
    token,
};

fn grant(right: Right, start: &'static str, end: &'static str) -> Grant {
    Grant { right: right.into(), space: Space::Txn.into(), start: start.into(), end: end.into() }
}

fn of_app(grant: Grant) -> RoleGrant {
    RoleGrant { role: "app".into(), grant: Some(grant) }
}

fn member(user: &str) -> UserRole {
    UserRole { user: user.into(), role: "app".into() }
}

pub(crate) fn changes() -> Vec<Change> {
    let quota = UserQuota { user: "alice".into(), rate_max: Some(10), connections_max: Some(1) };
    vec![
        Change::CreateUser("alice".into()),
        Change::CreateRole("app".into()),
        Change::GrantRight(of_app(grant(Right::Write, "a", "b"))),
        Change::GrantRight(of_app(grant(Right::Read, "r", "s"))),
        Change::GrantRole(member("alice")),
        Change::SetQuota(quota),
        Change::Auth(AuthMode::On.into()),
    ]
}

pub(crate) fn policy() -> Policy {
    let mut policy = Policy::default();
    changes().iter().for_each(|change| apply(&mut policy, change).unwrap());
    policy
}

fn after(change: Change) -> Result<Policy, ChangeError> {
    let mut policy = policy();
    apply(&mut policy, &change).map(|()| policy)
}

#[derive(Default)]
struct Outcomes(Mutex<Vec<Outcome>>);

impl Auditor for Outcomes {
    fn record(&self, event: Event<'_>) -> Result<(), AuditFailed> {
        self.0.lock().unwrap().push(event.outcome);
        Ok(())
    }

    fn count_throttled(&self) {}
}

fn authority() -> (Arc<Authority>, Arc<Outcomes>) {
    let outcomes = Arc::new(Outcomes::default());
    let authority = Authority::new(outcomes.clone());
    authority.install(Arc::new(policy()));
    (authority, outcomes)
}

fn caller(authority: &Arc<Authority>, user: &str) -> Caller {
    authority.caller(Identity { user: user.into(), ..Identity::default() })
}

fn methods(descriptors: &[u8]) -> Vec<String> {
    let mut methods = Vec::new();
    for file in prost_types::FileDescriptorSet::decode(descriptors).unwrap().file {
        for service in &file.service {
            let prefix = format!("/{}.{}", file.package(), service.name());
            methods.extend(service.method.iter().map(|it| format!("{prefix}/{}", it.name())));
        }
    }
    methods
}

#[test]
fn every_method_has_a_rule() {
    let methods = methods(FILE_DESCRIPTOR_SET);
    for path in &methods {
        assert!(rules::of_method(path).is_some(), "{path} has no rule");
    }
    assert!(methods.len() > 100, "{}", methods.len());
    for path in ["/tikvpb.Tikv/Coprocessor", "/cribwork.admin.Node/Later", "//pdpb.PD/Tso", ""] {
        assert_eq!(rules::of_method(path), None, "{path}");
    }
}

#[test]
fn a_span_is_granted_exactly_if_all_its_keys_are() {
    let bounds = ["", "a", "b", "c", "d"];
    let keys = ["", "0", "a", "a0", "b", "b0", "c", "c0", "d", "d0"].map(str::as_bytes);
    let spans: Vec<_> = bounds.iter().flat_map(|start| bounds.map(|end| (*start, end))).collect();
    let range = |(start, end): (&'static str, &'static str)| KeyRange::new(start, end);
    for (&read, &write) in spans.iter().flat_map(|read| spans.iter().map(move |it| (read, it))) {
        let grants = [grant(Right::Read, read.0, read.1), grant(Right::Write, write.0, write.1)];
        let rights = Rights::of(&grants);
        let readable = |key: &[u8]| range(read).contains(key) || range(write).contains(key);
        for key in keys {
            assert_eq!(rights.allows(Read, Space::Txn, key), readable(key));
            assert_eq!(rights.allows(Write, Space::Txn, key), range(write).contains(key));
            assert!(!rights.allows(Read, Space::Raw, key));
        }
        for asked in spans.iter().map(|it| range(*it)).filter(|it| !it.is_empty()) {
            let expected = keys.iter().all(|key| !asked.contains(key) || readable(key));
            let checked = rights.check_span(Read, Space::Txn, &asked.start, &asked.end);
            assert_eq!(checked.is_ok(), expected, "{asked} under {read:?} and {write:?}");
        }
    }
}

#[test]
fn cluster_rights_include_the_lesser_ones() {
    let all = [Right::Monitor, Right::Hold, Right::Operate, Right::Admin];
    let held = all.map(|right| {
        let rights = Rights::of(&[Grant { right: right.into(), ..Grant::default() }]);
        assert!(!rights.allows(Read, Space::Txn, b"a"));
        all.map(|asked| u8::from(rights.check_cluster(asked).is_ok()))
    });
    assert_eq!(held, [[1, 0, 0, 0], [0, 1, 0, 0], [1, 0, 1, 0], [1, 1, 1, 1]]);
}

#[test]
fn changes_are_idempotent_and_bad_ones_are_refused() {
    for change in changes() {
        assert_eq!(after(change), Ok(policy()));
    }
    for name in ["", " a", "a\n", "a/b", ROOT, "node", &"x".repeat(65)] {
        let created = after(Change::CreateUser(name.into()));
        assert!(matches!(created, Err(ChangeError::Invalid(_))), "{name:?}");
    }
    for bad in [grant(Right::Read, "b", "a"), grant(Right::Admin, "a", "b"), Grant::default()] {
        assert!(matches!(after(Change::GrantRight(of_app(bad))), Err(ChangeError::Invalid(_))));
    }
    let narrower = Change::RevokeRight(of_app(grant(Right::Write, "a1", "a2")));
    for change in [narrower, Change::GrantRole(member("bob")), Change::DeleteRole("other".into())] {
        assert!(matches!(after(change), Err(ChangeError::NotFound(_))));
    }
    assert!(after(Change::DeleteRole("app".into())).unwrap().users[0].roles.is_empty());
    let mut full = Policy::default();
    let create = |id: &u32| apply(&mut full, &Change::CreateUser(id.to_string())).is_ok();
    assert_eq!((0..2000).take_while(create).count(), 1024);
}

#[test]
fn anonymous_is_a_user_only_with_a_role() {
    let exists = |policy: &Policy| {
        Table::new(Arc::new(policy.clone()), &Table::default()).rights(ANONYMOUS).is_some()
    };
    let mut granted = after(Change::GrantRole(member(ANONYMOUS))).unwrap();
    assert!(exists(&granted) && !exists(&policy()));
    apply(&mut granted, &Change::RevokeRole(member(ANONYMOUS))).unwrap();
    assert!(!exists(&granted));
}

#[test]
fn a_started_call_gets_one_final_line_even_if_it_is_cancelled() {
    let (authority, outcomes) = authority();
    let start = || AuditedCall::start(&caller(&authority, ROOT), "call", "").unwrap();
    start().end(Outcome::Finished);
    drop(start());
    let expected = [Outcome::Started, Outcome::Finished, Outcome::Started, Outcome::Cancelled];
    assert_eq!(*outcomes.0.lock().unwrap(), expected);
}

#[test]
fn each_mode_refuses_and_audits_as_it_should() {
    let (authority, outcomes) = authority();
    let passes = |caller: &Caller| {
        caller.check("call", |rights| rights.check_keys(Write, Space::Txn, ["r1"])).is_ok()
    };
    let alice = caller(&authority, "alice");
    let forwarded = authority.on_behalf(alice.header().as_bytes(), String::new());
    assert_eq!(forwarded.identity().user, "alice");
    assert!(authority.on_behalf(b"root", String::new()).tenant().unwrap().is_locked_out());
    assert!(!passes(&alice) && passes(&caller(&authority, ROOT)));
    for mode in [AuthMode::Trial, AuthMode::Off] {
        authority.install(Arc::new(after(Change::Auth(mode.into())).unwrap()));
        assert!(passes(&alice));
    }
    assert_eq!(*outcomes.0.lock().unwrap(), [Outcome::Refused, Outcome::WouldRefuse]);
}

#[test]
fn quotas_limit_a_user_across_connections_and_policies() {
    let (authority, _) = authority();
    let connect = || caller(&authority, "alice").tenant().unwrap();
    let (first, now) = (connect(), Duration::from_secs(100));
    assert!(first.count_connection().is_ok() && first.count_connection().is_ok());
    first.charge(Ordinary, now, 10.0);
    assert!(first.check_rate(Ordinary, now).is_ok());
    first.charge(Ordinary, now, 5.0);
    authority.install(Arc::new(after(Change::CreateUser("bob".into())).unwrap()));
    let (second, wait) = (connect(), Duration::from_millis(500));
    assert_eq!(second.check_rate(Ordinary, now).unwrap_err().retry_after, wait);
    assert!(second.check_rate(Ordinary, now + wait).is_ok());
    second.charge(Ordinary, now, 1e6);
    second.charge(Ending, now, 600.0);
    assert!(second.check_rate(Ending, now).is_ok());
    second.charge(Ending, now, 1.0);
    assert!(second.check_rate(Ending, now).is_err());
    let feed = first.count_feed(1).unwrap();
    assert!(second.count_connection().is_err() && second.count_feed(1).is_err());
    drop(feed);
    assert!(second.count_feed(1).is_ok());
    drop(first);
    assert!(second.count_connection().is_ok());
}

#[test]
fn every_method_of_an_etcd_port_has_a_rule_and_no_other_does() {
    let (own, public): (Vec<_>, Vec<_>) = methods(etcd::FILE_DESCRIPTOR_SET)
        .into_iter()
        .partition(|path| path.starts_with("/cribwork."));
    assert!(public.len() > 40 && own.iter().any(|path| path.contains("Relay")));
    for path in &public {
        let rule = rules::of_etcd_method(path).unwrap_or_else(|| panic!("{path} has no rule"));
        assert_eq!(rule == Rule::Open, path.ends_with("/Authenticate"), "{path}");
    }
    for path in own.iter().filter(|path| path.starts_with("/cribwork.relay.")) {
        assert_eq!(rules::of_method(path), Some(Rule::Node), "{path}");
    }
    let others = ["/etcdserverpb.Auth/Later", "/pdpb.PD/Tso", "//etcdserverpb.KV/Put", ""];
    for path in own.iter().map(String::as_str).chain(others) {
        assert_eq!(rules::of_etcd_method(path), None, "{path}");
    }
    assert_eq!(rules::of_method("/etcdserverpb.KV/Put"), None);
}

#[test]
fn a_grant_holds_only_in_its_space() {
    let spaces = [Space::Unspecified, Space::Raw, Space::Txn, Space::Etcd];
    let table = Table::new(Arc::default(), &Table::default());
    for granted in spaces {
        let rights = Rights::of(&[Grant { space: granted.into(), ..grant(Right::Write, "", "") }]);
        let is_space = granted != Space::Unspecified;
        for asked in spaces {
            assert_eq!(rights.allows(Write, asked, b"a/k"), is_space && asked == granted);
        }
        assert_eq!(table.rights(ROOT).unwrap().allows(Write, granted, b"a/k"), is_space);
    }
    let need = Rights::of(&[]).check_keys(Read, Space::Etcd, ["a/k"]).unwrap_err();
    assert_eq!(need.to_string(), "may not read these etcd keys");
}

#[test]
fn an_etcd_grant_lies_in_one_namespace_or_has_all_keys() {
    let granted = |start, end| {
        let grant = Grant { space: Space::Etcd.into(), ..grant(Right::Read, start, end) };
        after(Change::GrantRight(of_app(grant)))
    };
    for (start, end) in [("", ""), ("a/", "a0"), ("a//b/", "a//b0"), ("a-1/k", "a-10")] {
        assert!(uses_etcd(&granted(start, end).unwrap()), "{start}");
    }
    for (start, end) in
        [("/b/", "/b0"), ("a", "b"), ("a/", ""), ("a/", "b/"), ("", "a0"), ("A/", "A0")]
    {
        assert!(matches!(granted(start, end), Err(ChangeError::Invalid(_))), "{start} {end}");
    }
    assert!(!uses_etcd(&policy()));
}

/// The test policy, with a password for each of `users`. Their token keys consist of the byte `key`.
pub(crate) fn with_passwords(users: &[&str], key: u8) -> Policy {
    let mut policy = policy();
    for user in users {
        let token_key = vec![key; token::KEY_BYTES].into();
        set_password(&mut policy, user, Some(Password { token_key, ..Password::default() }))
            .unwrap();
    }
    policy
}

pub(crate) fn token_of(policy: &Policy, user: &str, now_ms: u64) -> String {
    token::issue(password_of(policy, user).unwrap(), now_ms).unwrap()
}

#[test]
fn only_root_and_created_users_have_passwords() {
    let mut policy = with_passwords(&[ROOT, "alice", ROOT], 1);
    let users =
        |policy: &Policy| policy.passwords.iter().map(|it| it.user.clone()).collect::<Vec<_>>();
    assert!(uses_etcd(&policy));
    for user in ["bob", "node", ANONYMOUS, ""] {
        assert!(set_password(&mut policy, user, Some(Password::default())).is_err(), "{user}");
    }
    assert_eq!(users(&policy), ["alice", ROOT]);
    apply(&mut policy, &Change::DeleteUser("alice".into())).unwrap();
    assert_eq!(users(&policy), [ROOT]);
    set_password(&mut policy, ROOT, None).unwrap();
    assert!(policy.passwords.is_empty());
}

#[test]
fn a_token_ends_with_its_time_its_password_and_its_user() {
    let policy = with_passwords(&["alice", ROOT], 1);
    let (token, end_ms) = (token_of(&policy, "alice", 5), 5 + token::LIFETIME.as_millis() as u64);
    let user = |policy: &Policy, token: &str, now_ms| {
        token::verify(policy, token.as_bytes(), now_ms).map(|password| password.user.clone())
    };
    assert_eq!(user(&policy, &token, end_ms - 1).as_deref(), Some("alice"));
    assert_eq!(user(&policy, &token, end_ms), None);
    assert_eq!(user(&with_passwords(&["alice"], 2), &token, 5), None);
    assert_eq!(user(&with_passwords(&[ROOT], 1), &token, 5), None);
    let [name, expiry, tag] = token.split('.').collect::<Vec<_>>()[..] else { panic!("{token}") };
    let root = hex::encode(ROOT);
    for altered in [
        [&root[..], expiry, tag],
        [name, "99999999", tag],
        [name, expiry, &tag[..2]],
        [name, expiry, ""],
    ] {
        assert_eq!(user(&policy, &altered.join("."), 5), None, "{altered:?}");
    }
    assert_eq!(token::issue(&Password::default(), 5), None, "it has no key");
}
