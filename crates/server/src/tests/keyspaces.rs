//! Keyspaces beside V1 keys.

use bytes::Bytes;
use cribwork_client::feed::{CursorOptions, FeedError, FeedOptions, Position};
use cribwork_client::{Client, ClientError, OneShot};
use cribwork_proto::keyspacepb::KeyspaceState;
use cribwork_proto::kvrpcpb::{ApiVersion, BatchGetRequest, Context, ScanRequest};
use cribwork_types::keyspace::{KeyspaceId, Mode};
use cribwork_types::{KeyRange, Timestamp};

use super::client::Client as Wire;
use super::sdk::{next_key, start};

/// V1 keys that lie next to the prefixes of `DEFAULT`, plain or encoded.
const NEIGHBOURS: [&str; 8] = ["a", "r", "r\0\0", "r\0\0\x01", "x", "x\0\0", "x\0\0\x01", "z"];
const NONE: [&str; 0] = [];

async fn create(client: &Client, name: &str) -> Client {
    assert!(client.create_keyspace(name).await.unwrap());
    client.in_keyspace(name).await.unwrap()
}

/// Writes `keys` through both APIs.
async fn write(client: &Client, keys: &[&'static str]) -> Result<(), ClientError> {
    client.raw().batch_put(keys.iter().map(|key| (*key, "raw"))).await?;
    let transaction = client.begin().await?;
    keys.iter().try_for_each(|key| transaction.put(*key, "txn"))?;
    transaction.commit().await.map(drop)
}

/// Checks that both APIs have exactly `keys`, in both directions.
async fn expect(client: &Client, keys: &[&str], otherwise: &str) {
    let (raw, snapshot) = (client.raw(), client.snapshot(client.timestamp().await.unwrap()));
    let all = KeyRange::all;
    for rows in [raw.scan(all(), 99).await, snapshot.scan(all(), 99).await] {
        let found: Vec<Bytes> = rows.unwrap().into_iter().map(|row| row.0).collect();
        assert_eq!(found, keys, "{otherwise}");
    }
    for rows in [raw.reverse_scan(all(), 99).await, snapshot.reverse_scan(all(), 99).await] {
        let found: Vec<Bytes> = rows.unwrap().into_iter().rev().map(|row| row.0).collect();
        assert_eq!(found, keys, "{otherwise}");
    }
    assert_eq!(raw.checksum(all()).await.unwrap().keys, keys.len() as u64, "{otherwise}");
}

async fn clear(client: &Client) {
    client.raw().delete_range(KeyRange::all()).await.unwrap();
    client.unsafe_destroy_range(KeyRange::all()).await.unwrap();
}

fn code<T>(result: Result<T, ClientError>) -> String {
    match result {
        Err(ClientError::Refused { server_code, .. }) => server_code,
        other => format!("{:?}", other.err()),
    }
}

#[test]
fn v1_neither_sees_nor_deletes_a_keyspace() {
    let (_dir, node, v1) = start();
    node.wait(Box::pin(async {
        let default = v1.in_keyspace("DEFAULT").await.unwrap();
        write(&v1, &NEIGHBOURS).await.unwrap();
        write(&default, &["a", "k"]).await.unwrap();
        expect(&v1, &NEIGHBOURS, "V1 sees a keyspace").await;
        expect(&default, &["a", "k"], "a keyspace has V1 keys").await;
        assert_eq!(v1.begin().await.unwrap().get("x\0\0\0k").await, Ok(None));
        assert_eq!(code(v1.raw().put("r\0\0\0k", "v").await), "CW-KEYSPACE-RESERVED");
        assert_eq!(
            code(v1.apply(&OneShot::new().put("x\0\0\0k", "v")).await),
            "CW-KEYSPACE-RESERVED"
        );

        clear(&default).await;
        expect(&v1, &NEIGHBOURS, "a keyspace has deleted V1 keys").await;
        write(&default, &["b"]).await.unwrap();
        clear(&v1).await;
        expect(&v1, &NONE, "V1 keys are left").await;
        expect(&default, &["b"], "V1 has deleted a keyspace's keys").await;
    }));
}

#[test]
fn a_keyspace_takes_no_prefix_that_v1_has_used() {
    let (_dir, node, v1) = start();
    node.wait(Box::pin(async {
        // An older snapshot still has this key.
        v1.apply(&OneShot::new().put("x\0\0\0k", "v")).await.unwrap().unwrap();
        v1.apply(&OneShot::new().delete("x\0\0\0k")).await.unwrap().unwrap();
        let read = v1.in_keyspace("DEFAULT").await.unwrap().raw().get("k").await;
        assert_eq!(code(read), "CW-KEYSPACE-PREFIX-USED", "a V1 key is in a keyspace");

        let taken = KeyspaceId::candidates("shop").next().unwrap().prefix(Mode::Raw).add_to(b"k");
        v1.raw().put(taken.clone(), "v").await.unwrap();
        expect(&create(&v1, "shop").await, &NONE, "a V1 key is in a keyspace").await;
        assert_eq!(v1.raw().get(taken).await, Ok(Some("v".into())));
    }));
}

#[test]
fn a_store_learns_of_a_keyspace_before_its_next_v1_write() {
    let (_dir, node, v1) = start();
    node.wait(Box::pin(async {
        write(&create(&v1, "first").await, &["k"]).await.unwrap();
        create(&v1, "DEFAULT").await;
        assert!(v1.raw().put("r\0\0\0k", "v").await.is_err(), "V1 has written into a keyspace");
    }));
}

#[test]
fn a_v2_request_stays_in_one_keyspace() {
    let (_dir, node, v1) = start();
    node.wait(create(&v1, "DEFAULT"));
    let mut wire = Wire::of(&node);
    let (version, api_version) = (wire.now(), ApiVersion::V2.into());
    let context = wire.context("x").map(|it| Context { api_version, ..it });
    for (other, is_inside) in [("x\0\0\0z", true), ("z", false), ("x\0\0\x01z", false)] {
        let (context, own, other) =
            (|| context.clone(), Bytes::from("x\0\0\0a"), Bytes::from(other));
        let keys = vec![own.clone(), other.clone()];
        let get = BatchGetRequest { context: context(), keys, version, ..Default::default() };
        let scan = ScanRequest {
            context: context(),
            start_key: own,
            end_key: other,
            limit: 9,
            version,
            ..Default::default()
        };
        let errors = [
            node.wait(wire.tikv.kv_batch_get(get)).unwrap().into_inner().error,
            node.wait(wire.tikv.kv_scan(scan)).unwrap().into_inner().error,
        ];
        assert_eq!(
            errors.map(|it| it.is_none()),
            [is_inside; 2],
            "a request has left its keyspace"
        );
    }
}

#[test]
fn a_v1_lock_whose_primary_is_reserved_is_rolled_back() {
    let (_dir, node, v1) = start();
    let mut wire = Wire::of(&node);
    let start_ts = wire.now();
    assert_eq!(wire.prewrite(start_ts, "a", "v", "x\0\0\0k").errors, []);
    node.wait(Box::pin(async {
        create(&v1, "DEFAULT").await;
        expect(&v1, &NONE, "the lock was committed").await;
    }));
}

#[test]
fn a_client_follows_the_splits_of_its_keyspace() {
    let (_dir, node, v1) = start();
    node.wait(Box::pin(async {
        let (default, keys) = (create(&v1, "DEFAULT").await, ["a", "m", "user1", "user2", "z"]);
        write(&default, &keys).await.unwrap();
        let other = default.in_keyspace("DEFAULT").await.unwrap();
        other.split(["m", "user2"]).await.unwrap();
        other.split_raw(["m", "user2"]).await.unwrap();
        // Raw-only ranges inside the keyspace.
        v1.split_raw(["r\0\0\0user1", "x\0\0\0user1"]).await.unwrap();
        expect(&default, &keys, "a scan has lost rows").await;
        assert_eq!(default.ranges(KeyRange::all(), 0).await.unwrap().len(), 4);
        let both = OneShot::new().expect("a", "txn").add("y", 2);
        assert_eq!(default.apply(&both).await.unwrap().unwrap().integer("y"), Some(2));
        expect(&v1, &NONE, "V1 sees a keyspace").await;
    }));
}

#[test]
fn a_deleted_keyspace_leaves_no_row_and_serves_no_client() {
    let (_dir, node, v1) = start();
    node.wait(Box::pin(async {
        let shop = create(&v1, "shop").await;
        // A split at the deletion must not be what the raw keys' range notices.
        v1.split(["t"]).await.unwrap();
        write(&shop, &["a"]).await.unwrap();
        let id = v1.load_keyspace("shop").await.unwrap().id;
        v1.set_keyspace_state(id, KeyspaceState::Disabled).await.unwrap();
        assert_eq!(code(shop.raw().get("a").await), "CW-KEYSPACE-NOT-FOUND");
        v1.set_keyspace_state(id, KeyspaceState::Enabled).await.unwrap();
        expect(&shop, &["a"], "disabling has deleted keys").await;

        v1.delete_keyspace("shop").await.unwrap();
        assert!(shop.raw().put("a", "v").await.is_err(), "a deleted keyspace took a write");
        expect(&v1.with_all_keyspaces(true).unwrap(), &NONE, "rows are left").await;
        write(&create(&v1, "shop").await, &["a"]).await.unwrap();
        assert_eq!(code(shop.raw().get("a").await), "CW-KEYSPACE-NOT-FOUND");
        assert!(v1.delete_keyspace("DEFAULT").await.is_err());
    }));
}

#[test]
fn each_feed_has_only_its_own_keys_and_outlives_other_keyspaces() {
    let (_dir, node, v1) = start();
    let mut outside = node.wait(v1.feed(FeedOptions::default())).unwrap();
    let (shop, mut inside) = node.wait(Box::pin(async {
        let shop = create(&v1, "shop").await;
        let options = CursorOptions { spans: vec![KeyRange::new("k", "")], ..Default::default() };
        shop.open_cursor("index", options).await.unwrap();
        let cursor = shop.open_cursor("index", CursorOptions::default()).await.unwrap();
        let mut inside = shop.feed(cursor.feed_options()).await.unwrap();
        write(&shop, &["a", "k"]).await.unwrap();
        write(&v1, &["z"]).await.unwrap();
        assert_eq!(next_key(&mut outside).await.unwrap(), "z", "a V1 feed shows a keyspace");
        assert_eq!(next_key(&mut inside).await.unwrap(), "k");
        (shop, inside)
    }));
    for name in ["one", "two", "three"] {
        node.wait(Box::pin(async {
            let other = create(&v1, name).await;
            assert!(other.open_cursor("index", CursorOptions::default()).await.is_err());
            write(&other, &["k"]).await.unwrap();
            v1.delete_keyspace(name).await.unwrap();
        }));
    }
    node.wait(Box::pin(async {
        for (client, feed) in [(&v1, &mut outside), (&shop, &mut inside)] {
            write(client, &["later"]).await.unwrap();
            assert_eq!(next_key(feed).await.unwrap(), "later");
        }
        v1.delete_keyspace("shop").await.unwrap();
        assert!(next_key(&mut inside).await.is_err());
    }));
}

#[test]
fn a_feed_outlives_the_destruction_of_the_keys_around_it() {
    let (_dir, node, v1) = start();
    node.wait(Box::pin(async {
        let shop = create(&v1, "shop").await;
        let mut feed = shop.feed(FeedOptions::default()).await.unwrap();
        write(&v1, &["a", "z"]).await.unwrap();
        clear(&v1).await;
        write(&shop, &["k"]).await.unwrap();
        assert_eq!(next_key(&mut feed).await.unwrap(), "k");
    }));
}

#[test]
fn a_restore_ends_only_the_cursors_of_its_own_tenant() {
    let (_dir, node, v1) = start();
    node.wait(Box::pin(async {
        let shop = create(&v1, "shop").await;
        let prefix = KeyspaceId::candidates("shop").next().unwrap().prefix(Mode::Txn).span();
        for (restored, expected) in [
            (prefix, [true, false]),
            (KeyRange::new("m", ""), [false, true]),
            (KeyRange::all(), [false, false]),
        ] {
            let cursors = [(&v1, "outside"), (&shop, "inside")];
            for (client, name) in cursors {
                let options = CursorOptions { reset: true, ..Default::default() };
                client.open_cursor(name, options).await.unwrap();
            }
            v1.record_restore(&[restored]).await.unwrap();
            let mut opens = Vec::new();
            for (client, name) in cursors {
                opens.push(client.open_cursor(name, CursorOptions::default()).await.is_ok());
            }
            assert_eq!(opens, expected, "a restore ended the wrong cursors");
        }
    }));
}

/// The first key that changes after `ts`, which the consumer has stored with the cluster's id.
async fn resumed(client: &Client, ts: Timestamp) -> Result<Bytes, ClientError> {
    let options = FeedOptions { after: Some(Position::at(ts)), ..Default::default() };
    next_key(&mut client.resume_feed(client.cluster_id().await?, options).await?).await
}

#[test]
fn a_position_does_not_pass_to_another_keyspace_of_the_same_name() {
    let (_dir, node, v1) = start();
    let is_of_namesake = |error: &ClientError| {
        FeedError::of(error) == Some(FeedError::HistoryDestroyed)
            && error.to_string().contains("of the same name")
    };
    let (of_first, of_second) = node.wait(Box::pin(async {
        let before = v1.timestamp().await.unwrap();
        create(&v1, "shop").await;
        let of_first = v1.timestamp().await.unwrap();
        v1.delete_keyspace("shop").await.unwrap();
        let shop = create(&v1, "shop").await;
        let of_second = v1.timestamp().await.unwrap();
        write(&shop, &["new"]).await.unwrap();
        let refused = resumed(&shop, of_first).await;
        assert!(refused.is_err_and(|it| is_of_namesake(&it)), "a consumer keeps deleted keys");
        let options = CursorOptions { after: Some(Position::at(of_first)), ..Default::default() };
        assert!(shop.open_cursor("index", options).await.is_err_and(|it| is_of_namesake(&it)));
        for ts in [Timestamp::ZERO, before, of_second] {
            assert_eq!(resumed(&shop, ts).await.unwrap(), "new");
        }
        (of_first, of_second)
    }));
    node.wait(Box::pin(async {
        // A restore brings the first one back.
        v1.delete_keyspace("shop").await.unwrap();
        let first = KeyspaceId::candidates("shop").next().map(|id| id.0);
        v1.create_keyspace_with_id("shop", first).await.unwrap();
        let shop = v1.in_keyspace("shop").await.unwrap();
        write(&shop, &["restored"]).await.unwrap();
        assert!(resumed(&shop, of_second).await.is_err_and(|it| is_of_namesake(&it)));
        assert!(!resumed(&shop, of_first).await.is_err_and(|it| is_of_namesake(&it)));
    }));
}
