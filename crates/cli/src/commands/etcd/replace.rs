//! What a namespace loses when a command empties it.

use std::ops::ControlFlow;

use cribwork_backup::{NamespaceImport, Replacement};
use cribwork_client::Client;
use cribwork_client::proto::namespaces::{Accounts, Summary};

use crate::args::{AllowEmpty, EtcdImport};
use crate::context::Context;
use crate::context::consent::{Plan, counted};
use crate::output::failure::Failure;

/// Adds the keys and leases of `found` to the plan, if it has any.
pub(crate) fn add_contents(plan: &mut Plan, found: &Summary) {
    let Summary { name, keys, leases, .. } = found;
    if keys + leases > 0 {
        let what = format!("{} and {}", counted(*keys, "key"), counted(*leases, "lease"));
        plan.delete(format!("{what} of etcd namespace {name}"), Some(*keys).filter(|it| *it > 0));
    }
}

/// Adds what an import or a restore replaces. It fails if the source, which `source` names, is empty.
pub(crate) fn add_replacement(
    plan: &mut Plan,
    replacement: &Replacement,
    source: &str,
    allow_empty: AllowEmpty,
) -> Result<(), Failure> {
    let Replacement { found, is_emptied, is_source_empty, replaces_users } = replacement;
    if *is_emptied {
        if *is_source_empty && found.keys > 0 {
            let data = format!("{} of etcd namespace {}", counted(found.keys, "key"), found.name);
            allow_empty.check(source, &data)?;
        }
        add_contents(plan, found);
    }
    if *replaces_users {
        plan.replace(format!("the users and roles of etcd namespace {}", found.name), None);
    }
    Ok(())
}

/// Checks that the import `id` of so many `keys` may start, and confirms what it replaces.
pub(super) async fn confirm_import(
    context: &Context,
    client: &Client,
    flags: &EtcdImport,
    id: &str,
    keys: u64,
    accounts: &Accounts,
) -> Result<ControlFlow<()>, Failure> {
    let (name, mut plan) = (flags.namespace.as_str(), Plan::in_cluster(&context.global));
    let runtime = &context.runtime;
    let planned = NamespaceImport::plan(client, runtime, name, id, flags.replace, keys, accounts);
    let source = flags.file().map_or("the source".into(), |path| path.to_string_lossy());
    add_replacement(&mut plan, &planned.await?, &source, flags.allow_empty)?;
    flags.consent.confirm(&context.global, &plan)
}
