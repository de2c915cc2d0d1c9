//! The operations of `txn apply` as a one-shot transaction.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use cribwork_client::{Applied, ClientError, OneShot, Timestamp, Unmet};
use cribwork_types::RuntimeExt;
use cribwork_types::tuple_text::Readable;

use super::script::{Basic, Operation};
use super::write::mismatch;
use crate::context::Context;
use crate::output::failure::Failure;

const ORDER: &str = "nothing was written; in a one-shot transaction, give each key's conditions \
                     first, then its changes, then its get";

/// What an operation does with its key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Condition,
    Change,
    Get,
    /// The key is the prefix of a log, and is not written.
    Append,
}

pub(super) fn key_of(operation: &Operation) -> &Bytes {
    role_of(operation).1
}

fn role_of(operation: &Operation) -> (Role, &Bytes) {
    match operation {
        Operation::Basic(Basic::Expect(key, _))
        | Operation::ExpectVersion(key, _)
        | Operation::AtLeast(key, _)
        | Operation::AtMost(key, _) => (Role::Condition, key),
        Operation::Basic(Basic::Put(key, ..) | Basic::Delete(key))
        | Operation::Add(key, _)
        | Operation::Min(key, _)
        | Operation::Max(key, _) => (Role::Change, key),
        Operation::Basic(Basic::Get(key)) => (Role::Get, key),
        Operation::Append(log, _) => (Role::Append, log),
        Operation::Expiring(inner, _) => role_of(inner),
    }
}

/// Adds `operations` to a transaction. It tests the state before all changes and returns the state after them, so an order of
/// operations that reads as anything else is refused.
pub(super) fn build(operations: &[Operation], mut one_shot: OneShot) -> Result<OneShot, Failure> {
    let (mut changed, mut read) = (HashSet::new(), HashSet::new());
    for operation in operations {
        let (role, key) = role_of(operation);
        let misplaced = |what| Failure::usage(format!("key {} {what}", Readable(key)), ORDER);
        match role {
            Role::Condition if changed.contains(key) => {
                return Err(misplaced("has a condition after a change"));
            }
            Role::Change if read.contains(key) => {
                return Err(misplaced("has a change after a get"));
            }
            Role::Condition | Role::Append => {}
            Role::Change => _ = changed.insert(key),
            Role::Get => _ = read.insert(key),
        }
        one_shot = add(one_shot, operation);
    }
    Ok(one_shot)
}

fn add(one_shot: OneShot, operation: &Operation) -> OneShot {
    let key = key_of(operation);
    match operation {
        Operation::Basic(Basic::Put(_, value, None)) => one_shot.put(key, value),
        Operation::Basic(Basic::Put(_, value, Some(ttl))) => {
            one_shot.put(key, value).expires_in(*ttl)
        }
        Operation::Basic(Basic::Delete(_)) => one_shot.delete(key),
        Operation::Basic(Basic::Get(_)) => one_shot.get(key),
        Operation::Basic(Basic::Expect(_, Some(value))) => one_shot.expect(key, value.clone()),
        Operation::Basic(Basic::Expect(_, None)) => one_shot.expect_absent(key),
        Operation::ExpectVersion(_, version) => one_shot.expect_version(key, Timestamp(*version)),
        Operation::AtLeast(_, bound) => one_shot.expect_at_least(key, *bound),
        Operation::AtMost(_, bound) => one_shot.expect_at_most(key, *bound),
        Operation::Add(_, amount) => one_shot.add(key, *amount),
        Operation::Min(_, number) => one_shot.min(key, *number),
        Operation::Max(_, number) => one_shot.max(key, *number),
        Operation::Append(_, value) => one_shot.append(key, value),
        Operation::Expiring(inner, ttl) => add(one_shot, inner).expires_in(*ttl),
    }
}

/// A transaction without operations.
pub(super) fn with_receipt(receipt: Option<Bytes>, ttl: Option<Duration>) -> OneShot {
    let one_shot = receipt.into_iter().fold(OneShot::new(), OneShot::receipt);
    ttl.into_iter().fold(one_shot, OneShot::receipt_expires_in)
}

/// Applies `one_shot`, which was built from `operations`, and waits for its locks to be released.
pub(super) async fn run(
    context: &Context,
    one_shot: &OneShot,
    operations: &[Operation],
) -> Result<Applied, Failure> {
    let client = context.connect().await?;
    let outcome = client.apply(one_shot).await;
    let left = context.time_left(context.global.timeout());
    // The outcome is final even if this times out.
    let _ = context.runtime.timeout(left, client.wait_for_cleanup()).await;
    match outcome {
        Ok(outcome) => outcome.map_err(|unmet| unmet_failure(&unmet, operations)),
        Err(error @ ClientError::Unknown { .. }) => {
            let hint = "it may have taken effect: run it again only if it has --receipt";
            Err(Failure { hint: hint.to_owned(), ..error.into() })
        }
        Err(error) => Err(error.into()),
    }
}

fn unmet_failure(unmet: &Unmet, operations: &[Operation]) -> Failure {
    let Unmet { found, repeated, .. } = unmet;
    let mut failure = mismatch(&found.key, found.value.as_ref());
    let mut conditions = operations.iter().filter(|it| role_of(it).0 == Role::Condition);
    let wanted = match conditions.nth(unmet.condition) {
        Some(Operation::ExpectVersion(_, version)) => {
            format!("; its version is {}, not {version}", found.version)
        }
        Some(Operation::AtLeast(_, bound)) => format!("; it must be at least {bound}"),
        Some(Operation::AtMost(_, bound)) => format!("; it must be at most {bound}"),
        _ => String::new(),
    };
    failure.message.push_str(&wanted);
    if *repeated {
        let key = Readable(&found.key);
        failure.message =
            format!("comparison failed for key {key} in an earlier run with this receipt");
        "nothing was written; use a new receipt to try again".clone_into(&mut failure.hint);
    }
    failure
}

#[cfg(test)]
mod tests {
    use super::super::script::parse_words;
    use super::*;

    #[test]
    fn an_order_that_would_mean_something_else_is_refused() {
        let message = |line: &str| {
            let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
            build(&parse_words(&words, false).unwrap(), OneShot::new()).err().map(|it| it.message)
        };
        assert_eq!(message("get b at-least a 1 add a -1 absent b max a 3 get a"), None);
        assert_eq!(message("add a 1 at-most a 9").unwrap(), "key a has a condition after a change");
        assert_eq!(message("get a add a 1").unwrap(), "key a has a change after a get");
    }
}
