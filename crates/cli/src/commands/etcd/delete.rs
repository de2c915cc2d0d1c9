//! `etcd delete`.

use cribwork_backup::{delete_namespace, is_deleted};
use serde::Serialize;

use super::replace::add_contents;
use crate::context::Context;
use crate::context::consent::Plan;
use crate::output::failure::Failure;
use crate::output::{print_fields, warn};

/// The output of `etcd delete`.
#[derive(Serialize)]
struct Report {
    namespace: String,
    /// What the namespace held when this command began.
    deleted_keys: u64,
    deleted_leases: u64,
    /// The revision at which it continues.
    revision: i64,
}

pub(super) async fn plan(context: &Context, name: &str) -> Result<Plan, Failure> {
    let listed = context.connect().await?.namespaces().list().await?;
    let found =
        listed.iter().find(|it| it.name == name && !is_deleted(it)).ok_or_else(|| unknown(name))?;
    let mut plan = Plan::in_cluster(&context.global);
    add_contents(&mut plan, found);
    if found.own_users {
        plan.delete(format!("the users and roles of etcd namespace {name}"), None);
    }
    if found.keys + found.leases == 0 {
        plan.delete(format!("the history of etcd namespace {name}"), None);
    }
    Ok(plan)
}

pub(super) async fn delete(context: &Context, name: &str) -> Result<(), Failure> {
    let client = context.connect().await?;
    let Some((before, after)) = delete_namespace(&client, &context.runtime, name).await? else {
        return Err(unknown(name));
    };
    if before.auth_enabled && !after.auth_enabled {
        let text = format!(
            "the users of {name} are deleted too, so its port no longer asks for their passwords; \
             add root again, and run `etcdctl auth enable`"
        );
        warn(&context.global, &text);
    }
    let report = Report {
        namespace: before.name,
        deleted_keys: before.keys,
        deleted_leases: before.leases,
        revision: after.opened,
    };
    print_fields(context.global.output, &report)
}

pub(super) fn unknown(name: &str) -> Failure {
    let message = format!("etcd namespace {name} does not exist, or this user may not read it");
    Failure::new("CW-NAMESPACE-UNKNOWN", message, "`cribwork etcd list` lists them")
}
