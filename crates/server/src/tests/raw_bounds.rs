//! Raw keys under one prefix: their splits, and the covering region that clients see in place of their ranges.

use std::time::Duration;

use bytes::Bytes;
use cribwork_pd::{InternalKvClient, Located};
use cribwork_proto::bounds::BoundsView;
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::metapb::Region;
use cribwork_proto::pdpb::{self, GetRegionRequest, RequestHeader, ScanRegionsRequest};
use cribwork_types::{FeatureLevel, key};

use super::client::Client;
use super::harness::TestNode;

fn session(number: u32) -> Bytes {
    format!("session:{number:02}").into()
}

fn header(view: BoundsView) -> Option<RequestHeader> {
    Some(RequestHeader { cluster_id: 0, sender_id: view.sender_id() })
}

fn lookup(client: &mut Client<'_>, view: BoundsView, key: &[u8]) -> Region {
    let region_key = Bytes::copy_from_slice(key);
    let request = GetRegionRequest { header: header(view), region_key, need_buckets: false };
    client.node.wait(client.pd.get_region(request)).unwrap().into_inner().region.unwrap()
}

fn context(range: &Region) -> Option<Context> {
    let (region_id, region_epoch, peer) = (range.id, range.region_epoch, Some(range.peers[0]));
    Some(Context { region_id, region_epoch, peer, ..Context::default() })
}

/// The context of a client that sees only covering regions.
fn covering(client: &mut Client<'_>) -> Option<Context> {
    context(&lookup(client, BoundsView::Covering, &session(0)))
}

fn split(client: &mut Client<'_>, numbers: &[u32]) {
    let split_keys = numbers.iter().copied().map(session).collect();
    let context = covering(client);
    let request = SplitRegionRequest { context, split_keys, is_raw_kv: true, ..Default::default() };
    let response = client.node.wait(client.tikv.split_region(request)).unwrap().into_inner();
    assert!(response.region_error.is_none() && response.errors.is_empty(), "{response:?}");
    let directory = InternalKvClient::new(client.node.node().place().unwrap().clone());
    client.node.wait(async {
        for made in response.regions {
            let starts_there = |found: Located| found.span.start == made.start_key;
            while !directory.locate(&made.start_key).await.is_ok_and(starts_there) {
                directory.runtime().sleep(Duration::from_millis(10)).await;
            }
        }
    });
}

/// A node with the keys `n` and `session:00` to `session:39`, in four ranges.
fn divided(node: &TestNode) -> (Client<'_>, Vec<Bytes>) {
    let multi = node.node().multi().unwrap();
    node.wait_until("the feature level", || multi.features() >= Some(FeatureLevel::GROWTH));
    let mut client = Client::of(node);
    split(&mut client, &[10, 30]);
    split(&mut client, &[20]);
    let keys: Vec<Bytes> = [Bytes::from("n")].into_iter().chain((0..40).map(session)).collect();
    let pair = |key: &Bytes| KvPair { key: key.clone(), value: key.clone(), ..KvPair::default() };
    let (context, pairs) = (covering(&mut client), keys.iter().rev().map(pair).collect());
    let ttls = (0..41).rev().map(|index| 1000 * index).collect();
    let request = RawBatchPutRequest { context, pairs, ttls, ..Default::default() };
    let response = node.wait(client.tikv.raw_batch_put(request)).unwrap().into_inner();
    assert_eq!(response, RawBatchPutResponse::default());
    (client, keys)
}

fn scan(client: &mut Client<'_>, request: RawScanRequest) -> Vec<Bytes> {
    let response = client.node.wait(client.tikv.raw_scan(request)).unwrap().into_inner();
    assert_eq!(response.region_error, None);
    response.kvs.into_iter().map(|pair| pair.key).collect()
}

