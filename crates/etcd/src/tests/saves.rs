//! Snapshots, while the namespace changes or the client stalls.

use std::path::Path;
use std::time::Duration;

use cribwork_etcdfile::SnapshotFile;
use cribwork_namespace::{FailureKind, Request};
use cribwork_proto::etcd::etcdserverpb::PutRequest;
use cribwork_testkit::wait_for;
use futures::{StreamExt, TryStreamExt};

use super::harness::{Cluster, put};
use crate::client::Client;

const KEYS: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];
const VALUE_BYTES: usize = 1 << 20;

/// Has more values than a save reads ahead of its client.
async fn filled() -> Cluster {
    let cluster = Cluster::start().await;
    for key in KEYS {
        let (key, value) = (key.into(), vec![7; VALUE_BYTES].into());
        let put = Request::Put(PutRequest { key, value, ..Default::default() });
        cluster.clients[0].call(put).await.unwrap();
    }
    cluster
}

/// Overwrites all keys, compacts, and waits for the purge. Returns the compacted revision.
async fn overwrite(client: &Client) -> i64 {
    for key in KEYS {
        client.call(put(key)).await.unwrap();
    }
    let revision = client.call(put("later")).await.unwrap().revision;
    client.call(Request::Compact(revision)).await.unwrap();
    wait_for("the purge", async || client.state().await.ok().filter(|it| it.measured == revision))
        .await;
    revision
}

#[tokio::test(start_paused = true)]
async fn a_save_keeps_its_revision_through_writes_and_a_compaction() {
    let cluster = filled().await;
    let client = &cluster.clients[0];
    let mut pieces = client.save().await.unwrap().map_ok(|it| it.blob.to_vec());
    let first = pieces.next().await.unwrap().unwrap();
    let compacted = overwrite(client).await;
    let rest = pieces.try_concat().await.expect("a compaction broke a save");
    let file = SnapshotFile::open([first, rest].concat(), Path::new("unused"), &drop).unwrap();
    let values = file.keys().unwrap().map(|key| file.pair(&key.unwrap()).unwrap().value);
    assert!(values.eq(KEYS.map(|_| vec![7; VALUE_BYTES])));
    assert_eq!(client.state().await.unwrap().floor, compacted, "the save left its hold");
}

#[tokio::test(start_paused = true)]
async fn saves_are_limited_and_end_when_their_clients_leave_or_stall() {
    let cluster = filled().await;
    let (client, mut saves) = (&cluster.clients[0], Vec::new());
    for _ in 0..4 {
        let mut pieces = client.save().await.unwrap();
        pieces.next().await.unwrap().unwrap();
        saves.push(pieces);
    }
    assert_eq!(client.save().await.err().map(|it| it.kind), Some(FailureKind::OverLimit));
    let compacted = overwrite(client).await;
    saves.truncate(1);
    wait_for("a free slot", async || client.save().await.ok().map(drop)).await;
    client.parts().runtime.sleep(Duration::from_secs(310)).await;
    assert_eq!(client.state().await.unwrap().floor, compacted);
    assert!(saves.remove(0).try_collect::<Vec<_>>().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_save_fails_if_its_node_stops() {
    let cluster = filled().await;
    let mut pieces = cluster.clients[0].save().await.unwrap();
    pieces.next().await.unwrap().unwrap();
    cluster.clients[0].parts().stop.cancel();
    assert!(
        pieces.try_collect::<Vec<_>>().await.is_err(),
        "a part of a file ended like a whole one"
    );
}
