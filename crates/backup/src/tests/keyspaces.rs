//! The keyspaces of API V2. `tests/clients/tls/test_keyspace_rights.py` covers what needs rights.

use cribwork_client::{Client, Mode, TransactionOptions};
use cribwork_testkit::wait_for;

use super::interruptions::{Call, create, get, hooked_if, restore, setup, write};
use super::*;

/// Creates a keyspace with the transactional and the raw key `a`, whose value is its name.
async fn fill(client: &Client, name: &'static str) {
    client.create_keyspace(name).await.unwrap();
    let inside = client.in_keyspace(name).await.unwrap();
    write(&inside, &["a"], Some(name)).await;
    inside.raw().put("a", name).await.unwrap();
}

/// Checks that the cluster has exactly the filled keyspaces `names`, and the two V1 keys of the setup.
async fn expect(client: &Client, names: &[&'static str]) {
    let snapshot = client.snapshot(client.timestamp().await.unwrap());
    let rows =
        [snapshot.scan(KeyRange::all(), 9).await, client.raw().scan(KeyRange::all(), 9).await];
    assert_eq!(rows.map(|it| it.unwrap().len()), [2, 0], "a keyspace's key has become a V1 key");
    let listed = client.reserved_keyspaces().await.unwrap();
    assert_eq!(listed.iter().filter(|it| it.deleted_at == 0).count(), names.len());
    for name in names {
        let (inside, value) = (client.in_keyspace(name).await.unwrap(), Some(Bytes::from(*name)));
        assert_eq!(get(&inside, "a").await, value);
        assert_eq!(inside.raw().get("a").await.unwrap(), value);
    }
}

async fn restore_spans(
    repository: &Repository,
    selection: &Selection,
    client: &Client,
    spans: Vec<KeyRange>,
) -> Result<Restored, BackupError> {
    let options = RestoreOptions { spans: Some(spans), ..Default::default() };
    Box::pin(repository.restore(selection, client, &options)).await
}

#[tokio::test(start_paused = true)]
async fn a_restore_has_the_keyspaces_of_its_time_and_its_keys() {
    let (repository, client, _node) = setup().await;
    fill(&client, "DEFAULT").await;
    create(&repository, &client).await.unwrap();
    let between = RestorePoint::Timestamp(client.timestamp().await.unwrap());
    fill(&client, "shop").await;
    assert!(create(&repository, &client).await.unwrap().increment.is_some());
    for (point, keys, names) in [
        (RestorePoint::Latest, KeyRange::all(), &["DEFAULT", "shop"][..]),
        (between, KeyRange::all(), &["DEFAULT"]),
        (RestorePoint::Latest, KeyRange::new("a", "z"), &[]),
    ] {
        let (selection, (_node, target)) =
            (repository.select(point).await.unwrap(), node::start().await);
        repository.verify_against(&selection, &client).await.unwrap();
        restore_spans(&repository, &selection, &target, vec![keys]).await.unwrap();
        expect(&target, names).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_keyspace_is_restored_into_its_own_cluster() {
    let (repository, client, _node) = setup().await;
    fill(&client, "shop").await;
    fill(&client, "other").await;
    create(&repository, &client).await.unwrap();
    let selection = repository.select(RestorePoint::Latest).await.unwrap();
    let spans = repository.keyspace_spans(&selection, "shop").await.unwrap();
    client.delete_keyspace("shop").await.unwrap();
    assert!(create(&repository, &client).await.unwrap().increment.is_some());

    client.create_keyspace("shop").await.unwrap();
    let refused = restore_spans(&repository, &selection, &client, spans.clone()).await.unwrap_err();
    assert!(refused.to_string().contains("conflicts"), "{refused}");
    client.delete_keyspace("shop").await.unwrap();
    restore_spans(&repository, &selection, &client, spans).await.unwrap();
    expect(&client, &["other", "shop"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_v1_key_is_not_restored_into_a_keyspace_of_the_target() {
    let (repository, client, _node) = setup().await;
    write(&client, &["x\0\0\0a"], Some("of V1")).await;
    fill(&client, "shop").await;
    create(&repository, &client).await.unwrap();
    let (_node, target) = node::start().await;
    target.create_keyspace("DEFAULT").await.unwrap();
    let refused = restore(&repository, &target).await.unwrap_err();
    assert!(refused.to_string().contains("reserves"), "{refused}");
    assert_eq!(get(&target.in_keyspace("DEFAULT").await.unwrap(), "a").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_restore_of_v1_keys_does_not_replace_an_unfinished_one_of_a_keyspace() {
    let (repository, client, _node) = setup().await;
    fill(&client, "shop").await;
    create(&repository, &client).await.unwrap();
    let selection = repository.select(RestorePoint::Latest).await.unwrap();
    let spans = repository.keyspace_spans(&selection, "shop").await.unwrap();
    let (_node, target) = node::start().await;
    fill(&target, "shop").await;
    let (timestamp, run) = (selection.ts.get(), selection.backup.run.clone());
    let record = UnfinishedRestore { timestamp, spans, run, owner: 1 };
    let transaction = target.begin().await.unwrap();
    transaction.put(RESTORE_KEY, record.encode()).unwrap();
    transaction.commit().await.unwrap();
    let keys = vec![KeyRange::new("a", "c")];
    let refused = restore_spans(&repository, &selection, &target, keys).await.unwrap_err();
    assert!(matches!(refused, BackupError::Unfinished(_)), "{refused}");
}

/// Restores all keys at `point` into a new cluster, which must then have the filled keyspaces `names`.
async fn expect_restored(repository: &Repository, point: RestorePoint, names: &[&'static str]) {
    let selection = repository.select(point).await.expect("a deletion left a gap in the chain");
    let (_node, target) = node::start().await;
    restore_spans(repository, &selection, &target, vec![KeyRange::all()]).await.unwrap();
    expect(&target, names).await;
    let stored = target.with_all_keyspaces(true).unwrap();
    let snapshot = stored.snapshot(stored.timestamp().await.unwrap());
    let rows = snapshot.scan(KeyRange::all(), 999).await.unwrap();
    assert_eq!(rows.len(), 2 + names.len(), "a deleted key has come back");
}

async fn now(client: &Client) -> RestorePoint {
    RestorePoint::Timestamp(client.timestamp().await.unwrap())
}

async fn wait_until_freed(client: &Client) {
    wait_for("the keys to be freed", async || {
        let listed = client.reserved_keyspaces().await.unwrap();
        listed.iter().all(|it| !it.has_keys).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn every_time_around_a_deletion_can_be_restored() {
    let (repository, client, _node) = setup().await;
    fill(&client, "bank").await;
    fill(&client, "shop").await;
    let shop = client.in_keyspace("shop").await.unwrap();
    write(&shop, &["a"], Some("yesterday")).await;
    create(&repository, &client).await.unwrap();
    write(&shop, &["a"], Some("shop")).await;
    let before = now(&client).await;
    client.delete_keyspace("shop").await.unwrap();
    assert!(shop.raw().get("a").await.is_err() && client.in_keyspace("shop").await.is_err());
    create(&repository, &client).await.unwrap();
    expect_restored(&repository, before, &["bank", "shop"]).await;
    expect_restored(&repository, RestorePoint::Latest, &["bank"]).await;
    wait_until_freed(&client).await;
    create(&repository, &client).await.unwrap();
    expect_restored(&repository, RestorePoint::Latest, &["bank"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_chain_continues_through_the_deletion_and_the_restore_of_a_keyspace() {
    let (repository, client, _node) = setup().await;
    fill(&client, "shop").await;
    create(&repository, &client).await.unwrap();
    let selection = repository.select(RestorePoint::Latest).await.unwrap();
    let spans = repository.keyspace_spans(&selection, "shop").await.unwrap();
    let before = now(&client).await;
    // Several batches and ranges, and a lock that its client can no longer remove.
    let shop = client.in_keyspace("shop").await.unwrap();
    shop.split(["k3"]).await.unwrap();
    let transaction = shop.begin().await.unwrap();
    (0..700).try_for_each(|at| transaction.put(format!("k{at}"), "v")).unwrap();
    transaction.commit().await.unwrap();
    let options = TransactionOptions { mode: Mode::Pessimistic, ..Default::default() };
    let holder = shop.begin_with(options).await.unwrap();
    holder.get_for_update("k5").await.unwrap();
    client.delete_keyspace("shop").await.unwrap();

    let restored = restore_spans(&repository, &selection, &client, spans).await;
    restored.expect("the keyspace came back with keys that were deleted");
    assert!(create(&repository, &client).await.unwrap().increment.is_some());
    expect_restored(&repository, RestorePoint::Latest, &["shop"]).await;
    let earlier = repository.select(before).await.unwrap();
    repository.keyspace_spans(&earlier, "shop").await.expect("a restore hid the earlier times");
    expect_restored(&repository, before, &["shop"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_running_full_backup_has_all_of_a_keyspace_that_is_deleted_meanwhile() {
    let (repository, client, _node) = setup().await;
    fill(&client, "shop").await;
    let later = Repository {
        storage: Arc::new(MemoryStorage::new(repository.runtime.clone())),
        ..repository.clone()
    };
    let deletion = Box::pin({
        let (client, later) = (client.clone(), later.clone());
        async move {
            client.delete_keyspace("shop").await.unwrap();
            // The backup pauses for longer than the cluster takes to free a keyspace.
            later.runtime.sleep(Duration::from_secs(10)).await;
            let stored = client.with_all_keyspaces(true).unwrap();
            let rows = stored.raw().scan(KeyRange::all(), 9).await.unwrap();
            assert_eq!(rows.len(), 1, "raw keys were freed before a backup had copied them");
            create(&later, &client).await.unwrap();
            Ok(())
        }
    });
    let paused = hooked_if(&repository, Call::Create, |name| name.ends_with("/start"), deletion);
    create(&paused, &client).await.unwrap();
    expect_restored(&repository, RestorePoint::Latest, &["shop"]).await;
    expect_restored(&later, RestorePoint::Latest, &[]).await;
    wait_until_freed(&client).await;
    let stored = client.with_all_keyspaces(true).unwrap();
    assert_eq!(stored.raw().scan(KeyRange::all(), 9).await, Ok(Vec::new()));
}
