//! Listing the locks and MVCC records of a transaction.

use cribwork_proto::cribwork::txn::TracesRequest;
use cribwork_proto::kvrpcpb::*;

use crate::testing::{HIGH, LOW, Node};

const START: u64 = 10 << 18;

fn request(node: &Node) -> TracesRequest {
    TracesRequest { context: node.context(LOW), start_ts: START, ..Default::default() }
}

#[tokio::test(start_paused = true)]
async fn every_record_is_listed_once_in_responses_of_bounded_size() {
    let node = Node::single().await;
    let keys: Vec<Vec<u8>> =
        (0..60).map(|number| [vec![b'a', number], vec![0; 8000]].concat()).collect();
    let put = |key: &Vec<u8>| Mutation { key: key.clone().into(), ..Default::default() };
    let prewrite = PrewriteRequest {
        context: node.context(LOW),
        mutations: keys.iter().map(put).collect(),
        primary_lock: keys[0].clone().into(),
        start_version: START,
        lock_ttl: 3000,
        ..Default::default()
    };
    assert_eq!(node.call(prewrite).await.errors, []);
    let commit = CommitRequest {
        context: node.context(LOW),
        start_version: START,
        commit_version: START + 5,
        keys: keys[..30].iter().map(|key| key.clone().into()).collect(),
    };
    assert_eq!(node.call(commit).await.error, None);

    let (mut asked, mut found, mut responses) = (request(&node), Vec::new(), 0);
    loop {
        let response = node.call(asked.clone()).await;
        assert_eq!((&response.region_error, &response.error[..]), (&None, ""));
        assert!(response.records.iter().all(|it| it.op() == Op::Put && it.commit_ts == START + 5));
        assert!(response.locks.iter().all(|it| it.lock_version == START && it.lock_ttl == 3000));
        found.extend(response.records.into_iter().map(|it| it.key));
        found.extend(response.locks.into_iter().map(|it| it.key));
        responses += 1;
        if response.next.is_empty() {
            break;
        }
        asked.start = response.next;
    }
    assert_eq!(found, keys);
    assert!((2..20).contains(&responses), "{responses}");
}

#[tokio::test(start_paused = true)]
async fn a_start_key_in_another_range_is_refused() {
    let node = Node::single().await;
    let elsewhere = TracesRequest { context: node.context(HIGH), ..request(&node) };
    let refused = node.call(elsewhere).await.region_error.expect("a refusal");
    assert!(refused.key_not_in_region.is_some(), "{refused:?}");
}
