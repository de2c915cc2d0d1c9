//! What the operator creates and removes: keyspaces, etcd namespaces, users, cursors and backups.

use std::sync::Arc;
use std::time::Duration;

use cribwork_backup::{
    CreateOptions, MemoryStorage, NamespaceImport, Repository, delete_namespace,
};
use cribwork_client::feed::CursorOptions;
use cribwork_client::proto::namespaces::Pair;
use cribwork_client::{Client, OneShot};
use cribwork_proto::cribwork::security::change_request::Change;
use cribwork_proto::cribwork::security::{UserQuota, UserRole};
use cribwork_proto::keyspacepb::KeyspaceState;
use futures::{StreamExt, TryStreamExt, stream};

use super::session::Operator;

/// Every name and value of such an object contains this, so the audit can find what is left.
pub(crate) const MARK: &str = "tmp";
/// Names of each kind. They are few, so that commands meet at one object.
const NAMES: u64 = 3;
/// The cluster's limit of cursors.
const CURSORS_MAX: usize = 1024;
/// Cursors that are opened or deleted at a time.
const CURSORS_AT_ONCE: usize = 64;
/// The limits of a cursor's lag: one that lapses at once, one that does so during the run, and the default.
const MAX_LAGS: [Option<Duration>; 3] =
    [Some(Duration::from_millis(1)), Some(Duration::from_secs(5)), None];

fn name(operator: &mut Operator) -> String {
    format!("{MARK}{}", operator.random.below(NAMES))
}

pub(super) async fn change_keyspace(operator: &mut Operator) -> anyhow::Result<()> {
    let name = name(operator);
    let client = operator.connect().await?;
    match operator.random.below(6) {
        0 | 1 => client.delete_keyspace(&name).await?,
        2 => {
            let id = client.load_keyspace(&name).await?.id;
            let state = *operator.random.pick(&[KeyspaceState::Disabled, KeyspaceState::Enabled]);
            client.set_keyspace_state(id, state).await?;
        }
        _ => {
            client.create_keyspace(&name).await?;
            let inside = client.in_keyspace(&name).await?;
            inside.raw().put("key", MARK).await?;
            inside.apply(&OneShot::new().put("key", MARK)).await.map(drop)?;
            inside.split(["m"]).await?;
        }
    }
    Ok(())
}

pub(super) async fn change_namespace(operator: &mut Operator) -> anyhow::Result<()> {
    let name = name(operator);
    let client = operator.connect().await?;
    let runtime = operator.runtime();
    if operator.random.chance(35) {
        delete_namespace(&client, &runtime, &name).await?;
        return Ok(());
    }
    let id = operator.random.next().to_string();
    let mut import = NamespaceImport::begin_with(&client, &runtime, &name, id, true).await?;
    let pair = Pair {
        key: "key".into(),
        value: MARK.into(),
        create_revision: 1,
        mod_revision: 1,
        version: 1,
        ..Pair::default()
    };
    import.add_pair(pair).await?;
    import.finish(1).await?;
    Ok(())
}

pub(super) async fn change_user(operator: &mut Operator) -> anyhow::Result<()> {
    let user = name(operator);
    let role = name(operator);
    let changes = match operator.random.below(4) {
        0 => vec![Change::DeleteUser(user)],
        1 => vec![Change::DeleteRole(role)],
        _ => vec![
            Change::CreateUser(user.clone()),
            Change::CreateRole(role.clone()),
            Change::GrantRole(UserRole { user: user.clone(), role }),
            Change::SetQuota(UserQuota { user, rate_max: Some(100), connections_max: Some(1) }),
        ],
    };
    for change in changes {
        operator.admin().change_security_policy(change).await?;
    }
    Ok(())
}

pub(super) async fn change_cursor(operator: &mut Operator) -> anyhow::Result<()> {
    let name = name(operator);
    let client = operator.connect().await?;
    if operator.random.chance(30) {
        client.delete_cursor(&name).await?;
        return Ok(());
    }
    let max_lag = *operator.random.pick(&MAX_LAGS);
    let reset = operator.random.chance(30);
    client.open_cursor(&name, CursorOptions { max_lag, reset, ..CursorOptions::default() }).await?;
    Ok(())
}

/// Backs up to a new location, and loses the backup, as a scheduler with dated locations does.
pub(super) async fn back_up(operator: &mut Operator) -> anyhow::Result<()> {
    let client = operator.connect().await?;
    let storage = Arc::new(MemoryStorage::new(operator.runtime()));
    let repository = Repository::new(storage, operator.runtime());
    let max_lag = *operator.random.pick(&MAX_LAGS[1..]);
    let options = CreateOptions { max_lag, ..CreateOptions::default() };
    Box::pin(repository.append(&client, &options)).await?;
    Ok(())
}

/// Opens cursors that lapse at once, until the cluster has as many as it allows.
pub(super) async fn abandon_cursors(client: &Client) -> anyhow::Result<()> {
    let missing = client.cursors().await?.len()..CURSORS_MAX;
    let open = async |number| {
        let options = CursorOptions { max_lag: MAX_LAGS[0], ..CursorOptions::default() };
        client.open_cursor(&format!("{MARK}/{number}"), options).await.map(drop)
    };
    Ok(stream::iter(missing).map(open).buffer_unordered(CURSORS_AT_ONCE).try_collect().await?)
}

pub(super) async fn remove_cursors(client: &Client) -> anyhow::Result<()> {
    let cursors = stream::iter(client.cursors().await?);
    let deletions = cursors.map(async |cursor| client.delete_cursor(&cursor.name).await.map(drop));
    Ok(deletions.buffer_unordered(CURSORS_AT_ONCE).try_collect().await?)
}

/// Removes all objects.
pub(super) async fn remove_all(operator: &Operator) -> anyhow::Result<()> {
    let client = operator.connect().await?;
    for keyspace in client.keyspaces().await? {
        if keyspace.name.contains(MARK) {
            client.delete_keyspace(&keyspace.name).await?;
        }
    }
    remove_cursors(&client).await?;
    for number in 0..NAMES {
        delete_namespace(&client, &operator.runtime(), &format!("{MARK}{number}")).await?;
    }
    let admin = operator.admin();
    let policy = admin.export_policy().await?;
    let users = policy.users.into_iter().map(|user| Change::DeleteUser(user.name));
    let roles = policy.roles.into_iter().map(|role| Change::DeleteRole(role.name));
    for change in users.chain(roles) {
        admin.change_security_policy(change).await?;
    }
    Ok(())
}
