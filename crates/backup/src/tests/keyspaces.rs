//! The keyspaces of API V2. `tests/clients/tls/test_keyspace_rights.py` covers what needs rights.

use cribwork_client::Client;

use super::interruptions::{create, get, restore, setup, write};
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
    assert!(create(&repository, &client).await.unwrap().increment.is_none());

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
