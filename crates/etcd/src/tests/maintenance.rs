//! What a store answers from its own replica, and counts that are reused.

use std::time::Duration;

use cribwork_namespace::limits::many_keys;
use cribwork_namespace::{Change, FailureKind, Reply, Request, keys};
use cribwork_proto::etcd::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use cribwork_testkit::wait_until;
use cribwork_types::{Cf, StoreId, WriteBatch};
use futures::future::try_join_all;
use prost::Message;

use super::harness::{Cluster, head, list, put, transfer_leadership};
use crate::client::Client;

fn serializable(key: &'static str) -> Request {
    Request::Range(RangeRequest { key: key.into(), serializable: true, ..Default::default() })
}

#[tokio::test(start_paused = true)]
async fn a_store_without_a_quorum_serves_only_its_status_and_serializable_reads() {
    let cluster = Cluster::start().await;
    cluster.clients[0].call(put("a")).await.unwrap();
    let runtime = &cluster.clients[0].parts().runtime;
    // Far less than followers may lag under load.
    runtime.sleep(Duration::from_millis(100)).await;
    (1..=3).for_each(|store| cluster.network.isolate(StoreId(store)));
    for client in cluster.clients.iter().rev() {
        assert!(client.call(list()).await.is_err(), "a linearizable read needed no quorum");
        assert_eq!(client.call(serializable("a")).await.unwrap().revision, 2);
        let (started, mut impatient) = (runtime.now(), client.clone());
        let (state, head) = client.member_status().await.unwrap();
        assert_eq!((state.revision, head.store), (2, 0));
        impatient.requires_leader = true;
        assert_eq!(impatient.call(put("b")).await.unwrap_err().kind, FailureKind::NoLeader);
        assert_eq!(runtime.now(), started, "only the first requests of an outage wait");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hash_shows_a_damaged_value_of_its_own_store() {
    let cluster = Cluster::start().await;
    let [leader, intact, damaged] = &cluster.clients[..] else { panic!() };
    leader.call(put("a")).await.unwrap();
    let applied = head(leader).applied_index();
    wait_until("the follower", || head(damaged).applied_index() >= applied).await;
    let row = keys::log(&leader.name, leader.state().await.unwrap().newest.unwrap());
    let mut damage = WriteBatch::new();
    damage.put(Cf::Meta, row, Change { value: "w".into(), ..Default::default() }.encode_to_vec());
    damaged.parts().engine.write(&damage).unwrap();
    let right = leader.hash(2).await.unwrap().hash;
    let differs = damaged.hash(2).await.is_ok_and(|it| it.hash != right);
    assert!(differs, "a hash did not come from the store's own rows");
    assert_eq!(intact.hash(2).await.unwrap().hash, right);
}

async fn count(client: &Client) -> usize {
    let (key, range_end) = ("k".into(), "l".into());
    let request = RangeRequest { key, range_end, count_only: true, ..Default::default() };
    match client.call(Request::Range(request)).await.unwrap().reply {
        Some(Reply::Range(range)) => range.count as usize,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_remembered_count_follows_all_changes() {
    let (cluster, keys) = (Cluster::start().await, many_keys());
    let (first, second) = (&cluster.clients[0], &cluster.clients[1]);
    let numbered = |it| PutRequest { key: format!("k{it}").into(), ..Default::default() };
    try_join_all((0..keys).map(|it| first.call(Request::Put(numbered(it))))).await.unwrap();
    assert_eq!(count(first).await, keys);
    try_join_all(["k1", "ka", "outside"].map(|key| first.call(put(key)))).await.unwrap();
    assert_eq!(count(first).await, keys + 1);
    transfer_leadership(first, second).await;
    second.call(put("kb")).await.unwrap();
    transfer_leadership(second, first).await;
    assert_eq!(count(first).await, keys + 2, "a count missed another leader's write");
    let numbers = DeleteRangeRequest { key: "k0".into(), range_end: "ka".into(), prev_kv: false };
    first.call(Request::Delete(numbers)).await.unwrap();
    assert_eq!(count(first).await, 2);
}
