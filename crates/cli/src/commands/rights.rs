//! `user`, `role` and `whoami`.
//!
//! - `changes`: converts arguments to changes of the security policy.
//! - `etcd_scope`: the warning about a prefix that names a namespace.
//! - `listing`: the JSON documents and tables of users, roles and rights.
//! - `password`: `user passwd`.

mod changes;
mod etcd_scope;
mod listing;
mod password;

use cribwork_client::proto::security::change_request::Change;
use cribwork_client::proto::security::{AuthMode, Policy};

pub(super) use self::changes::granted_keys;
use self::listing::{Identity, RightRow, RoleRow, UserRow, roles_table, users_table};
use crate::args::{Consent, Format, RoleCommand, UserCommand};
use crate::context::Context;
use crate::context::consent::{Plan, counted};
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::{note, print, print_fields, warn};

pub(crate) async fn user(context: &Context, command: UserCommand) -> Result<(), Failure> {
    if let UserCommand::Passwd { name, delete } = command {
        return password::passwd(context, changes::checked(name)?, delete).await;
    }
    let consent = match command {
        UserCommand::Delete { consent, .. } => Some(consent),
        _ => None,
    };
    apply(context, changes::of_user(command)?, consent, |policy| {
        let users: Vec<_> = policy.users.into_iter().map(UserRow::from).collect();
        print(context.global.output, &users, |users| users_table(users))
    })
    .await
}

pub(crate) async fn role(context: &Context, command: RoleCommand) -> Result<(), Failure> {
    let warning = match &command {
        RoleCommand::Grant(flags) => etcd_scope::warning(flags),
        _ => None,
    };
    let consent = match command {
        RoleCommand::Delete { consent, .. } => Some(consent),
        _ => None,
    };
    apply(context, changes::of_role(command)?, consent, |policy| {
        warning.iter().for_each(|it| warn(&context.global, it));
        let roles: Vec<_> = policy.roles.into_iter().map(RoleRow::from).collect();
        print(context.global.output, &roles, |roles| roles_table(roles))
    })
    .await
}

/// Makes the change, if there is one, and shows the resulting policy.
async fn apply(
    context: &Context,
    change: Option<Change>,
    consent: Option<Consent>,
    show: impl FnOnce(Policy) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let kind = if change.is_some() { Kind::Write } else { Kind::Read };
    let work = async {
        let admin = context.admin();
        let policy = match change.clone() {
            Some(change) => admin.change_security_policy(change).await?,
            None => admin.security_policy().await?,
        };
        show(policy)
    };
    match consent.zip(change.as_ref()) {
        Some((consent, change)) => {
            consent.guard(context, kind, plan(context, consent, change), work).await
        }
        None => within(context, kind, work).await,
    }
}

/// What the deletion of a user or a role takes with it.
async fn plan(context: &Context, consent: Consent, change: &Change) -> Result<Plan, Failure> {
    let mut plan = Plan::in_cluster(&context.global);
    let policy =
        if consent.reviews() { Some(context.admin().security_policy().await?) } else { None };
    match (change, policy) {
        (Change::DeleteUser(name), policy)
            if policy.iter().all(|it| it.users.iter().any(|user| user.name == *name)) =>
        {
            plan.delete(format!("user {name} with its password, roles and quotas"), None);
        }
        (Change::DeleteRole(name), None) => {
            plan.delete(format!("role {name} with its rights"), None)
        }
        (Change::DeleteRole(name), Some(policy)) => {
            if let Some(role) = policy.roles.iter().find(|it| it.name == *name) {
                let users = policy.users.iter().filter(|it| it.roles.contains(name)).count();
                let rights = counted(role.grants.len() as u64, "right");
                plan.delete(
                    format!(
                        "role {name}, which gives {rights} to {}",
                        counted(users as u64, "user")
                    ),
                    None,
                );
            }
        }
        _ => {}
    }
    Ok(plan)
}

pub(crate) async fn whoami(context: &Context) -> Result<(), Failure> {
    let seen = context.admin().who_am_i().await?;
    let effect = match seen.auth() {
        AuthMode::Off => "auth is off, so its calls are allowed",
        AuthMode::Trial => "its calls will be refused once auth is on",
        AuthMode::On => "its calls are refused",
    };
    // A cluster without TLS or rights has only anonymous clients, so there is nothing to point out.
    let is_unsecured = seen.auth() == AuthMode::Off && seen.certificate.is_none();
    if !listing::exists(&seen) && !is_unsecured {
        note(&context.global, &format!("the user {} does not exist; {effect}", seen.user));
    }
    match context.global.output {
        Format::Json => print_fields(Format::Json, &Identity::new(seen, |right| right)),
        Format::Table => {
            print_fields(Format::Table, &Identity::new(seen, |right: RightRow| right.description))
        }
    }
}
