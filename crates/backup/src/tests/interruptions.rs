//! Backups, restores and pruning, during which the storage fails or other clients act.

use async_trait::async_trait;
use cribwork_client::Client;
use cribwork_testkit::TestRuntime;
use cribwork_types::BoxFuture;
use parking_lot::Mutex;

use super::increments::text_at;
use super::*;

pub(super) type Hook = BoxFuture<Result<(), StorageError>>;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Call {
    Create,
    Read,
    Delete,
}

struct HookedStorage {
    inner: Arc<dyn Storage>,
    call: Call,
    is_due: Box<dyn Fn(&str) -> bool + Send + Sync>,
    hook: Mutex<Option<Hook>>,
}

impl HookedStorage {
    async fn before(&self, call: Call, name: &str) -> Result<(), StorageError> {
        let is_due = call == self.call && (self.is_due)(name);
        let Some(hook) = self.hook.lock().take_if(|_| is_due) else { return Ok(()) };
        hook.await
    }
}

#[async_trait]
impl Storage for HookedStorage {
    async fn create(&self, name: &str, content: Bytes) -> Result<(), StorageError> {
        self.before(Call::Create, name).await?;
        self.inner.create(name, content).await
    }

    async fn read(&self, name: &str, bytes_max: u64) -> Result<Bytes, StorageError> {
        self.before(Call::Read, name).await?;
        self.inner.read(name, bytes_max).await
    }

    async fn list(&self, directory: &str) -> Result<Vec<FileInfo>, StorageError> {
        self.inner.list(directory).await
    }

    async fn delete(&self, name: &str) -> Result<(), StorageError> {
        self.before(Call::Delete, name).await?;
        self.inner.delete(name).await
    }
}

/// The same repository, in which `hook` runs before the first `call` on a file in `directory`, and may fail it.
pub(super) fn hooked(
    repository: &Repository,
    call: Call,
    directory: &'static str,
    hook: Hook,
) -> Repository {
    hooked_if(repository, call, move |name| name.starts_with(directory), hook)
}

/// As [`hooked`], for the first file whose name `is_due`.
pub(super) fn hooked_if(
    repository: &Repository,
    call: Call,
    is_due: impl Fn(&str) -> bool + Send + Sync + 'static,
    hook: Hook,
) -> Repository {
    let (inner, hook) = (repository.storage.clone(), Mutex::new(Some(hook)));
    let storage = Arc::new(HookedStorage { inner, call, is_due: Box::new(is_due), hook });
    Repository { storage, ..repository.clone() }
}

pub(super) fn fail(error: fn(String) -> StorageError) -> Hook {
    Box::pin(async move { Err(error("scripted".to_owned())) })
}

/// An empty repository, and a cluster in which "a" and "b" have the value "old".
pub(super) async fn setup() -> (Repository, Client, cribwork_server::RunningNode) {
    let ((node, client), runtime) = (node::start().await, TestRuntime::new());
    write(&client, &["a", "b"], Some("old")).await;
    (Repository::new(Arc::new(MemoryStorage::new(runtime.clone())), runtime), client, node)
}