#[test]
fn a_covering_region_serves_every_raw_call_for_all_of_its_keys() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 1);
    let (mut client, keys) = divided(&node);
    let context = covering(&mut client);
    let all = RawScanRequest { context: context.clone(), limit: 100, ..Default::default() };
    assert_eq!(scan(&mut client, all.clone()), keys);
    let some = RawScanRequest { start_key: session(8), limit: 15, ..all.clone() };
    assert_eq!(scan(&mut client, some), keys[9..24]);
    let down = RawScanRequest { start_key: session(30), reverse: true, limit: 25, ..all.clone() };
    assert_eq!(scan(&mut client, down), keys[6..31].iter().rev().cloned().collect::<Vec<_>>());

    let get = RawBatchGetRequest { context: context.clone(), keys: keys.clone(), cf: "".into() };
    let pairs = node.wait(client.tikv.raw_batch_get(get)).unwrap().into_inner().pairs;
    assert_eq!(pairs.into_iter().map(|pair| pair.value).collect::<Vec<_>>(), keys);
    let ttl = RawGetKeyTtlRequest { context: context.clone(), key: session(24), cf: "".into() };
    let ttl = node.wait(client.tikv.raw_get_key_ttl(ttl)).unwrap().into_inner().ttl;
    assert!((24_900..=25_000).contains(&ttl), "{ttl}");
    let (key, previous_value) = (session(35), session(35));
    let swap =
        RawCasRequest { context: context.clone(), key, previous_value, ..Default::default() };
    assert!(node.wait(client.tikv.raw_compare_and_swap(swap)).unwrap().into_inner().succeed);
    let ranges = vec![KeyRange::default()];
    let sum = RawChecksumRequest { context: context.clone(), ranges, ..Default::default() };
    assert_eq!(node.wait(client.tikv.raw_checksum(sum)).unwrap().into_inner().total_kvs, 41);

    let (start_key, end_key) = (session(5), session(35));
    let delete = RawDeleteRangeRequest { context, start_key, end_key, cf: "".into() };
    let response = node.wait(client.tikv.raw_delete_range(delete)).unwrap().into_inner();
    assert_eq!(response, RawDeleteRangeResponse::default());
    assert_eq!(scan(&mut client, all), [&keys[..6], &keys[36..]].concat());
    node.shutdown();
}

#[test]
fn a_lookup_shows_raw_bounds_only_for_a_raw_key() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 1);
    let (mut client, keys) = divided(&node);
    let guard = Bytes::from(key::encode(b"session:"));
    let shown = lookup(&mut client, BoundsView::Raw, &key::encode(b"n"));
    assert_eq!((&shown.start_key[..], &shown.end_key), (&b""[..], &guard));
    assert_eq!(lookup(&mut client, BoundsView::Covering, &session(25)), shown);
    let before = GetRegionRequest {
        header: header(BoundsView::Raw),
        region_key: guard,
        need_buckets: false,
    };
    let before = node.wait(client.pd.get_prev_region(before)).unwrap().into_inner();
    assert_eq!(before.region, Some(shown));

    for (key, own) in [(session(5), &keys[..11]), (session(25), &keys[21..31])] {
        let context = context(&lookup(&mut client, BoundsView::Raw, &key));
        assert_eq!(
            scan(&mut client, RawScanRequest { context, limit: 100, ..Default::default() }),
            own
        );
    }

    let mut listed = |view, start_key, limit| {
        let request =
            ScanRegionsRequest { header: header(view), start_key, limit, end_key: "".into() };
        let response: pdpb::ScanRegionsResponse =
            node.wait(client.pd.scan_regions(request)).unwrap().into_inner();
        response.region_metas.len()
    };
    assert_eq!(listed(BoundsView::Exact, Bytes::new(), 0), 6);
    assert_eq!(listed(BoundsView::Raw, Bytes::new(), 0), 3);
    assert_eq!(listed(BoundsView::Raw, session(25), 0), 4);
    assert_eq!(listed(BoundsView::Covering, session(25), 2), 2);
    node.shutdown();
}

#[test]
fn a_stale_transactional_request_learns_only_encoded_bounds() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 1);
    let stale = Client::of(&node).context("n");
    let (mut client, _) = divided(&node);
    let get =
        GetRequest { context: stale, key: "n".into(), version: client.now(), ..Default::default() };
    let error = node.wait(client.tikv.kv_get(get)).unwrap().into_inner().region_error.unwrap();
    let current = error.epoch_not_match.unwrap().current_regions;
    assert_eq!(current[0].end_key, key::encode(b"session:"));
    assert!(current.iter().all(|it| key::is_bound(&it.start_key) && key::is_bound(&it.end_key)));
    node.shutdown();
}
