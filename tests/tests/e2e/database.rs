//! `Database` against `TestCluster`, as an application's own tests use them.

use std::error::Error;
use std::time::Duration;

use cribwork_client::tuple::Subspace;
use cribwork_client::{ClientError, Database, KeyRange, OneShot};
use cribwork_embedded::TestCluster;
use futures::{StreamExt, TryStreamExt};

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

#[tokio::test]
async fn test_clusters_are_separate() -> Outcome {
    let (first, second) = futures::try_join!(TestCluster::start(), TestCluster::start())?;
    first.db().apply(&OneShot::new().add("visits", 1)).await??;
    assert_eq!(second.db().read().await?.get("visits").await?, None);
    let db = Database::connect([first.endpoint()]).await?;
    assert_eq!(db.read().await?.get("visits").await?, Some("1".into()));
    drop(first);
    assert!(db.with_timeout(Duration::from_millis(200)).read().await.is_err());
    Ok(())
}

#[tokio::test]
async fn a_watch_continues_its_snapshot() -> Outcome {
    let cluster = TestCluster::start().await?;
    let db = cluster.db();
    db.run(async |txn| txn.put("a/1", "old")).await?;
    let mut key = db.watch(KeyRange::single("a/1")).await?;
    let prefix = db.watch(KeyRange::prefix("a/")).await?;
    db.run(async |txn| ["a/10", "b"].iter().try_for_each(|key| txn.put(key, "new"))).await?;
    assert_eq!(db.run(async |txn| txn.delete_range(..).await).await?, 3);

    let before = db.read_at(prefix.start_ts()).scan(..).into_vec().await?;
    assert_eq!(before, [("a/1".into(), "old".into())]);
    let changes: Vec<_> =
        prefix.take(3).map_ok(|it| (it.key, it.value.is_some())).try_collect().await?;
    assert_eq!(changes, [("a/10".into(), true), ("a/1".into(), false), ("a/10".into(), false)]);
    assert_eq!(key.try_next().await?.map(|it| (it.key, it.value)), Some(("a/1".into(), None)));
    assert!(matches!(db.watch("a".."a").await, Err(ClientError::Invalid { .. })));

    db.client().unsafe_destroy_range(KeyRange::prefix("a/")).await?;
    assert!(key.try_next().await.is_err());
    assert_eq!(key.try_next().await?, None);
    Ok(())
}

#[tokio::test]
async fn closing_a_database_ends_its_watches() -> Outcome {
    let cluster = TestCluster::start().await?;
    let db = Database::from(cluster.db().client().clone());
    let mut watch = db.watch(..).await?;
    let mut of_dropped_handle = Database::from(db.client().clone()).watch(..).await?;
    db.clone().close().await;
    cluster.db().run(async |txn| txn.put("a", "1")).await?;
    assert!(matches!(watch.try_next().await, Err(ClientError::Invalid { what: "database", .. })));
    assert_eq!(watch.try_next().await?, None);
    assert!(matches!(db.watch(..).await, Err(ClientError::Invalid { what: "database", .. })));
    assert_eq!(of_dropped_handle.try_next().await?.map(|it| it.key), Some("a".into()));
    Ok(())
}

#[tokio::test]
async fn a_database_stays_in_its_keyspace() -> Outcome {
    let cluster = TestCluster::start().await?;
    let outside = cluster.db();
    outside.client().create_keyspace("shop").await?;
    let shop = Database::from(outside.client().in_keyspace("shop").await?);
    let shop = shop.with_timeout(Duration::from_secs(60));
    let mut watch = shop.watch(..).await?;
    for (db, key) in [(outside, "outer"), (&shop, "inner")] {
        db.run(async |txn| txn.put(key, "1")).await?;
        db.raw().put(key, "2").await?;
        assert_eq!(db.raw().scan(..).reverse().into_vec().await?, [(key.into(), "2".into())]);
    }
    assert_eq!(watch.try_next().await?.map(|it| it.key), Some("inner".into()));
    for db in [outside, &shop] {
        assert_eq!(db.run(async |txn| txn.delete_range(..).await).await?, 1);
    }
    Ok(())
}

#[tokio::test]
async fn a_spawned_task_scans_tuples_across_ranges() -> Outcome {
    async fn work(db: Database) -> Outcome {
        let numbers = Subspace::from("numbers");
        let keys: Vec<_> = (-300..300).map(|n: i64| numbers.pack(&n)).collect();
        db.client().split([numbers.pack(&0)]).await?;
        db.run(async |txn| keys.iter().try_for_each(|key| txn.put(key, "value"))).await?;
        let rows = db.run(async |txn| {
            txn.delete_range(&keys[299]..&keys[599]).await?;
            assert_eq!(txn.batch_get(&keys).await?.len(), 300);
            txn.scan(&numbers).reverse().keys_only().limit(3).into_vec().await
        });
        let expected = [299, -2, -3].map(|n: i64| (numbers.pack(&n).into(), "".into()));
        assert_eq!(rows.await?, expected);
        Ok(())
    }
    let cluster = TestCluster::start().await?;
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(work(cluster.db().clone()));
    tasks.join_all().await.into_iter().collect()
}