/// Puts or deletes `keys` in one transaction.
pub(super) async fn write(client: &Client, keys: &[&'static str], value: Option<&'static str>) {
    let transaction = client.begin().await.unwrap();
    for key in keys {
        match value {
            Some(value) => transaction.put(*key, value).unwrap(),
            None => transaction.delete(*key).unwrap(),
        }
    }
    transaction.commit().await.unwrap();
}

pub(super) async fn get(client: &Client, key: &'static str) -> Option<Bytes> {
    client.snapshot(client.timestamp().await.unwrap()).get(key).await.unwrap()
}

pub(super) async fn create(
    repository: &Repository,
    client: &Client,
) -> Result<Manifest, BackupError> {
    Ok(Box::pin(repository.create(client, &CreateOptions::default())).await?.manifest)
}

pub(super) async fn restore(
    repository: &Repository,
    client: &Client,
) -> Result<Restored, BackupError> {
    let selection = repository.select(RestorePoint::Latest).await?;
    Box::pin(repository.restore(&selection, client, &RestoreOptions::default())).await
}

#[tokio::test]
async fn a_backup_fails_if_the_write_of_its_manifest_is_lost() {
    let repository = hooked(&empty().0, Call::Create, names::CHAIN, fail(StorageError::Unknown));
    let outcome = repository.commit(&uncommitted(&repository, 1).await).await;
    assert!(outcome.is_err(), "a backup succeeded although its manifest was never written");
}

#[tokio::test]
async fn interrupted_pruning_leaves_only_whole_backups() {
    for directory in [names::CHAIN, names::DATA] {
        let repository =
            hooked(&chain(2).await.0, Call::Delete, directory, fail(StorageError::Failed));
        repository.prune(keep(1)).await.unwrap_err();
        assert_eq!(
            verify_all(&repository).await,
            Ok(()),
            "pruning left a manifest without its files"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_backup_holds_no_write_after_its_timestamp() {
    let (repository, client, _node) = setup().await;
    let other = client.clone();
    let overwrite = Box::pin(async move {
        write(&other, &["b"], Some("new")).await;
        Ok(())
    });
    // A backup writes the start of its journal after it has its timestamp, and before it scans.
    create(&hooked(&repository, Call::Create, names::DATA, overwrite), &client).await.unwrap();
    assert_eq!(get(&client, "b").await.unwrap(), "new");
    let state = text_at(&repository, RestorePoint::Latest).await.unwrap();
    assert_eq!(state, "a=old b=old | ", "a backup holds a write from after its timestamp");
}

#[tokio::test(start_paused = true)]
async fn a_running_backup_holds_back_garbage_collection() {
    let (repository, client, _node) = setup().await;
    let other = client.clone();
    let collect = Box::pin(async move {
        // Repeatedly, because a hold that is dropped ends only a request later.
        for _ in 0..10 {
            other.update_gc_safe_point(other.timestamp().await.unwrap()).await.unwrap();
        }
        Ok(())
    });
    let created = create(&hooked(&repository, Call::Create, names::DATA, collect), &client).await;
    let ts = match created {
        Err(BackupError::SnapshotGone(ts)) => ts,
        created => created.unwrap().ts(),
    };
    let safe_point = client.gc_safe_point().await.unwrap();
    assert!(safe_point <= ts, "the GC safe point passed the snapshot of a running backup");
}

#[tokio::test(start_paused = true)]
async fn an_increment_holds_deletions() {
    let (repository, client, _node) = setup().await;
    create(&repository, &client).await.unwrap();
    write(&client, &["a"], None).await;
    assert!(create(&repository, &client).await.unwrap().increment.is_some());
    let state = text_at(&repository, RestorePoint::Latest).await.unwrap();
    assert_eq!(state, "b=old | ", "a deleted key is still in the backup");
}

#[tokio::test(start_paused = true)]
async fn the_cursor_stays_if_the_manifest_is_not_written() {
    let (repository, client, _node) = setup().await;
    let end = create(&repository, &client).await.unwrap().ts();
    write(&client, &["a"], Some("new")).await;
    let failing = hooked(&repository, Call::Create, names::CHAIN, fail(StorageError::Failed));
    create(&failing, &client).await.unwrap_err();
    let cursor = client.cursors().await.unwrap().remove(0);
    assert_eq!(cursor.position.ts, end, "the cursor moved past the end of its chain");
}

#[tokio::test(start_paused = true)]
async fn a_resumed_restore_completes_a_partly_written_file() {
    let (repository, client, _node) = setup().await;
    create(&repository, &client).await.unwrap();
    write(&client, &["a", "b"], None).await;
    let failing = hooked(&repository, Call::Read, names::DATA, fail(StorageError::Failed));
    restore(&failing, &client).await.unwrap_err();
    // As if the restore had stopped after its first batch.
    write(&client, &["a"], Some("old")).await;
    let outcome = restore(&repository, &client).await;
    assert!(get(&client, "b").await.is_some(), "a resumed restore skipped rows: {outcome:?}");
    assert!(outcome.unwrap().resumed);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_restore_writes_no_more() {
    let (repository, client, _node) = setup().await;
    create(&repository, &client).await.unwrap();
    write(&client, &["a", "b"], None).await;
    let other = client.clone();
    let cancel = Box::pin(async move {
        assert!(cancel_restore(&other).await.unwrap().is_some());
        Ok(())
    });
    let outcome = restore(&hooked(&repository, Call::Read, names::DATA, cancel), &client).await;
    assert_eq!(get(&client, "a").await, None, "a restore wrote after it had lost its claim");
    assert_eq!(outcome, Err(BackupError::Superseded));
}

#[tokio::test(start_paused = true)]
async fn follow_catches_up_after_a_publication_that_outlasts_its_interval() {
    let (repository, client, _node) = setup().await;
    let (writer, runtime, interval) =
        (client.clone(), repository.runtime.clone(), Duration::from_secs(1));
    let slow: Hook = Box::pin(async move {
        for _ in 0..10 {
            write(&writer, &["a"], Some("meanwhile")).await;
            runtime.sleep(interval).await;
        }
        Ok(())
    });
    let repository = hooked_if(&repository, Call::Create, |name| name == names::manifest(2), slow);
    let (seen, mut ends) = tokio::sync::mpsc::unbounded_channel();
    let report = |it: Result<&Backup, &BackupError>| {
        seen.send(it.unwrap().created.manifest.ts().physical_ms()).unwrap();
    };
    let stop = async {
        ends.recv().await.unwrap();
        write(&client, &["a"], Some("new")).await;
        let (second, third) = (ends.recv().await.unwrap(), ends.recv().await.unwrap());
        assert!(third - second >= 9_000, "the increment covers only {} ms", third - second);
    };
    let options = FollowOptions { create: CreateOptions::default(), interval, full_every: None };
    let followed = Box::pin(repository.append_until(&client, &options, stop, report));
    assert_eq!(followed.await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn a_comparison_tells_other_keys_from_destroyed_ones() {
    use crate::cluster::{Cluster, Expected};

    let (repository, client, _node) = setup().await;
    let ts = create(&repository, &client).await.unwrap().ts();
    let (cluster, all) = (Cluster::new(&client, &repository.runtime), KeyRange::all());
    let compared = cluster.compare(KeyKind::Txn, &all, ts, Expected::of_rows(&[])).await;
    assert!(matches!(compared, Err(BackupError::Mismatch { .. })), "{compared:?}");
    client.unsafe_destroy_range(KeyRange::single("a")).await.unwrap();
    let selection = repository.select(RestorePoint::Latest).await.unwrap();
    let compared = repository.verify_against(&selection, &client).await;
    assert!(matches!(compared, Err(BackupError::Destroyed(at)) if at > ts), "{compared:?}");
}

#[tokio::test(start_paused = true)]
async fn follow_waits_until_a_restore_has_finished() {
    let (repository, client, _node) = setup().await;
    let (seen, mut events) = tokio::sync::mpsc::unbounded_channel();
    let report = |it: Result<&Backup, &BackupError>| {
        seen.send(it.map(|backup| backup.created.manifest.ts()).map_err(Clone::clone)).unwrap();
    };
    let stop = async {
        let timestamp = events.recv().await.unwrap().unwrap().get();
        let (spans, run) = (vec![KeyRange::all()], String::new());
        let record = UnfinishedRestore { timestamp, spans, run, owner: 1 };
        let transaction = client.begin().await.unwrap();
        transaction.put(RESTORE_KEY, record.encode()).unwrap();
        transaction.put("restored", "half").unwrap();
        transaction.commit().await.unwrap();
        for _ in 0..3 {
            let event = events.recv().await.unwrap();
            let waits = matches!(event, Err(BackupError::Unfinished(_)));
            assert!(waits, "a backup has half of a restore: {event:?}");
        }
        let unfinished_at = client.timestamp().await.unwrap();
        cancel_restore(&client).await.unwrap();
        loop {
            if let Ok(end) = events.recv().await.unwrap() {
                assert!(end > unfinished_at, "an increment ends inside the restore");
                break;
            }
        }
    };
    let interval = Duration::from_secs(1);
    let options = FollowOptions { create: CreateOptions::default(), interval, full_every: None };
    assert_eq!(Box::pin(repository.append_until(&client, &options, stop, report)).await, Ok(true));
    assert_eq!(verify_all(&repository).await, Ok(()));
}
