//! Backups that are killed, and run again.

use std::sync::atomic::{AtomicUsize, Ordering};

use cribwork_client::Client;
use cribwork_client::proto::namespaces::Pair;
use cribwork_engine::MemoryEngine;
use cribwork_types::Runtime;
use tokio::sync::oneshot;

use super::encryption::{key_pair, with_identity, with_recipient};
use super::increments::text_at;
use super::interruptions::{Call, Hook, fail, hooked_if, setup, write};
use super::*;

const KEYS: usize = 20;

/// One key in each file.
fn options() -> CreateOptions {
    CreateOptions { file_bytes: 1, ..CreateOptions::default() }
}

fn pairs() -> impl Iterator<Item = (Bytes, Bytes)> {
    (0..KEYS).map(|number| (format!("secret{number:02}").into(), "v".repeat(100).into()))
}

async fn fill(client: &Client) {
    let transaction = client.begin().await.unwrap();
    pairs().for_each(|(key, value)| transaction.put(key, value).unwrap());
    transaction.commit().await.unwrap();
}

/// The same repository, in which `hook` runs once 80 % of [`KEYS`] data files are written.
fn late(repository: &Repository, hook: Hook) -> Repository {
    let written = AtomicUsize::new(0);
    let is_due = move |name: &str| {
        name.ends_with(".crib") && written.fetch_add(1, Ordering::Relaxed) == KEYS * 8 / 10
    };
    hooked_if(repository, Call::Create, is_due, hook)
}

async fn kill_late(repository: &Repository, client: &Client, options: &CreateOptions) {
    let (reached, killed) = oneshot::channel();
    let hook = Box::pin(async move {
        reached.send(()).unwrap();
        std::future::pending().await
    });
    let repository = late(repository, hook);
    tokio::select! {
        outcome = Box::pin(repository.create(client, options)) => panic!("it ended: {outcome:?}"),
        _ = killed => {}
    }
}

async fn create(repository: &Repository, client: &Client) -> (Option<Backup>, Backup) {
    Box::pin(repository.append(client, &options())).await.unwrap()
}

fn assert_copied_little(backup: &Backup) {
    let total: u64 = backup.created.manifest.files().map(|file| file.bytes).sum();
    let copied = total - backup.resumed_bytes;
    assert!(copied * 10 <= total * 3, "the resumed backup copied {copied} of {total} bytes");
}

async fn cursor_names(client: &Client) -> Vec<String> {
    client.cursors().await.unwrap().into_iter().map(|cursor| cursor.name).collect()
}

