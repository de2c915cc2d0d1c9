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
use crate::args::{Format, RoleCommand, UserCommand};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::{note, print, print_fields, warn};

pub(crate) async fn user(context: &Context, command: UserCommand) -> Result<(), Failure> {
    if let UserCommand::Passwd { name, delete } = command {
        return password::passwd(context, changes::checked(name)?, delete).await;
    }
    apply(context, changes::of_user(command)?, |policy| {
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
    apply(context, changes::of_role(command)?, |policy| {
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
    show: impl FnOnce(Policy) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let kind = if change.is_some() { Kind::Write } else { Kind::Read };
    within(context, kind, async move {
        let admin = context.admin();
        let policy = match change {
            Some(change) => admin.change_security_policy(change).await?,
            None => admin.security_policy().await?,
        };
        show(policy)
    })
    .await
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
