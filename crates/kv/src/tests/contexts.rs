//! Checks of the request context, and the region error of each.

use bytes::Bytes;
use cribwork_proto::errorpb;
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::metapb::{Peer, RegionEpoch};
use cribwork_types::{RangeDescriptor, key};

use crate::testing::{CLUSTER, HIGH, LOW, Node};

async fn get(node: &Node, context: Option<Context>, key: &'static str) -> RawGetResponse {
    node.call(RawGetRequest { context, key: key.into(), ..Default::default() }).await
}

async fn get_error(node: &Node, change: impl FnOnce(&mut Context)) -> errorpb::Error {
    let mut context = node.context(LOW).unwrap();
    change(&mut context);
    let response = get(node, Some(context), "a").await;
    assert!(response.error.is_empty() && !response.not_found);
    *response.region_error.unwrap()
}

#[tokio::test(start_paused = true)]
async fn each_check_has_its_error_in_tikvs_order() {
    let node = Node::single().await;
    assert!(get(&node, node.context(LOW), "a").await.not_found);
    let no_context = get(&node, None, "a").await.region_error.unwrap();
    assert!(no_context.region_not_found.is_some() && no_context.message.contains("no context"));

    // Everything is wrong at once, so the first check fails. Each step then corrects one field.
    let wrong = |context: &mut Context| {
        context.region_id = 99;
        context.peer = Some(Peer { id: 98, store_id: 97, ..Default::default() });
        context.term = 96;
        context.region_epoch = Some(RegionEpoch { conf_ver: 1, version: 95 });
    };
    let error = get_error(&node, wrong).await;
    let store = error.store_not_match.unwrap();
    assert_eq!((store.request_store_id, store.actual_store_id), (97, 1));
    let error = get_error(&node, |context| {
        wrong(context);
        context.peer.as_mut().unwrap().store_id = 1;
    });
    assert_eq!(error.await.region_not_found.unwrap().region_id, 99);
    let error = get_error(&node, |context| {
        wrong(context);
        context.peer.as_mut().unwrap().store_id = 1;
        context.region_id = LOW.get();
    });
    let peer = error.await.mismatch_peer_id.unwrap();
    assert_eq!((peer.request_peer_id, peer.store_peer_id), (98, 11));
    let right = node.context(LOW).unwrap();
    let error = get_error(&node, |context| {
        wrong(context);
        (context.peer, context.region_id) = (right.peer, right.region_id);
    });
    assert!(error.await.stale_command.is_some());
    let error = get_error(&node, |context| context.region_epoch.as_mut().unwrap().version = 95);
    let current = error.await.epoch_not_match.unwrap().current_regions;
    assert_eq!(current.len(), 1);
    assert_eq!(RangeDescriptor::try_from(current[0].clone()).unwrap().id, LOW);
    let outside = get(&node, node.context(LOW), "z").await.region_error.unwrap();
    let outside = outside.key_not_in_region.unwrap();
    assert_eq!((&outside.key[..], &outside.end_key[..]), (&b"z"[..], &key::encode(b"m")[..]));
}

#[tokio::test(start_paused = true)]
async fn missing_context_fields_get_region_errors() {
    let node = Node::single().await;
    let error = get_error(&node, |context| context.peer = None).await;
    assert_eq!(error.store_not_match.unwrap().request_store_id, 0);
    let error = get_error(&node, |context| context.region_id = 0).await;
    assert!(error.region_not_found.is_some());
    let error = get_error(&node, |context| context.region_epoch = None).await;
    // Both ranges: the request may have missed the split between them.
    assert_eq!(error.epoch_not_match.unwrap().current_regions.len(), 2);
    // A conf change does not change the bounds.
    let mut context = node.context(LOW).unwrap();
    context.region_epoch.as_mut().unwrap().conf_ver += 5;
    assert!(get(&node, Some(context), "a").await.not_found);
}

#[tokio::test(start_paused = true)]
async fn a_follower_names_the_leader() {
    let (nodes, _network) = Node::three(std::time::Duration::from_secs(3)).await;
    let put = RawPutRequest {
        context: nodes[0].context(LOW),
        key: "a".into(),
        value: "1".into(),
        ..Default::default()
    };
    assert_eq!(nodes[0].call(put).await, RawPutResponse::default());
    let error = get(&nodes[1], nodes[1].context(LOW), "a").await.region_error.unwrap();
    let not_leader = error.not_leader.unwrap();
    assert_eq!(not_leader.region_id, LOW.get());
    assert_eq!(not_leader.leader.unwrap().store_id, 1);
}

