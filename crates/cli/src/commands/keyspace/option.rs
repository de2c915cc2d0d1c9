//! What `--keyspace` does. Commands on data get a client in the keyspace. Those that administer the cluster get their
//! keys with the keyspace's prefix.

use cribwork_client::feed::CursorInfo;
use cribwork_client::{Client, ClientError};
use cribwork_types::keyspace::{KeyspaceId, Mode};

use crate::args::{Backup, Command, Keys, RoleCommand, SpaceName, Txn};
use crate::commands::rights::granted_keys;
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;

fn works_inside(command: &Command) -> bool {
    matches!(
        command,
        Command::Kv(_)
            | Command::Txn(_)
            | Command::Feed(_)
            | Command::Workload(_)
            | Command::Tikv(_)
    )
}

/// Refuses the option for a command that would ignore it.
pub(crate) fn check(command: &Command) -> Result<(), Failure> {
    const WHOLE: &str =
        "a keyspace is backed up and restored as a whole: omit the options that select keys";
    let is_whole = |keys: &Keys| keys.prefix.is_empty() && keys.span.is_empty();
    let (fits, hint) = match command {
        Command::Split { .. } | Command::Ranges { .. } => return Ok(()),
        Command::Backup(Backup::Create { source, .. } | Backup::Follow { source, .. }) => {
            (is_whole(&source.keys), WHOLE)
        }
        Command::Restore(flags) if flags.url.is_some() => {
            (is_whole(&flags.keys) && flags.namespace.is_none(), WHOLE)
        }
        Command::Role(RoleCommand::Grant(flags) | RoleCommand::Revoke(flags)) => (
            matches!(flags.space, Some(SpaceName::Raw | SpaceName::Txn)),
            "a keyspace has the rights read and write, with --space raw or --space txn",
        ),
        Command::Txn(Txn::Abort { .. }) => {
            (false, "omit it: the timestamp identifies the transaction")
        }
        command => (works_inside(command), "omit it: this command concerns the whole cluster"),
    };
    if fits { Ok(()) } else { Err(Failure::usage("--keyspace does not apply here", hint)) }
}

/// Moves the option from `context` into the arguments of `command`, unless that works inside the keyspace.
pub(crate) async fn apply(context: &mut Context, command: &mut Command) -> Result<(), Failure> {
    let Some(name) = context.global.keyspace.take_if(|_| !works_inside(command)) else {
        return Ok(());
    };
    if let Command::Restore(flags) = command {
        flags.of_keyspace = Some(name);
        return Ok(());
    }
    let context = &*context;
    within(context, Kind::Read, async {
        let client = context.connect().await?;
        let is_backup = matches!(command, Command::Backup(Backup::Create { .. }));
        let id = match client.load_keyspace(&name).await {
            Ok(found) => KeyspaceId(found.id),
            Err(error @ ClientError::Refused { .. }) if is_backup => {
                deleted_since_last_backup(&client, &name).await?.ok_or(error)?
            }
            Err(error) => return Err(error.into()),
        };
        add_prefixes(command, id)
    })
    .await
}

/// The deleted keyspace `name`, if its own chain ends before its deletion. One more backup saves its last changes.
async fn deleted_since_last_backup(
    client: &Client,
    name: &str,
) -> Result<Option<KeyspaceId>, ClientError> {
    let mut deleted = client.reserved_keyspaces().await?;
    deleted.retain(|it| it.name == name);
    let Some(last) = deleted.iter().max_by_key(|it| it.deleted_at) else { return Ok(None) };
    let id = KeyspaceId(last.id);
    let is_behind = |cursor: &CursorInfo| {
        cursor.spans == id.spans() && !cursor.expired && cursor.position.ts.get() < last.deleted_at
    };
    Ok(client.cursors().await?.iter().any(is_behind).then_some(id))
}

fn add_prefixes(command: &mut Command, id: KeyspaceId) -> Result<(), Failure> {
    let prefix = |is_raw: bool| id.prefix(if is_raw { Mode::Raw } else { Mode::Txn });
    match command {
        // The raw keys of a keyspace are routed like transactional ones.
        Command::Split { key, raw } => *key = prefix(std::mem::take(raw)).add_to(key),
        Command::Ranges { from, raw, .. } => {
            *from = Some(prefix(std::mem::take(raw)).add_to(&from.take().unwrap_or_default()));
        }
        Command::Backup(Backup::Create { source, .. } | Backup::Follow { source, .. }) => {
            source.keys.prefix = id.spans().map(|span| span.start).to_vec();
        }
        Command::Role(RoleCommand::Grant(flags) | RoleCommand::Revoke(flags)) => {
            let keys =
                prefix(flags.space == Some(SpaceName::Raw)).add_to_span(&granted_keys(flags)?);
            (flags.space, flags.prefix) = (Some(SpaceName::Keyspace), None);
            (flags.start, flags.end) = (Some(keys.start), Some(keys.end));
        }
        _ => {}
    }
    Ok(())
}
