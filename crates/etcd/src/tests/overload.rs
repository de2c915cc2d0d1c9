//! Requests on a node that is short of memory for responses, and requests whose callers have left.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cribwork_namespace::{Answer, Failure, FailureKind, Request};
use cribwork_proto::etcd::cribwork::relay::relay_server::Relay;
use cribwork_proto::etcd::cribwork::relay::{Call, ValueRef, answer_response};
use cribwork_proto::etcd::etcdserverpb::kv_server::Kv;
use cribwork_proto::etcd::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use cribwork_rpc::admission::Held;
use cribwork_types::RuntimeExt;

use super::harness::{CLUSTER, Cluster, list, pairs, put};
use crate::admission::{Allowance, ReadJob};
use crate::client::Client;
use crate::reply_memory::{ReplyMemory, is_no_room};
use crate::{EtcdApi, RelayApi};

const MIB: usize = 1 << 20;
/// Shorter than the longest wait for memory.
const WHILE: Duration = Duration::from_secs(1);

/// Has three large values, and the small one of `d`.
async fn filled() -> Cluster {
    let cluster = Cluster::start().await;
    for (key, bytes) in [("a", MIB), ("b", MIB), ("c", MIB), ("d", 64 << 10)] {
        let put =
            PutRequest { key: key.into(), value: vec![7; bytes].into(), ..Default::default() };
        cluster.clients[0].call(Request::Put(put)).await.unwrap();
    }
    cluster
}

/// Takes all the memory that large responses may use.
fn exhaust(client: &Client) -> Held {
    let responses = client.admission().responses();
    let mut held = responses.hold(0);
    while responses.admits(2 * MIB, 2 * MIB) {
        let more = held.bytes() + MIB;
        held.resize(more);
    }
    held
}

fn range_from(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: "\0".into(), ..Default::default() }
}

async fn relay(cluster: &Cluster, request: Request, call: Call) -> Result<Answer, Failure> {
    let (cluster_id, namespace) = (CLUSTER.get(), cluster.clients[0].name.to_string());
    let call = tonic::Request::new(Call { cluster_id, namespace, request: Some(request), ..call });
    let response = RelayApi(cluster.heads[0].clone()).ask(call).await.unwrap();
    match response.into_inner().answer.unwrap() {
        answer_response::Answer::Done(answer) => Ok(answer),
        answer_response::Answer::Failed(failure) => Err(failure.into()),
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_large_list_waits_for_memory_and_its_response_keeps_it() {
    let cluster = filled().await;
    let client = &cluster.clients[0];
    let (api, responses) = (EtcdApi::new(client.clone()), client.admission().responses());
    let full = exhaust(client);
    let mut large = api.range(tonic::Request::new(range_from("a")));
    assert!(client.parts().runtime.timeout(WHILE, &mut large).await.is_err());
    assert_eq!(responses.used(), full.bytes(), "a waiting list holds memory");
    let small = client.parts().runtime.timeout(WHILE, client.call(Request::Range(range_from("d"))));
    assert!(matches!(small.await, Ok(Ok(_))), "a small list waited behind a large one");
    drop(full);
    let response = large.await.unwrap();
    assert_eq!(response.get_ref().kvs[2].value.len(), MIB);
    let held = response.extensions().get::<Arc<Held>>().unwrap().bytes();
    assert!((6 * MIB..7 * MIB).contains(&held), "{held}");
    drop(response);
    assert_eq!(responses.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_deletion_without_memory_for_its_reply_has_no_effect_until_it_gets_some() {
    let cluster = filled().await;
    let client = &cluster.clients[0];
    let (key, range_end) = ("a".into(), "d".into());
    let delete = Request::Delete(DeleteRangeRequest { key, range_end, prev_kv: true });
    let (before, full) = (client.state().await.unwrap().revision, exhaust(client));
    assert_eq!(client.call(delete.clone()).await.unwrap_err().kind, FailureKind::TooManyRequests);
    let mut waiting = pin!(client.call(delete));
    assert!(client.parts().runtime.timeout(WHILE, waiting.as_mut()).await.is_err());
    assert_eq!(client.call(put("z")).await.unwrap().revision, before + 1);
    drop(full);
    assert_eq!(waiting.await.unwrap().revision, before + 2);
    assert_eq!(pairs(client).await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_is_not_read_does_not_keep_its_turn_for_memory() {
    let cluster = Cluster::start().await;
    let client = &cluster.clients[0];
    let [paused, next] = [(); 2].map(|()| ReplyMemory::new(client.admission()));
    let full = exhaust(client);
    let mut unread = pin!(client.reserve(&paused, client.requester(), 4 * MIB));
    assert!(client.parts().runtime.timeout(WHILE, unread.as_mut()).await.is_err());
    drop(full);
    assert_eq!(client.reserve(&next, client.requester(), 4 * MIB).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn the_reply_of_a_write_that_has_run_always_fits() {
    let cluster = Cluster::start().await;
    let client = &cluster.clients[0];
    let (_full, memory) = (exhaust(client), ReplyMemory::new(client.admission()));
    let missing = vec![ValueRef { bytes: 4 << 20, ..Default::default() }];
    let answer = Answer { missing, ..Default::default() };
    assert!(is_no_room(&memory.fit(&answer, false).unwrap_err()));
    assert_eq!(memory.fit(&answer, true), Ok(()), "a write that has run would be repeated");
}

#[tokio::test(start_paused = true)]
async fn a_leader_sends_no_more_than_a_relaying_node_has_room_for_and_never_queues() {
    let cluster = filled().await;
    let follower = &cluster.clients[1];
    let memory = ReplyMemory::new(follower.admission());
    let call = || Call { reply_bytes_max: memory.room(), ..Default::default() };
    let _leader_is_full = exhaust(&cluster.clients[0]);
    relay(&cluster, list(), call()).await.unwrap();
    let full = exhaust(follower);
    assert!(is_no_room(&relay(&cluster, list(), call()).await.unwrap_err()));
    relay(&cluster, Request::Range(range_from("d")), call()).await.unwrap();
    drop(full);
    memory.reserve(&follower.requester(), usize::MAX).await.unwrap();
    assert_eq!(memory.room(), None);
}

#[tokio::test(start_paused = true)]
async fn an_expired_request_is_neither_evaluated_nor_proposed() {
    let cluster = Cluster::start().await;
    for request in [put("a"), list()] {
        let expired = Call { timeout_ms: Some(0), ..Default::default() };
        let failure = relay(&cluster, request, expired).await.unwrap_err();
        assert_eq!(failure.text(), "etcdserver: too many requests");
    }
    assert!(pairs(&cluster.clients[0]).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_job_that_outlives_its_caller_is_told_to_stop_and_keeps_its_memory() {
    let cluster = Cluster::start().await;
    let client = &cluster.clients[0];
    let (memory, responses) =
        (ReplyMemory::new(client.admission()), client.admission().responses());
    memory.grow_to(MIB).unwrap();
    let allowance = Allowance { deadline: None, memory: Some(memory) };
    let keep = |job: &ReadJob| job.check().map(|()| job.clone());
    let job = client.log().router.pool.run(true, &allowance, keep).await.unwrap();
    drop(allowance);
    assert!(job.check().is_err());
    assert_eq!(responses.used(), 2 * MIB);
    drop(job);
    assert_eq!(responses.used(), 0);
}
