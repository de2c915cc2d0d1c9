//! How the placement leader creates a keyspace, and changes its state.
//!
//! Invariant: no V1 key lies under the prefixes of a keyspace. A creation fences their ranges, finds them empty, and
//! stores the row, all while listings wait. A write from before a fence is found or has no effect. A store that has seen
//! the fence needs a listing before it serves those keys.

use std::time::Duration;

use cribwork_proto::cribwork::keyspaces::{CreateRequest, CreateResponse, Keyspace};
use cribwork_proto::keyspacepb::KeyspaceState::{self, Archived, Disabled, Enabled, Tombstone};
use cribwork_rpc::keyspace_error::{KeyspaceError, find};
use cribwork_rpc::{ServerError, detached};
use cribwork_types::keyspace::{DEFAULT_NAME, KeyspaceId, Mode, check_name};
use cribwork_types::{RuntimeExt, mutant};

use super::free::free;
use super::steps::{Step, walk};
use crate::api::splits::split;
use crate::leader::KeyspaceTerm;

/// Maximum number of keyspaces, with the deleted ones. Every store holds the list in memory.
const KEYSPACES_MAX: usize = 8192;
/// How many ids are tried whose prefixes V1 keys use.
const ID_ATTEMPTS_MAX: usize = 16;
/// How long a deletion runs before the call returns its state so far.
const CLEAR_WAIT: Duration = Duration::from_secs(1);

fn invalid<T>(why: impl Into<String>) -> Result<T, ServerError> {
    Err(ServerError::Invalid(why.into()))
}

/// Creates a keyspace unless it exists. It must not be cancelled, or listings could pass a row that is being written.
pub(super) async fn create(
    term: KeyspaceTerm,
    CreateRequest { name, id }: CreateRequest,
) -> Result<CreateResponse, ServerError> {
    check_name(&name).map_err(ServerError::Invalid)?;
    let is_default = name == DEFAULT_NAME;
    let wanted = id.map(KeyspaceId).or(is_default.then_some(KeyspaceId::DEFAULT));
    if wanted.is_some_and(|id| !id.is_assignable() || (id == KeyspaceId::DEFAULT) != is_default) {
        return invalid(format!("keyspace {name} cannot have this id"));
    }
    term.check_level()?;
    if let Some(id) = wanted {
        free_for_restore(&term, id).await?;
    }
    let _changing = term.locks.changing.lock().await;
    let (rows, now) = (term.rows().await?, term.now().await?);
    let is_rival = |it: &&Keyspace| {
        (it.name == name && it.state() != Tombstone)
            || (it.name != name && Some(KeyspaceId(it.id)) == wanted)
    };
    if let Some(old) = rows.iter().find(is_rival) {
        if old.name != name || wanted.is_some_and(|id| id.0 != old.id) {
            let why = format!("keyspace {name} needs the id that keyspace {} has here", old.name);
            let same = format!("this cluster has another keyspace named {name}; delete it first");
            return Err(KeyspaceError::Conflict(if old.name == name { same } else { why }).into());
        }
        if old.state() == Archived {
            let why =
                format!("the deletion of keyspace {name} is unfinished; delete it again first");
            return Err(KeyspaceError::Conflict(why).into());
        }
        walk(&term, KeyspaceId(old.id), Step::FirstFence).await?;
        return Ok(CreateResponse { keyspace: Some(old.clone()), existed: true });
    }
    let mut row = Keyspace { name, created_at: now, changed_at: now, ..Keyspace::default() };
    let created = |row| CreateResponse { keyspace: Some(row), existed: false };
    // A restore brings back a deleted keyspace, whose prefixes are still reserved.
    if let Some(old) = wanted.and_then(|id| find(&rows, id)) {
        return bring_back(&term, old, row).await.map(created);
    }
    if rows.len() >= KEYSPACES_MAX && !is_default {
        return invalid(format!(
            "the cluster has had {KEYSPACES_MAX} keyspaces, which is the limit"
        ));
    }
    let free = KeyspaceId::candidates(&row.name).filter(|id| find(&rows, *id).is_none());
    let ids: Vec<_> = wanted.map_or_else(|| free.take(ID_ATTEMPTS_MAX).collect(), |id| vec![id]);
    for id in ids {
        row.id = id.0;
        if reserve(&term, &row).await? {
            tracing::info!(name = row.name, id = row.id, "created a keyspace");
            return Ok(created(row));
        }
    }
    Err(KeyspaceError::PrefixUsed(row.name, KeyspaceId(row.id)).into())
}

