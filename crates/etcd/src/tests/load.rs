//! The load that requests put on the head.

use cribwork_multiraft::REQUEST_BYTES;
use cribwork_namespace::Request;
use cribwork_proto::etcd::etcdserverpb::request_op::Request as Op;
use cribwork_proto::etcd::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use cribwork_router::{KeyForm, LoadSample};

use super::harness::{Cluster, head, put};

#[tokio::test(start_paused = true)]
async fn requests_for_keys_count_as_load_and_are_sampled_with_their_namespace() {
    let cluster = Cluster::start().await;
    let client = &cluster.clients[0];
    let replica = head(client);
    assert_eq!((replica.load().take(), replica.load().take_samples(1).len()), (0, 0));

    let value = vec![0; 10 * REQUEST_BYTES as usize].into();
    let large = PutRequest { key: "/pods/a".into(), value, ..Default::default() };
    let success = vec![RequestOp { request: Some(Op::RequestPut(large)) }];
    let pods =
        RangeRequest { key: "/pods/".into(), range_end: "/pods0".into(), ..Default::default() };
    for request in [
        put("p"),
        Request::Txn(TxnRequest { success, ..Default::default() }),
        Request::Range(pods),
        Request::Delete(DeleteRangeRequest { key: "d".into(), ..Default::default() }),
    ] {
        client.call(request).await.unwrap();
    }
    // The large value is written once and read once.
    assert_eq!(replica.load().take(), 4 + 2 * 10);
    let sample = |key: &str| LoadSample::new([(key.as_bytes(), KeyForm::Plain)]).unwrap();
    let expected = ["test/p", "test//pods/a", "test//pods/", "test/d"].map(sample);
    assert_eq!(replica.load().take_samples(0), expected);
}
