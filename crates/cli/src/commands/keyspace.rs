//! `keyspace`, and the global option `--keyspace`.

mod option;

use cribwork_backup::format_time;
use cribwork_proto::cribwork::keyspaces::Keyspace;
use cribwork_proto::keyspace::{existing, state_name};
use cribwork_types::Timestamp;
use cribwork_types::keyspace::KeyspaceId;
use serde::Serialize;

pub(crate) use self::option::{apply, check};
use super::data::loss;
use crate::args::{Consent, KeyspaceCommand};
use crate::context::Context;
use crate::context::consent::Plan;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::{hex, note, print, table};

#[derive(Serialize)]
struct Row {
    name: String,
    id: u32,
    state: &'static str,
    /// Null for `DEFAULT` before its first use.
    created: Option<String>,
    raw_prefix_hex: String,
    txn_prefix_hex: String,
}

impl From<Keyspace> for Row {
    fn from(it: Keyspace) -> Self {
        let [raw_prefix_hex, txn_prefix_hex] =
            KeyspaceId(it.id).spans().map(|span| hex(&span.start));
        let created = (it.created_at != 0).then(|| format_time(Timestamp(it.created_at)));
        Self {
            id: it.id,
            state: state_name(it.state()),
            name: it.name,
            created,
            raw_prefix_hex,
            txn_prefix_hex,
        }
    }
}

pub(crate) async fn keyspace(context: &Context, command: KeyspaceCommand) -> Result<(), Failure> {
    let kind = match &command {
        KeyspaceCommand::List => Kind::Read,
        KeyspaceCommand::Create { .. } => Kind::Write,
        KeyspaceCommand::Delete { name, consent } if consent.yes || consent.reviews() => {
            let (consent, plan) = (*consent, plan(context, name.clone(), *consent));
            return consent.guard(context, Kind::BulkWrite, plan, run(context, command)).await;
        }
        KeyspaceCommand::Delete { name, .. } => {
            let message = format!("this would delete all keys of keyspace {name}");
            return Err(Failure::usage(message, "add --yes to do so"));
        }
    };
    within(context, kind, run(context, command)).await
}

async fn plan(context: &Context, name: String, consent: Consent) -> Result<Plan, Failure> {
    let mut plan = Plan::in_cluster(&context.global);
    plan.delete(format!("keyspace {name} with all its keys"), None);
    if !consent.reviews() {
        return Ok(plan);
    }
    let client = context.connect().await?;
    if KeyspaceId(client.load_keyspace(&name).await?.id) == KeyspaceId::DEFAULT {
        let hint = "delete its keys with `kv delete --all` and `txn delete --all`";
        return Err(Failure::usage(format!("keyspace {name} cannot be deleted"), hint));
    }
    // A keyspace that is disabled, or that this user may not read, can still be deleted.
    let count =
        async { loss::of_keyspace(context, &client.in_keyspace(&name).await?, consent).await };
    for (what, keys) in count.await.unwrap_or_default() {
        plan.delete(what, keys);
    }
    Ok(plan)
}

/// Makes the change, if any, and prints all keyspaces.
async fn run(context: &Context, command: KeyspaceCommand) -> Result<(), Failure> {
    let client = context.connect().await?;
    match command {
        KeyspaceCommand::List => {}
        KeyspaceCommand::Create { name } => {
            if !client.create_keyspace(&name).await? {
                note(&context.global, &format!("keyspace {name} exists already"));
            }
        }
        KeyspaceCommand::Delete { name, .. } => client.delete_keyspace(&name).await?,
    }
    let listed = existing(client.reserved_keyspaces().await?);
    let mut keyspaces: Vec<Row> = listed.into_iter().map(Row::from).collect();
    keyspaces.sort_by(|one, other| one.name.cmp(&other.name));
    print(context.global.output, &keyspaces, |keyspaces| {
        let mut rows = table(["NAME", "ID", "STATE", "CREATED", "RAW PREFIX", "TXN PREFIX"]);
        for it in keyspaces {
            rows.add_row(vec![
                it.name.clone(),
                it.id.to_string(),
                it.state.to_owned(),
                it.created.clone().unwrap_or_else(|| "-".to_owned()),
                format!("0x{}", it.raw_prefix_hex),
                format!("0x{}", it.txn_prefix_hex),
            ]);
        }
        rows
    })
}