/// Frees the keys that a deleted keyspace still has, for a while. A restore does not wait for running backups.
async fn free_for_restore(term: &KeyspaceTerm, id: KeyspaceId) -> Result<(), ServerError> {
    if !find(&term.rows().await?, id).is_some_and(|row| row.has_keys) {
        return Ok(());
    }
    let runtime = term.driver.parts().runtime.clone();
    let freed = detached(&*runtime, Box::pin(free(term.clone(), id)));
    runtime.timeout(CLEAR_WAIT, freed).await.unwrap_or(Ok(()))
}

/// Replaces the deleted keyspace `old` with `row`.
async fn bring_back(
    term: &KeyspaceTerm,
    old: &Keyspace,
    mut row: Keyspace,
) -> Result<Keyspace, ServerError> {
    if old.has_keys {
        return Err(ServerError::Timeout { what: "freeing the keys of the deleted keyspace" });
    }
    row.id = old.id;
    if term.records_deletions()? {
        row.first_created_at =
            if old.first_created_at == 0 { old.created_at } else { old.first_created_at };
        row.freed_at = old.changed_at;
    }
    term.store(row).await
}

/// Stores `row`, or returns false if V1 keys use its prefixes.
async fn reserve(term: &KeyspaceTerm, row: &Keyspace) -> Result<bool, ServerError> {
    let id = KeyspaceId(row.id);
    let is_checked = !mutant!("keyspace-over-v1-keys");
    // The first look disturbs no client of those keys.
    if walk(term, id, Step::Inspect).await? && is_checked {
        return Ok(false);
    }
    let _reserving = term.locks.reserving.write().await;
    if walk(term, id, Step::Fence).await? && is_checked {
        return Ok(false);
    }
    term.store(row.clone()).await.map(|_| true)
}

/// Changes the state of a keyspace. A deletion that is still running returns it as archived.
pub(super) async fn set_state(
    term: KeyspaceTerm,
    id: KeyspaceId,
    state: KeyspaceState,
) -> Result<Keyspace, ServerError> {
    if id == KeyspaceId::DEFAULT {
        return invalid("the keyspace DEFAULT cannot be disabled or deleted");
    }
    let changing = term.locks.changing.lock().await;
    let (rows, now) = (term.rows().await?, term.now().await?);
    let old = find(&rows, id).ok_or(KeyspaceError::NotFound(id.0))?.clone();
    let row = match (old.state(), state) {
        (Tombstone, Tombstone) => return Ok(old),
        (Enabled, Enabled) | (Disabled, Disabled) | (Archived, Archived | Tombstone) => old,
        (Enabled | Disabled, Enabled | Disabled) => {
            term.store(Keyspace { state: state.into(), changed_at: now, ..old }).await?
        }
        (Enabled | Disabled, Archived | Tombstone) => {
            let state = Archived.into();
            term.store(Keyspace { state, changed_at: now, deleted_at: now, ..old }).await?
        }
        (Archived | Tombstone, _) => return Err(KeyspaceError::NotEnabled(old).into()),
    };
    drop(changing);
    match state {
        // A store fetches the list again before it refuses a request.
        Enabled => Ok(row),
        Disabled | Archived => walk(&term, id, Step::Fence).await.map(|_| row),
        Tombstone => {
            let runtime = term.driver.parts().runtime.clone();
            let cleared = detached(&*runtime, Box::pin(clear(term, row.clone())));
            runtime.timeout(CLEAR_WAIT, cleared).await.unwrap_or(Ok(row))
        }
    }
}

/// Deletes an archived keyspace, unless a deletion is running. Its data is destroyed, unless a backup may need its
/// history. Then the keys stay until they are [freed](super::free).
async fn clear(term: KeyspaceTerm, row: Keyspace) -> Result<Keyspace, ServerError> {
    let id = KeyspaceId(row.id);
    let Ok(_clearing) = term.locks.clearing.try_lock() else { return Ok(row) };
    if find(&term.rows().await?, id) != Some(&row) {
        return Ok(row);
    }
    if !mutant!("keyspace-deleted-unfenced") {
        walk(&term, id, Step::Fence).await?;
    }
    let has_keys = term.records_deletions()?
        && term.is_backed_up(id)?
        && !mutant!("keyspace-history-destroyed");
    if !has_keys && walk(&term, id, Step::ClearRaw).await? {
        // A range's record of destroyed history is bounded, and at its limit it would cover the neighbours' keys.
        let bounds = id.prefix(Mode::Txn).encoded_span();
        split(&term.driver, vec![bounds.start, bounds.end]).await?;
        walk(&term, id, Step::ClearTxn).await?;
    }
    tracing::info!(name = row.name, id = row.id, "deleted a keyspace");
    let changed_at = term.now().await?;
    term.store(Keyspace { state: Tombstone.into(), changed_at, has_keys, ..row }).await
}