#[tokio::test(start_paused = true)]
async fn other_versions_and_clusters_are_refused_by_name() {
    let node = Node::single().await;
    for (change, word) in [
        (Context { api_version: ApiVersion::V3 as i32, ..Default::default() }, "api_version"),
        (Context { cluster_id: 5, ..Default::default() }, "cluster 77"),
    ] {
        let mut context = node.context(LOW).unwrap();
        context.api_version = change.api_version;
        context.cluster_id = change.cluster_id;
        let response = get(&node, Some(context), "a").await;
        assert!(response.error.contains(word), "{}", response.error);
    }
    let mut context = node.context(LOW).unwrap();
    context.cluster_id = CLUSTER.get();
    assert!(get(&node, Some(context), "a").await.not_found);
}

#[tokio::test(start_paused = true)]
async fn epoch_not_match_lists_the_ranges_after_a_split() {
    let node = Node::single().await;
    let old = node.context(LOW);
    let split = SplitRegionRequest {
        context: old.clone(),
        // Out of order, one twice.
        split_keys: vec!["f".into(), "c".into(), "f".into()],
        ..Default::default()
    };
    let response = node.call(split).await;
    assert!(response.region_error.is_none() && response.errors.is_empty(), "{response:?}");
    let bounds: Vec<_> = response.regions.iter().map(|it| &it.start_key[..]).collect();
    assert_eq!(bounds, [&b""[..], &key::encode(b"c")[..], &key::encode(b"f")[..]]);
    assert_eq!(response.regions[0].id, LOW.get());
    assert_eq!(response.right.as_ref(), response.regions.last());

    let stale = get(&node, old, "a").await.region_error.unwrap();
    let current = stale.epoch_not_match.unwrap().current_regions;
    assert_eq!(current, response.regions);
    // Every one of them serves, and splitting where there is a bound changes nothing.
    for (region, key) in response.regions.iter().zip(["b", "d", "g"]) {
        assert!(get(&node, node.context(region.id.into()), key).await.not_found);
    }
    let again = SplitRegionRequest {
        context: node.context(HIGH),
        split_keys: vec!["m".into()],
        ..Default::default()
    };
    assert_eq!(node.call(again).await.regions.len(), 1);
    let outside = SplitRegionRequest {
        context: node.context(HIGH),
        split_keys: vec!["a".into()],
        ..Default::default()
    };
    assert!(node.call(outside).await.region_error.unwrap().key_not_in_region.is_some());
}

/// Completed splits stay, so the response is not an error, which would mean that nothing has happened.
#[tokio::test(start_paused = true)]
async fn a_partial_split_returns_the_ranges_that_it_created() {
    let (nodes, network) = Node::three(std::time::Duration::from_secs(3)).await;
    let node = &nodes[0];
    let split = |keys: &[&'static str]| SplitRegionRequest {
        context: node.context(LOW),
        split_keys: keys.iter().map(|key| Bytes::from(*key)).collect(),
        ..Default::default()
    };
    *network.unsplittable.lock() = key::encode(b"c").into();
    let response = node.call(split(&["b", "c", "f"])).await;
    assert!(response.region_error.is_none() && response.errors.is_empty(), "{response:?}");
    let bounds: Vec<_> = response.regions.iter().map(|it| &it.start_key[..]).collect();
    assert_eq!(bounds, [&b""[..], &key::encode(b"f")[..]]);
    assert_eq!(response.regions[0].id, LOW.get());

    let before = node.multi.replica(LOW).unwrap().descriptor();
    let response = node.call(split(&["b", "c"])).await;
    assert!(response.region_error.is_some() && response.regions.is_empty(), "{response:?}");
    assert_eq!(node.multi.replica(LOW).unwrap().descriptor(), before);
    network.unsplittable.lock().clear();
    assert_eq!(node.call(split(&["b", "c"])).await.regions.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_range_serves_no_key_that_a_split_took_away() {
    let node = Node::single().await;
    let (old, split_keys) = (node.context(LOW), vec!["c".into()]);
    let split = SplitRegionRequest { context: old.clone(), split_keys, ..Default::default() };
    assert_eq!(node.call(split).await.regions.len(), 2);
    for context in [old, node.context(LOW)] {
        let response = get(&node, context, "d").await;
        assert!(response.region_error.is_some(), "a range served a key outside its bounds");
    }
}
