//! What the nodes count for a caller of `Read`, `Commit` and `Apply`. `top` and the console show these counters.

use cribwork_proto::cribwork::coordinator::change::Action;
use cribwork_proto::cribwork::coordinator::coordinator_client::CoordinatorClient;
use cribwork_proto::cribwork::coordinator::{
    ApplyRequest, Change, CommitRequest, ReadRequest, Scan, Span,
};
use cribwork_rpc::admission::{SenderName, Usage};
use cribwork_types::FeatureLevel;
use prost::Message;

use super::Cluster;
use crate::tests::harness::TestNode;

/// gRPC puts a flag and a length before each message.
const FRAME_HEADER_BYTES: usize = 5;

/// Makes one call of each kind on a new connection. Returns the bytes of the requests and the responses.
async fn call_each(address: &str) -> usize {
    let mut client = CoordinatorClient::connect(format!("http://{address}")).await.unwrap();
    let changes = vec![Change { key: "a".into(), action: Some(Action::Add(1)) }];
    let span = Span { start: "a".into(), end: "b".into() };
    let scans = vec![Scan { span: Some(span), ..Default::default() }];

    let read = ReadRequest { scans, ..Default::default() };
    let found = client.read(read.clone()).await.unwrap().into_inner();
    let commit = CommitRequest {
        read_ts: found.read_ts,
        id: u128::from(found.read_ts).to_be_bytes().to_vec().into(),
        changes: changes.clone(),
        ..Default::default()
    };
    let committed = client.commit(commit.clone()).await.unwrap().into_inner();
    let apply = ApplyRequest { changes, gets: vec!["a".into()], ..Default::default() };
    let applied = client.apply(apply.clone()).await.unwrap().into_inner();

    let requests = read.encoded_len() + commit.encoded_len() + apply.encoded_len();
    let responses = found.encoded_len() + committed.encoded_len() + applied.encoded_len();
    requests + responses + 3 * FRAME_HEADER_BYTES
}

fn usage(node: &TestNode) -> impl Iterator<Item = Usage> {
    node.node().state().admission.usage().into_iter()
}

#[test]
fn a_caller_counts_with_its_real_bytes_and_no_node_counts_as_a_client() {
    let cluster = Cluster::ready(3, 1);
    let mut expected = Vec::new();
    for node in &cluster.nodes {
        let level = || node.node().multi().unwrap().features();
        node.wait_until("the feature level", || level() == Some(FeatureLevel::OWN));
        let bytes = node.wait(call_each(node.node().advertised()));
        expected.push((3, bytes as u64));
    }
    let all: Vec<_> = cluster.nodes.iter().flat_map(usage).collect();
    let clients = all.iter().filter(|it| matches!(it.name, SenderName::Connection(_)));
    let counted: Vec<_> = clients.map(|it| (it.requests, it.bytes)).collect();
    assert_eq!(counted, expected, "{all:?}");
    // Two of the nodes have sent their commands to the leader.
    assert!(all.iter().any(|it| matches!(it.name, SenderName::Peer(_)) && it.requests > 0));
    cluster.shutdown();
}