#[tokio::test(start_paused = true)]
async fn a_killed_backup_resumes_at_its_snapshot_and_catches_up() {
    let (recipient, identity) = key_pair();
    for is_encrypted in [false, true] {
        let (plain, client, _node) = setup().await;
        let job = if is_encrypted { with_recipient(&plain, &recipient) } else { plain.clone() };
        fill(&client).await;
        kill_late(&job, &client, &options()).await;
        for file in plain.list(names::DATA).await.unwrap().iter().filter(|_| is_encrypted) {
            let content = content(&plain, &file.name).await.escape_ascii().to_string();
            assert!(!content.contains(&hex::encode("secret")), "{} names a key", file.name);
        }
        write(&client, &["a"], Some("new")).await;
        // The killed process's service safe point ends, and only the run's cursor keeps its snapshot.
        plain.runtime.sleep(Duration::from_secs(120)).await;
        client.update_gc_safe_point(client.timestamp().await.unwrap()).await.unwrap();

        let (resumed, newest) = create(&job, &client).await;
        let resumed = resumed.unwrap();
        assert_copied_little(&resumed);
        let reader = with_identity(&plain, &identity);
        let at_snapshot = RestorePoint::Timestamp(resumed.created.manifest.ts());
        let old = text_at(&reader, at_snapshot).await.unwrap();
        assert!(old.starts_with("a=old b=old ") && old.matches("secret").count() == KEYS, "{old}");
        assert_eq!(text_at(&reader, RestorePoint::Latest).await, Ok(old.replace("a=old", "a=new")));
        assert_eq!(cursor_names(&client).await, [newest.created.manifest.cursor.unwrap()]);
        assert!(!plain.list(names::DATA).await.unwrap().iter().any(|it| names::is_entry(&it.name)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_resumed_backup_copies_raw_keys_again_if_they_have_changed() {
    for is_increment in [false, true] {
        let (repository, client, _node) = setup().await;
        if is_increment {
            create(&repository, &client).await;
        }
        client.raw().batch_put(pairs().collect::<Vec<_>>()).await.unwrap();
        kill_late(&repository, &client, &options()).await;
        client.raw().put("secret01", "changed").await.unwrap();
        let (resumed, newest) = create(&repository, &client).await;
        let state = text_at(&repository, RestorePoint::Latest).await.unwrap();
        assert!(
            state.contains("secret01=changed"),
            "a backup has a raw value from before it began"
        );
        assert_eq!(resumed.is_none(), is_increment);
        let backup = resumed.unwrap_or(newest);
        assert!(backup.resumed_bytes >= 100 * KEYS as u64 / 2, "{}", backup.resumed_bytes);
    }
}

#[tokio::test(start_paused = true)]
async fn the_copy_of_a_namespace_resumes() {
    let (repository, client, _node) = setup().await;
    let runtime: Arc<dyn Runtime> = repository.runtime.clone();
    let mut import = NamespaceImport::begin(&client, &runtime, "k8s", "id".into()).await.unwrap();
    for (key, value) in pairs() {
        let pair =
            Pair { key, value, create_revision: 2, mod_revision: 2, version: 1, ..Pair::default() };
        import.add_pair(pair).await.unwrap();
    }
    import.finish(3).await.unwrap();
    kill_late(&repository, &client, &options()).await;
    assert_copied_little(&create(&repository, &client).await.0.unwrap());
    let selection = repository.select(RestorePoint::Latest).await.unwrap();
    assert_eq!(selection.full.namespaces[0].rows(), KEYS as u64);
    assert_eq!(repository.compare_with(&selection, &client).await, Ok(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn a_backup_starts_over_if_its_files_are_of_no_use() {
    for cause in ["too late", "other key", "destroyed"] {
        let (mut repository, client, _node) = setup().await;
        fill(&client).await;
        let brief = CreateOptions { max_lag: Some(Duration::from_secs(30)), ..options() };
        kill_late(&repository, &client, &brief).await;
        match cause {
            "too late" => repository.runtime.sleep(Duration::from_secs(31)).await,
            "other key" => repository = with_recipient(&repository, &key_pair().0),
            _ => client.unsafe_destroy_range(KeyRange::new("secret00", "secret01")).await.unwrap(),
        }
        let (resumed, newest) = create(&repository, &client).await;
        assert_eq!((resumed, newest.resumed_bytes), (None, 0), "{cause}");
        assert_eq!(
            cursor_names(&client).await,
            [newest.created.manifest.cursor.unwrap()],
            "{cause}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_resumes_after_a_restart_but_not_in_another_history() {
    for is_forked in [false, true] {
        let runtime = node::runtime();
        let storage = Arc::new(MemoryStorage::new(runtime.clone()));
        let repository = Repository::new(storage, runtime.clone());
        let disk = MemoryEngine::new();
        let (_original, original) = node::start_on(disk.clone(), runtime.clone(), None).await;
        fill(&original).await;
        // The copy is taken during the backup, so it has the run's cursor.
        let (send, copied) = oneshot::channel();
        let source = disk.clone();
        let clock = runtime.clone();
        let copy = Box::pin(async move {
            assert!(send.send(source.crash()).is_ok());
            // The copy counts the timestamps that the oracle has reserved as its own.
            clock.sleep(Duration::from_secs(10)).await;
            Ok(())
        });
        let is_data = |name: &str| name.ends_with(".crib");
        let copying = hooked_if(&repository, Call::Create, is_data, copy);
        kill_late(&copying, &original, &options()).await;

        let disk = if is_forked { copied.await.unwrap() } else { disk.crash() };
        let (_node, client) = node::start_on(disk, runtime, None).await;
        assert_eq!(cursor_names(&client).await.len(), 1);
        let (resumed, newest) = create(&repository, &client).await;
        assert_eq!(resumed.is_none(), is_forked, "a backup has files of another history");
        assert_eq!(cursor_names(&client).await, [newest.created.manifest.cursor.unwrap()]);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_failure_that_may_pass_leaves_the_files() {
    let (repository, client, _node) = setup().await;
    fill(&client).await;
    let full_disk = late(&repository, fail(StorageError::Failed));
    Box::pin(full_disk.create(&client, &options())).await.unwrap_err();
    assert_eq!(
        (repository.list(names::DATA).await, cursor_names(&client).await),
        (Ok(vec![]), vec![])
    );
    let outage = late(&repository, fail(StorageError::Unknown));
    Box::pin(outage.create(&client, &options())).await.unwrap_err();
    assert_copied_little(&create(&repository, &client).await.0.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_slow_process_deletes_no_file_of_the_one_that_has_resumed_its_run() {
    let (repository, client, _node) = setup().await;
    fill(&client).await;
    let (faster, other) = (repository.clone(), client.clone());
    let overtake = Box::pin(async move {
        assert!(create(&faster, &other).await.0.is_some());
        Ok(())
    });
    let outcome = Box::pin(late(&repository, overtake).create(&client, &options())).await;
    assert_eq!(outcome, Err(BackupError::Concurrent));
    assert_eq!(verify_all(&repository).await, Ok(()), "a failed process deleted files of a backup");
    let next = create(&repository, &client).await.1.created;
    assert_eq!(next.full_reason, None, "the chain has lost its cursor");
}

#[tokio::test(start_paused = true)]
async fn a_process_that_is_overtaken_during_its_probe_does_not_blame_the_storage() {
    let (repository, client, _node) = setup().await;
    let (faster, other, writes) = (repository.clone(), client.clone(), AtomicUsize::new(0));
    let overtake = Box::pin(async move {
        assert!(create(&faster, &other).await.0.is_some());
        Ok(())
    });
    let is_second_write =
        move |name: &str| name.ends_with("/probe") && writes.fetch_add(1, Ordering::Relaxed) == 1;
    let slower = hooked_if(&repository, Call::Create, is_second_write, overtake);
    assert_eq!(Box::pin(slower.create(&client, &options())).await, Err(BackupError::Concurrent));
    assert_eq!(verify_all(&repository).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn follow_resumes_its_full_backup() {
    let (repository, client, _node) = setup().await;
    fill(&client).await;
    kill_late(&repository, &client, &options()).await;
    let follow =
        FollowOptions { create: options(), interval: Duration::from_secs(1), full_every: None };
    let backups = parking_lot::Mutex::new(Vec::new());
    let report = |it: Result<&Backup, &BackupError>| backups.lock().push(it.unwrap().clone());
    let stop = repository.runtime.sleep(Duration::from_secs(5));
    assert_eq!(Box::pin(repository.append_until(&client, &follow, stop, report)).await, Ok(true));
    assert_copied_little(&backups.lock()[0]);
}

#[tokio::test(start_paused = true)]
async fn a_backup_keeps_its_snapshot_if_the_cursor_ends_while_it_takes_over() {
    let (repository, client, _node) = setup().await;
    fill(&client).await;
    kill_late(&repository, &client, &options()).await;
    // The killed process's service safe point ends.
    repository.runtime.sleep(Duration::from_secs(120)).await;
    let other = client.clone();
    let collect: Hook = Box::pin(async move {
        other.delete_cursor(&cursor_names(&other).await[0]).await.unwrap();
        other.update_gc_safe_point(other.timestamp().await.unwrap()).await.unwrap();
        Ok(())
    });
    let repository = hooked_if(&repository, Call::Read, names::is_entry, collect);
    assert_copied_little(&create(&repository, &client).await.0.unwrap());
}
