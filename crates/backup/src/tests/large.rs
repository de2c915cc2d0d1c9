//! Backups whose manifests are divided, and raw keys that share a long prefix.

use std::num::NonZeroU64;

use cribwork_client::proto::namespaces::Pair;
use cribwork_client::{Client, RangeLocation};
use cribwork_testkit::wait_for;
use cribwork_types::key;

use super::encryption::{key_pair, with_identity, with_recipient};
use super::increments::text_at;
use super::interruptions::{Call, fail, hooked, restore, setup, write};
use super::*;
use crate::format::encoded_bytes;

/// The limit of an undivided manifest in these tests.
const LIMIT: u64 = 2000;
const KEYS: usize = 40;

fn pairs(value: &'static str) -> impl Iterator<Item = (Bytes, Bytes)> {
    (0..KEYS).map(move |number| (format!("secret-key:{number:02}").into(), value.into()))
}

async fn fill(client: &Client, value: &'static str) {
    let transaction = client.begin().await.unwrap();
    pairs(value).for_each(|(key, value)| transaction.put(key, value).unwrap());
    transaction.commit().await.unwrap();
    client.raw().batch_put(pairs(value).collect::<Vec<_>>()).await.unwrap();
}

/// One key in each file.
async fn create(repository: &Repository, client: &Client) -> Result<Backup, BackupError> {
    let options = CreateOptions { file_bytes: 1, ..CreateOptions::default() };
    Ok(Box::pin(repository.append(client, &options)).await?.1)
}

async fn index_files(repository: &Repository) -> Vec<String> {
    let names = repository.list(names::DATA).await.unwrap().into_iter().map(|file| file.name);
    names.filter(|name| name.ends_with(".index")).collect()
}

#[tokio::test(start_paused = true)]
async fn a_backup_of_ten_times_the_limit_of_a_manifest_restores() {
    let (recipient, identity) = key_pair();
    for is_encrypted in [false, true] {
        let (plain, client, _node) = setup().await;
        let job = if is_encrypted { with_recipient(&plain, &recipient) } else { plain.clone() };
        let (job, reader) = (job.with_manifest_bytes(LIMIT), with_identity(&plain, &identity));
        let mut import =
            NamespaceImport::begin(&client, &plain.runtime, "k8s", "id".into()).await.unwrap();
        for (key, value) in pairs("etcd").take(3) {
            let (create_revision, mod_revision, version) = (2, 2, 1);
            let pair =
                Pair { key, value, create_revision, mod_revision, version, ..Pair::default() };
            import.add_pair(pair).await.unwrap();
        }
        import.finish(3).await.unwrap();
        for value in ["first", "second"] {
            fill(&client, value).await;
            let manifest = create(&job, &client).await.unwrap().created.manifest;
            assert!(
                encoded_bytes(&manifest) > 10 * LIMIT && manifest.format == format::DETAILS_FORMAT
            );
            assert_eq!(manifest.increment.is_some(), value == "second");
            assert_eq!(reader.manifest(manifest.number).await, Ok(manifest));
        }
        for name in index_files(&plain).await.iter().filter(|_| is_encrypted) {
            let text = String::from_utf8(content(&plain, name).await).unwrap();
            assert!(!text.contains(&hex::encode("secret")), "{name} names a key");
        }
        assert_eq!((verify_all(&plain).await, verify_all(&reader).await), (Ok(()), Ok(())));

        let (_target, target) = node::start().await;
        let restored = restore(&reader, &target).await.unwrap();
        assert_eq!((restored.txn_digest.rows, restored.raw_rows), (KEYS as u64 + 2, KEYS as u64));
        assert_eq!(restored.namespaces.len(), 1);
        let snapshot = target.snapshot(target.timestamp().await.unwrap());
        assert_eq!(snapshot.get("secret-key:39").await.unwrap(), Some("second".into()));
        assert_eq!(target.raw().get("secret-key:39").await.unwrap(), Some("second".into()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_backup_has_no_index_files() {
    let (repository, client, _node) = setup().await;
    assert_eq!(create(&repository, &client).await.unwrap().created.manifest.format, 1);
    assert!(index_files(&repository).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_changed_or_lost_index_file_is_detected() {
    let (repository, client, _node) = setup().await;
    create(&repository.clone().with_manifest_bytes(0), &client).await.unwrap();
    for name in index_files(&repository).await {
        let original = content(&repository, &name).await;
        // It is still valid JSON, with the same entries.
        replace(&repository, &name, [&original[..], b" "].concat()).await;
        let error = verify_all(&repository).await.expect_err("a changed index file was accepted");
        assert!(error.to_string().starts_with(&name), "{error}");
        repository.delete(&name).await.unwrap();
        assert_eq!(verify_all(&repository).await, Err(BackupError::Missing { name: name.clone() }));
        repository.write(&name, original.into()).await.unwrap();
    }
    assert_eq!(verify_all(&repository).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_backup_exists_only_with_its_root_and_is_pruned_with_its_index_files() {
    let (repository, client, _node) = setup().await;
    let repository = repository.with_manifest_bytes(LIMIT);
    fill(&client, "old").await;
    let outage = hooked(&repository, Call::Create, names::CHAIN, fail(StorageError::Unknown));
    create(&outage, &client).await.unwrap_err();
    assert!(!index_files(&repository).await.is_empty());
    assert_eq!(repository.numbers().await, Ok(Vec::new()));

    write(&client, &["a"], Some("new")).await;
    let options = CreateOptions { file_bytes: 1, ..CreateOptions::default() };
    let (resumed, _) = Box::pin(repository.append(&client, &options)).await.unwrap();
    assert!(resumed.unwrap().resumed_bytes > 0);
    assert!(text_at(&repository, RestorePoint::Latest).await.unwrap().starts_with("a=new"));

    let full = CreateOptions { full: true, ..options };
    let run = Box::pin(repository.create(&client, &full)).await.unwrap().manifest.run;
    repository.prune(keep(1)).await.unwrap();
    let files = repository.list(names::DATA).await.unwrap();
    assert!(files.iter().all(|file| file.name.contains(&run)), "{files:?}");
    assert_eq!(verify_all(&repository).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn raw_keys_under_one_prefix_are_copied_in_pieces_and_split_in_advance() {
    let raw_bounds = async |client: &Client| {
        let ranges = client.ranges(KeyRange::all(), 0).await.unwrap();
        ranges.iter().filter(|it: &&RangeLocation| key::is_raw_bound(&it.range.span.start)).count()
    };
    let (repository, client, _node) = setup().await;
    client.raw().batch_put(pairs("value").collect::<Vec<_>>()).await.unwrap();
    let bounds = ["secret-key:10", "secret-key:20", "secret-key:30"];
    wait_for("the splits", async || client.split_raw(bounds).await.ok()).await;
    wait_for("their report", async || (raw_bounds(&client).await == 3).then_some(())).await;
    let manifest = interruptions::create(&repository, &client).await.unwrap();
    let raw = manifest.parts.iter().filter(|part| part.keyspace == KeyKind::RawDefault);
    let rows: Vec<u64> = raw.filter_map(|part| Some(part.file.as_ref()?.rows)).collect();
    assert_eq!(rows, [10; 4]);

    let (_target, target) = node::start().await;
    let selection = repository.select(RestorePoint::Latest).await.unwrap();
    let options = RestoreOptions { range_bytes: NonZeroU64::new(100), ..Default::default() };
    let restored = Box::pin(repository.restore(&selection, &target, &options)).await.unwrap();
    assert_eq!((restored.raw_rows, raw_bounds(&target).await), (KEYS as u64, 3));
}
