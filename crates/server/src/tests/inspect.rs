//! The `Inspect` service of a running node.

use cribwork_proto::cribwork::admin::SplitRequest;
use cribwork_proto::cribwork::admin::admin_client::AdminClient;
use cribwork_proto::cribwork::inspect::inspect_client::InspectClient;
use cribwork_proto::cribwork::inspect::{
    DiagnosticsRequest, EventsRequest, ReplicaRequest, ReplicasRequest, SummaryRequest,
};
use cribwork_testkit::wait_until_blocking;
use tonic::Code;

use super::harness::{TestNode, config};
use super::single::{channel, put};

#[test]
fn a_node_shows_its_replicas_events_and_figures() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start(&config(dir.path()));
    let channel = node.wait(channel(node.node()));
    let mut client = InspectClient::new(channel.clone());
    let early = node.wait(client.diagnostics(DiagnosticsRequest {})).unwrap().into_inner();
    assert!(early.store == 0 && early.settings.iter().any(|it| it.key == "listen"));
    node.init(1).unwrap();
    node.wait_ready();
    put(&node, "a-secret", "secret");
    let split = node.wait(AdminClient::new(channel).split(SplitRequest { key: "m".into() }));
    let split = split.unwrap().into_inner();
    let (left, right) = (split.left.unwrap().id, split.right.unwrap().id);

    let mut replica =
        |range| node.wait(client.replica(ReplicaRequest { range })).unwrap().into_inner().replica;
    assert_eq!(replica(999), None);
    let status = replica(left).unwrap();
    assert_eq!(status.role, "leader");
    assert!(["write", "split"].iter().all(|kind| status.entries.iter().any(|it| it.kind == *kind)));
    assert!(!format!("{status:?}").contains("secret"));

    for (from_range, expected) in [(0, (2, right)), (right, (1, 0))] {
        let page = node.wait(client.replicas(ReplicasRequest { from_range, limit: 2 }));
        let page = page.unwrap().into_inner();
        assert_eq!((page.replicas.len(), page.next_range), expected);
    }

    let of_kind = |kind: &str| EventsRequest { range: left, kind: kind.to_owned(), limit: 0 };
    let events = node.wait(client.events(of_kind("split"))).unwrap().into_inner().events;
    assert_eq!(events.iter().map(|it| it.other_range).collect::<Vec<_>>(), [right]);
    assert_eq!(
        node.wait(client.events(of_kind("splits"))).unwrap_err().code(),
        Code::InvalidArgument
    );

    wait_until_blocking("a sample after the split", || {
        let summary = node.wait(client.summary(SummaryRequest {})).unwrap().into_inner();
        assert!(summary.connections > 0);
        summary.figures.iter().any(|it| it.name == "replicas" && it.value == 3.0)
    });
    node.shutdown();
}
