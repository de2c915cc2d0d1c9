//! What garbage collection and size estimates cost, and that they work in an idle cluster.

use std::time::Duration;

use bytes::Bytes;
use cribwork_multiraft::ReplicaState;
use cribwork_proto::cribwork::admin::{MergeStepKind, MergeStepRequest};
use cribwork_proto::kvrpcpb::{KvPair, RawBatchPutRequest};
use cribwork_types::{Cf, RangeId, key};

use super::client::Client;
use super::harness::{TestNode, config};

fn set(node: &TestNode, name: &str, value: &str) {
    node.wait(node.node().place().unwrap().config(name, Some(value))).unwrap();
}

fn counter(node: &TestNode, name: &str) -> u64 {
    let (metrics, name) = (node.http("/metrics").1, format!("cribwork_gc_{name}_total "));
    metrics.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
}

/// Writes `count` raw values under keys that start with `prefix`.
fn put_raw(client: &mut Client<'_>, prefix: &str, count: usize, value: &[u8], ttl: u64) {
    let pair = |number| KvPair {
        key: format!("{prefix}{number:05}").into(),
        value: Bytes::copy_from_slice(value),
        ..KvPair::default()
    };
    let request = RawBatchPutRequest {
        context: client.context(prefix),
        pairs: (0..count).map(pair).collect(),
        ttls: vec![ttl],
        ..RawBatchPutRequest::default()
    };
    let answer = client.node.wait(client.tikv.raw_batch_put(request)).unwrap().into_inner();
    assert_eq!((answer.region_error, &*answer.error), (None, ""));
}

/// Moves the safe point to the present, and waits until the placement driver has stored that all is swept up to there.
fn sweep_all(client: &mut Client<'_>) {
    let (node, now) = (client.node, client.now());
    assert_eq!(client.raise_safe_point(now), now);
    let row = [&b"w"[..], &[0; 8]].concat();
    node.wait_until("all ranges are swept", || {
        let stored = node.node().state().engine.get(Cf::Meta, &row).unwrap();
        stored.is_some_and(|stored| stored[1..] == now.to_be_bytes())
    });
}

#[test]
fn an_idle_cluster_collects_its_last_versions_and_wakes_no_other_range() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 8);
    let (mut client, multi) = (Client::of(&node), node.node().multi().unwrap().clone());
    set(&node, "cold_after", "1s");
    sweep_all(&mut client);
    client.put("a", "1");
    client.put("a", "2");
    let written = RangeId(client.context("a").unwrap().region_id);
    let awake = || {
        let replicas = multi.replicas();
        let others =
            replicas.iter().filter(|it| ![written, RangeId::PLACEMENT].contains(&it.range_id()));
        others.filter(|it| it.state() != ReplicaState::Cold).count()
    };
    node.wait_until("the other ranges are quiesced", || awake() == 0);
    set(&node, "gc_life_time", "15s");
    assert_eq!(client.rows(Cf::Write), 2);
    node.wait_until("the old version is gone", || {
        assert_eq!(awake(), 0);
        client.rows(Cf::Write) == 1
    });
    drop((client, multi));
    node.shutdown();
}

#[test]
fn a_restart_reads_no_data_and_a_write_only_its_own_key() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::alone(dir.path(), 1);
    let mut client = Client::of(&node);
    put_raw(&mut client, "lasting", 500, &[7; 100], 0);
    put_raw(&mut client, "later", 500, &[7; 100], 3600);
    // The versions of a key lie in different files.
    for value in ["1", "2"] {
        for number in 0..20 {
            client.put(&format!("k{number}"), &value.repeat(100));
        }
        node.node().state().engine.flush().unwrap();
    }
    sweep_all(&mut client);
    assert_eq!(client.rows(Cf::Write), 20);
    drop(client);
    node.shutdown();

    let node = TestNode::start(&config(dir.path()));
    node.wait_ready();
    let mut client = Client::of(&node);
    sweep_all(&mut client);
    assert_eq!((counter(&node, "read_bytes"), counter(&node, "sweeps") >= 4), (0, true));
    client.put("k7", "3");
    put_raw(&mut client, "brief", 1, b"v", 1);
    sweep_all(&mut client);
    node.wait_until("the brief value is gone", || client.rows(Cf::Raw) == 1000);
    assert_eq!(client.rows(Cf::Write), 20);
    assert!((1..300).contains(&counter(&node, "read_bytes")));
    drop(client);
    node.shutdown();
}

#[test]
fn ranges_split_by_rows_and_stay_apart() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 1);
    let (mut client, multi) = (Client::of(&node), node.node().multi().unwrap().clone());
    set(&node, "split_rows", "1000");
    set(&node, "merge_after", "1s");
    let before = multi.replicas().len();
    put_raw(&mut client, "r", 1500, b"v", 0);
    node.wait_until("a split", || multi.replicas().len() > before);
    let epochs = || multi.replicas().iter().map(|it| it.descriptor().epoch).collect::<Vec<_>>();
    let split = epochs();
    for _ in 0..8 {
        node.wait(async { node.node().state().runtime.sleep(Duration::from_secs(8)).await });
    }
    assert_eq!(epochs(), split, "the halves were merged");
    drop((client, multi));
    node.shutdown();
}

#[test]
fn a_leader_measures_plain_bytes_before_it_prepares_a_merge() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::alone(dir.path(), 2);
    let (mut client, state) = (Client::of(&node), node.node().state());
    put_raw(&mut client, "a", 100, &[0; 10_000], 0);
    state.engine.flush().unwrap();
    let multi = node.node().multi().unwrap();
    let left = multi.replica_for_key(&key::encode(b"a")).unwrap().descriptor();
    let right = multi.replica_for_key(&left.span.end).unwrap().descriptor();
    let request = MergeStepRequest {
        cluster_id: node.node().identity().unwrap().0.get(),
        kind: MergeStepKind::Pin.into(),
        range_id: left.id.get(),
        merge: u64::MAX,
        conf_ver: left.epoch.conf_ver,
        version: left.epoch.version,
        with_range: right.id.get(),
        with_version: right.epoch.version,
        ..MergeStepRequest::default()
    };
    let mut peer = node.wait(state.peers.node_client(node.node().advertised())).unwrap();
    let size = node.wait(peer.merge_step(request)).unwrap().into_inner().size.unwrap();
    assert!(size.rows == 100 && (1_000_000..1_010_000).contains(&size.bytes), "{size:?}");
    drop((client, peer));
    node.shutdown();
}
