//! Keyspaces from their creation to their deletion, while a V1 client uses their prefixes.

use bytes::Bytes;
use cribwork_client::{Client, ClientError, OneShot};
use cribwork_types::KeyRange;
use cribwork_types::keyspace::{KeyspaceId, Mode};
use tokio::time::sleep;

use super::Worker;

const KEYS: [&str; 2] = ["a", "n"];

pub(super) async fn once(worker: &mut Worker) -> bool {
    let name = format!("k{}", worker.unique());
    let outcome = live(worker, &name).await;
    worker.shared.recorder.note(&format!("{name} {outcome:?}"));
    outcome.inspect_err(|error| worker.shared.failed(error)).is_ok()
}

/// Neither kind of write leaves a lock.
async fn put(client: &Client, mode: Mode, key: Bytes) -> Result<(), ClientError> {
    match mode {
        Mode::Raw => client.raw().put(key, "value").await,
        Mode::Txn => client.apply(&OneShot::new().put(key, "value")).await.map(drop),
    }
}

async fn count(client: &Client, mode: Mode, keys: KeyRange) -> Result<usize, ClientError> {
    Ok(match mode {
        Mode::Raw => client.raw().scan(keys, 9).await?.len(),
        Mode::Txn => client.snapshot(client.timestamp().await?).scan(keys, 9).await?.len(),
    })
}

async fn live(worker: &mut Worker, name: &str) -> Result<(), ClientError> {
    let (mode, delay) = (*worker.random.pick(&Mode::ALL), worker.random.millis(0..120));
    let head_start = worker.random.millis(0..120);
    let splits = worker.shared.splits_now() && worker.random.chance(30);
    let (v1, results) = (&worker.client, &worker.shared.rows);
    let check = |holds: bool, what: &str| {
        if !holds {
            results.lock().violation("keyspaces", format!("keyspace {name}, {mode:?}: {what}"));
        }
    };
    let Some(wanted) = KeyspaceId::candidates(name).next() else { return Ok(()) };
    let race = async {
        sleep(delay).await;
        put(v1, mode, wanted.prefix(mode).add_to(b"of V1")).await
    };
    let create = async {
        sleep(head_start).await;
        v1.create_keyspace(name).await
    };
    let (raced, created) = tokio::join!(race, create);
    created?;
    let prefix = KeyspaceId(v1.load_keyspace(name).await?.id).prefix(mode);
    check(raced.is_err() || prefix.id != wanted, "it holds a V1 key");
    results.lock().count(if raced.is_ok() { "keyspaces-moved" } else { "keyspaces-first" }, 1);

    let inside = v1.in_keyspace(name).await?;
    for key in KEYS {
        put(&inside, mode, key.into()).await?;
    }
    if splits {
        v1.split([prefix.add_to(b"m")]).await?;
    }
    check(count(v1, mode, prefix.span()).await? == 0, "V1 sees its keys");
    v1.raw().delete_range(prefix.span()).await?;
    check(
        count(&inside, mode, KeyRange::all()).await? == KEYS.len(),
        "it has other keys than its own",
    );

    let race = async {
        sleep(delay).await;
        put(&inside, mode, "during".into()).await
    };
    let (_, deleted) = tokio::join!(race, v1.delete_keyspace(name));
    deleted?;
    check(put(&inside, mode, "after".into()).await.is_err(), "it took a write after its deletion");
    let stored = v1.with_all_keyspaces(true)?;
    check(count(&stored, mode, prefix.span()).await? == 0, "a key has outlived its deletion");
    results.lock().count("keyspaces-deleted", 1);
    Ok(())
}
