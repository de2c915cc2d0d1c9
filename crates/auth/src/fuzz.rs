//! Fuzzes changes of the policy, the table that is built from any policy, and tokens.

use std::sync::Arc;

use cribwork_fuzz::{Shape, target};
use cribwork_proto::cribwork::security::{ChangeRequest, Policy};
use prost::Message;

use crate::change::apply;
use crate::tests::{changes, policy, token_of, with_passwords};
use crate::{Access, ROOT, Right, Space, Table, token};

#[test]
fn policy_changes() {
    let seed = |change| ChangeRequest { change: Some(change) }.encode_to_vec();
    target("policy_changes").seeds(changes().into_iter().map(seed)).run(|bytes| {
        let change = ChangeRequest::decode(bytes).ok().and_then(|request| request.change);
        let mut changed = policy();
        let applied = change.as_ref().map(|change| apply(&mut changed, change).is_ok());
        if applied == Some(true) {
            assert!(changed.users.is_sorted_by(|one, next| one.name < next.name));
            assert!(changed.roles.is_sorted_by(|one, next| one.name < next.name));
            let exists = |name: &String| changed.roles.iter().any(|role| role.name == *name);
            assert!(changed.users.iter().all(|it| it.name != ROOT && it.roles.iter().all(exists)));
        }
        Shape::of(&(change.as_ref().map(std::mem::discriminant), applied))
    });
}

#[test]
fn policy_tables() {
    target("policy_tables").seed(policy().encode_to_vec()).memory_per_byte(1_024).run(|bytes| {
        let policy = Arc::new(Policy::decode(bytes).unwrap_or_default());
        let table = Table::new(policy.clone(), &Table::default());
        assert_eq!(table.rights(ROOT).unwrap().check_cluster(Right::Admin), Ok(()));
        let rights = table.rights("alice");
        let intervals = rights.map_or(&[][..], |it| it.intervals(Access::Read, Space::Txn));
        assert!(intervals.is_sorted_by(|one, next| !one.end.is_empty() && one.end < next.start));
        Shape::of(&(policy.users.len().min(4), policy.roles.len().min(4), intervals.len()))
    });
}

#[test]
fn login_tokens() {
    let policy = with_passwords(&["alice", ROOT], 7);
    let issued = token_of(&policy, "alice", 0);
    let words = [".".to_owned(), hex::encode(ROOT), u64::MAX.to_string(), "+".to_owned()];
    target("login_tokens").seed(&issued).words(words).run(|bytes| {
        let user = token::verify(&policy, bytes, 0).map(|password| password.user.as_str());
        // Only the case of the tag's digits can differ.
        assert!(user.is_none() || bytes.eq_ignore_ascii_case(issued.as_bytes()));
        assert!(user == Some("alice") || bytes != issued.as_bytes());
        Shape::of(&(user, bytes.split(|byte| *byte == b'.').take(5).count()))
    });
}
