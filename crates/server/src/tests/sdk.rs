//! The SDK against one node on a paused clock.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_client::feed::{Feed, FeedEvent};
use cribwork_client::{Client, ClientError, ClientOptions, Dial, GrpcConnector};
use cribwork_testkit::TestRuntime;
use cribwork_transport::Connector;
use cribwork_types::{BoxFuture, FeatureLevel};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use super::harness::TestNode;

struct NodeDial(Arc<dyn Connector>);

impl Dial for NodeDial {
    fn dial(&self, endpoint: Endpoint) -> BoxFuture<Result<Channel, tonic::transport::Error>> {
        let channel = self.0.connect(endpoint.uri().authority().unwrap().as_str());
        Box::pin(async { Ok(channel.await.unwrap()) })
    }
}

/// A node with one range, and a V1 client.
pub(super) fn start() -> (TempDir, TestNode, Client) {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 1);
    let level = || node.node().multi().unwrap().features();
    node.wait_until("the feature level", || level() == Some(FeatureLevel::OWN));
    let client = node.wait(async {
        let (options, runtime) =
            (ClientOptions::new([node.node().advertised()]), TestRuntime::new());
        let grpc = GrpcConnector::new(runtime.clone(), options.connect_timeout, options.timeout);
        let grpc = grpc.with_dial(Arc::new(NodeDial(node.node().state().connector.clone())));
        Client::connect_with(options, Arc::new(grpc), runtime).await.unwrap()
    });
    (dir, node, client)
}

pub(super) async fn next_key(feed: &mut Feed) -> Result<Bytes, ClientError> {
    loop {
        if let FeedEvent::Change(change) = feed.next().await? {
            return Ok(change.key);
        }
    }
}
