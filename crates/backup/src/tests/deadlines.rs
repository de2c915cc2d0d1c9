//! Transactional values that expire, and logs.

use cribwork_client::{Client, OneShot};
use cribwork_testkit::wait_for;
use cribwork_types::expiry::Expiry;
use cribwork_types::log_key;

use super::interruptions::{Call, create, fail, get, hooked, restore, setup, write};
use super::*;

/// Long enough for a backup and a restore, on the paused clock.
const SHORT_MS: u64 = 8_000;

/// Writes a value that expires in `ttl_ms`, and returns its deadline.
async fn put_for(client: &Client, key: &'static str, ttl_ms: u64) -> u64 {
    let transaction = client.begin().await.unwrap();
    let deadline_ms = transaction.start_ts().physical_ms() + ttl_ms;
    transaction.put_expiring(key, "expiring", Expiry::At(deadline_ms)).unwrap();
    transaction.commit().await.unwrap();
    deadline_ms
}

/// Every key, with its deadline or 0.
async fn deadlines(client: &Client) -> Vec<(Bytes, u64)> {
    let mut scan = client.snapshot(client.timestamp().await.unwrap()).scan_pages(KeyRange::all());
    let mut found = Vec::new();
    while let Some(page) = scan.next().await.unwrap() {
        found.extend(page.into_iter().map(|(key, _)| (key.clone(), scan.deadline_ms(&key))));
    }
    found
}

async fn wait_until_expired(client: &Client, key: &'static str) {
    wait_for("the expiry", async || get(client, key).await.is_none().then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn full_backups_and_increments_keep_deadlines() {
    let (repository, client, _node) = setup().await;
    put_for(&client, "cleared", HOUR_MS).await;
    put_for(&client, "full", HOUR_MS).await;
    let full = create(&repository, &client).await.unwrap();
    put_for(&client, "a", 2 * HOUR_MS).await;
    let expiring = create(&repository, &client).await.unwrap();
    write(&client, &["cleared"], Some("lasting")).await;
    let lasting = create(&repository, &client).await.unwrap();

    let (_target_node, target) = node::start().await;
    restore(&repository, &target).await.unwrap();
    assert_eq!(deadlines(&target).await, deadlines(&client).await, "a restore lost a deadline");
    assert_eq!([full.format, expiring.format, lasting.format], [5, 5, 2]);
    let selection = repository.select(RestorePoint::Latest).await.unwrap();
    repository.verify_selection(&selection, |_| {}).await.unwrap();
    repository.verify_against(&selection, &client).await.unwrap();
    let older = Manifest { format: 4, ..full };
    assert!(older.validate(1).is_err(), "only format 5 has deadlines");
}

#[tokio::test(start_paused = true)]
async fn a_value_that_expires_after_its_backup_is_verified_but_not_restored() {
    let (repository, client, _node) = setup().await;
    put_for(&client, "c", SHORT_MS).await;
    assert_eq!(create(&repository, &client).await.unwrap().txn_rows(), 3);
    wait_until_expired(&client, "c").await;
    let selection = repository.select(RestorePoint::Latest).await.unwrap();
    repository.verify_against(&selection, &client).await.unwrap();

    write(&client, &["a", "b"], None).await;
    let planned = repository.plan_records(&selection, &client, Scope::All, Default::default());
    let mut records = planned.await.unwrap();
    let options = RestoreOptions::default();
    let restore = repository.restore_with(&selection, &client, &options, &mut records, false);
    let (_, contents) = Box::pin(restore).await.unwrap();
    assert_eq!((contents.txn_rows, contents.expired_txn_rows), (2, 1));
    assert_eq!(deadlines(&client).await, [("a".into(), 0), ("b".into(), 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_target_whose_clock_is_behind_revives_no_value() {
    let (repository, client, _node) = setup().await;
    let deadline_ms = put_for(&client, "c", SHORT_MS).await;
    create(&repository, &client).await.unwrap();
    wait_until_expired(&client, "c").await;
    create(&repository, &client).await.unwrap();
    // The deletion commits after the deadline.
    let deadline = Timestamp::new(deadline_ms, 0);
    for (ts, is_alive) in [(Timestamp(deadline.get() - 1), true), (deadline, false)] {
        let selection = repository.select(RestorePoint::Timestamp(ts)).await.unwrap();
        // The clock of each new node starts at the same time.
        let (_target_node, target) = node::start().await;
        Box::pin(repository.restore(&selection, &target, &Default::default())).await.unwrap();
        assert!(target.timestamp().await.unwrap() < deadline);
        let found = get(&target, "c").await;
        assert_eq!(
            found.is_some(),
            is_alive,
            "a restore revived an expired value, or lost a live one"
        );
        repository.verify_against(&selection, &client).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_resumed_restore_writes_the_values_that_expire() {
    let (repository, client, _node) = setup().await;
    put_for(&client, "c", HOUR_MS).await;
    create(&repository, &client).await.unwrap();
    write(&client, &["a", "b", "c"], None).await;
    let failing = hooked(&repository, Call::Read, names::DATA, fail(StorageError::Failed));
    restore(&failing, &client).await.unwrap_err();
    // As if the restore had stopped after all rows that the digest covers.
    write(&client, &["a", "b"], Some("old")).await;
    let outcome = restore(&repository, &client).await;
    assert!(get(&client, "c").await.is_some(), "a resumed restore skipped a value that expires");
    assert!(outcome.unwrap().resumed);
}

#[tokio::test(start_paused = true)]
async fn a_restored_log_continues_with_its_next_number() {
    let (repository, client, _node) = setup().await;
    let log = b"\x02orders\x00";
    let append = async |client: &Client| {
        client.apply(&OneShot::new().append(log, "item")).await.unwrap().unwrap().numbers
    };
    let options = CreateOptions { spans: vec![KeyRange::prefix(log)], ..Default::default() };
    for (number, format) in [(1, 1), (2, 2)] {
        assert_eq!(append(&client).await, [number]);
        let created = Box::pin(repository.create(&client, &options)).await.unwrap();
        assert_eq!(created.manifest.format, format, "older builds can read it");
    }
    let (_target_node, target) = node::start().await;
    restore(&repository, &target).await.unwrap();
    let keys = [log_key::entry(log, 1), log_key::entry(log, 2), log_key::counter(log)];
    assert_eq!(deadlines(&target).await, keys.map(|key| (key, 0)));
    assert_eq!(append(&target).await, [3]);
}

#[tokio::test]
async fn format_5_stays_readable() {
    let (repository, _) = increments::sample(5).await;
    let selection = repository.select(RestorePoint::Latest).await.unwrap();
    let merged = repository.merge(&selection, &[KeyRange::all()]).await.unwrap();
    let mut found = Vec::new();
    for piece in merged.pieces() {
        let rows = merged.rows(&piece).await.unwrap();
        found.extend(rows.into_iter().map(|row| (row.key, row.value, row.deadline_ms)));
    }
    let expected = [
        ("a", "1", Some(4_000_000_000_001)),
        ("b", "2", None),
        ("c", "3", Some(4_000_000_000_003)),
    ];
    assert_eq!(found, expected.map(|(key, value, at)| (key.into(), value.into(), at)));
}
