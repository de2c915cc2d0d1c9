//! Calls that reach a node of another cluster, at the address that they have learned.

use std::sync::Arc;
use std::time::Duration;

use cribwork_client::{Client as Sdk, ClientOptions, Dial, GrpcConnector, OneShot};
use cribwork_kv::gateway::{Forwarder, Gateway};
use cribwork_proto::addressee::{Addressee, FORWARDED_HOST};
use cribwork_proto::kvrpcpb::RawPutRequest;
use cribwork_proto::pdpb::GetMembersRequest;
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_types::{BoxFuture, ClusterId, KeyRange, StoreId};
use tonic::Request;
use tonic::transport::{Channel, Endpoint, Error};

use super::client::Client;
use super::harness::TestNode;

/// The endpoint that leads to the client's cluster.
const TUNNEL: &str = "127.0.0.1:1";

/// Connects [`TUNNEL`] to `far`, and every other address to `near`.
struct Tunnel {
    far: String,
    near: String,
}

impl Dial for Tunnel {
    fn dial(&self, endpoint: Endpoint) -> BoxFuture<Result<Channel, Error>> {
        let is_tunnel = endpoint.uri().authority().is_some_and(|address| address == TUNNEL);
        let url = format!("http://{}", if is_tunnel { &self.far } else { &self.near });
        Box::pin(async move { Endpoint::from_shared(url)?.connect().await })
    }
}

#[test]
fn a_client_behind_a_tunnel_relays_and_leaves_the_cluster_at_the_advertised_address_alone() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [far, near] = dirs.each_ref().map(|dir| TestNode::alone(dir.path(), 1));
    let mut theirs = Client::of(&near);
    theirs.put("owner", "near");
    let address = |node: &TestNode| node.node().advertised().to_owned();
    let (runtime, limit) = (far.node().runtime(), Duration::from_secs(10));
    let connector = GrpcConnector::new(runtime.clone(), limit, limit)
        .with_dial(Arc::new(Tunnel { far: address(&far), near: address(&near) }));
    let read = far.wait(async {
        let options = ClientOptions::new([TUNNEL]);
        let client = Sdk::connect_with(options, Arc::new(connector), runtime).await.unwrap();
        client.unsafe_destroy_range(KeyRange::new("a", "z")).await.unwrap();
        client.apply(&OneShot::new().put("owner", "far")).await.unwrap().unwrap();
        client.snapshot(client.timestamp().await.unwrap()).get("owner").await.unwrap()
    });
    assert_eq!(read.unwrap(), "far");
    assert_eq!(theirs.get("owner", theirs.now()).value, "near");
    drop(theirs);
    near.shutdown();
    far.shutdown();
}

#[test]
fn a_forwarded_request_is_refused_by_another_cluster() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [far, near] = dirs.each_ref().map(|dir| TestNode::alone(dir.path(), 1));
    // The far node believes that one of its stores is at the near node's address.
    let (addresses, state) = (near.node().state().addresses.clone(), far.node().state());
    let forwarder = Forwarder::new(addresses, state.connector.clone(), state.runtime.clone());
    let mut tikv = TikvClient::new(Gateway::new(far.node().kv().unwrap(), forwarder));
    let context = Client::of(&near).context("k");
    let put = RawPutRequest { context, key: "k".into(), value: "v".into(), ..Default::default() };
    let mut request = Request::new(put);
    request.metadata_mut().insert(FORWARDED_HOST, near.node().advertised().parse().unwrap());
    let refusal = far.wait(tikv.raw_put(request)).err();
    assert!(
        refusal.is_some_and(|it| it.message().contains("cluster mismatch")),
        "another cluster served a forwarded request"
    );
    drop(tikv);
    near.shutdown();
    far.shutdown();
}

#[test]
fn a_node_refuses_calls_for_another_cluster_or_store() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 1);
    let (mut client, ours) = (Client::of(&node), node.node().place().unwrap().cluster());
    let mut call = |addressee: Addressee| {
        node.wait(client.pd.get_members(addressee.request(GetMembersRequest::default()))).err()
    };
    let refusal = call(Addressee::cluster(ClusterId(ours.get() ^ 1)));
    assert!(
        refusal.is_some_and(|it| it.message().contains("cluster mismatch")),
        "a node served another cluster's call"
    );
    assert!(call(Addressee::store(ours, StoreId(2))).is_some());
    assert!(call(Addressee::store(ours, StoreId(1))).is_none());
    assert!(call(Addressee::default()).is_none());
}
