//! `etcd users`.

use cribwork_client::proto::namespaces::UsersRequest;
use cribwork_client::proto::namespaces::users_request::Action;
use serde::Serialize;

use super::delete::unknown;
use crate::args::EtcdUsers;
use crate::context::Context;
use crate::context::consent::Plan;
use crate::output::failure::Failure;
use crate::output::print_fields;

/// The output of `etcd users`.
#[derive(Serialize)]
struct Report {
    namespace: String,
    own_users: bool,
    auth_enabled: bool,
    /// Their names. Both are null without the right `admin`.
    users: Option<Vec<String>>,
    roles: Option<Vec<String>>,
}

pub(super) async fn plan(context: &Context, flags: &EtcdUsers) -> Result<Plan, Failure> {
    let (name, mut plan) = (flags.namespace.as_str(), Plan::in_cluster(&context.global));
    if flags.delete {
        let listed = context.connect().await?.namespaces().list().await?;
        if listed.iter().find(|it| it.name == name).ok_or_else(|| unknown(name))?.own_users {
            plan.delete(format!("the users and roles of etcd namespace {name}"), None);
        }
    }
    Ok(plan)
}

pub(super) async fn users(context: &Context, flags: &EtcdUsers) -> Result<(), Failure> {
    let action = match flags {
        EtcdUsers { own: true, .. } => Action::Own,
        EtcdUsers { disable_auth: true, .. } => Action::DisableAuth,
        EtcdUsers { delete: true, .. } => Action::Delete,
        _ => Action::Read,
    };
    let (service, namespace) = (context.connect().await?.namespaces(), flags.namespace.to_string());
    if action != Action::Own && !service.list().await?.iter().any(|it| it.name == namespace) {
        return Err(unknown(&namespace));
    }
    let request = UsersRequest { namespace: namespace.clone(), action: action.into() };
    let response = service.users(request).await?;
    let (accounts, is_shown) = (response.accounts.unwrap_or_default(), !response.redacted);
    let report = Report {
        namespace,
        own_users: accounts.own,
        auth_enabled: accounts.enabled,
        users: is_shown.then(|| accounts.users.into_iter().map(|it| it.name).collect()),
        roles: is_shown.then(|| accounts.roles.into_iter().map(|it| it.name).collect()),
    };
    print_fields(context.global.output, &report)
}
