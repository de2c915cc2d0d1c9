//! Follower reads see every acknowledged write, and snapshots stay stable, during leadership transfers and splits.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::pdpb;
use cribwork_proto::pdpb::pd_client::PdClient;
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_tests::{Cluster, Load, Pulse, http_get, wait_until_async};
use cribwork_types::key;
use tonic::transport::Channel;

use super::{ANSWER_LIMIT, Wire};

/// Keys of each API. One task writes each, in rising numbers.
const KEYS: u64 = 4;
const ROUNDS: u64 = 12;

/// The highest number that a key is known to have had: no read that begins later shows less.
type Known = Arc<[AtomicU64; KEYS as usize]>;

fn plain(number: u64) -> Bytes {
    Bytes::from(vec![(number * 256 / KEYS) as u8, b'k'])
}

fn number(value: &[u8]) -> u64 {
    if value.is_empty() { 0 } else { u64::from_be_bytes(value.try_into().unwrap()) }
}

fn bytes(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// The way to all replicas.
#[derive(Clone)]
struct Nodes {
    stores: Vec<TikvClient<Channel>>,
    pd: PdClient<Channel>,
    header: Option<pdpb::RequestHeader>,
}

impl Nodes {
    fn of(wire: &Wire) -> Self {
        let stores = (1..=3).map(|store| wire.tikv(store)).collect();
        Self { stores, pd: wire.pd(), header: wire.header() }
    }

    /// For the leader of the range that holds `bound`, or for one of the others.
    async fn replica(
        &self,
        bound: Bytes,
        other: Option<u64>,
    ) -> Option<(Context, TikvClient<Channel>)> {
        let (header, region_key) = (self.header, bound);
        let ask = pdpb::GetRegionRequest { header, region_key, ..Default::default() };
        let found = self.pd.clone().get_region(ask).await.ok()?.into_inner();
        let (range, leader) = (found.region?, found.leader?);
        let followers: Vec<_> = range.peers.iter().filter(|peer| peer.id != leader.id).collect();
        let peer = match other {
            Some(turn) => **followers.get(turn as usize % followers.len().max(1))?,
            None => leader,
        };
        let context = Context {
            region_id: range.id,
            region_epoch: range.region_epoch,
            peer: Some(peer),
            replica_read: other.is_some(),
            ..Default::default()
        };
        Some((context, self.stores[peer.store_id as usize - 1].clone()))
    }

    async fn timestamp(&self) -> Option<u64> {
        let ask = pdpb::GetMinTsRequest { header: self.header };
        let ts = self.pd.clone().get_min_ts(ask).await.ok()?.into_inner().timestamp?;
        Some(((ts.physical as u64) << 18) | ts.logical as u64)
    }

    async fn put_raw(&self, at: u64, value: u64) -> Option<()> {
        let (context, mut tikv) = self.replica(plain(at), None).await?;
        let (context, key, value) = (Some(context), plain(at), bytes(value));
        let put = RawPutRequest { context, key, value, ..Default::default() };
        let answer = tikv.raw_put(put).await.ok()?.into_inner();
        (answer.region_error.is_none() && answer.error.is_empty()).then_some(())
    }

    /// The value of a key now, from a follower.
    async fn get_raw(&self, at: u64, turn: u64) -> Option<u64> {
        let (context, mut tikv) = self.replica(plain(at), Some(turn)).await?;
        let get = RawGetRequest { context: Some(context), key: plain(at), ..Default::default() };
        let answer = tikv.raw_get(get).await.ok()?.into_inner();
        assert!(answer.error.is_empty(), "{answer:?}");
        answer.region_error.is_none().then(|| number(&answer.value))
    }

    /// Commits in one phase, where the store decides.
    async fn put_txn(&self, at: u64, value: u64) -> Option<()> {
        let (key, start_version) = (plain(at), self.timestamp().await?);
        let (context, mut tikv) = self.replica(key::encode(&key).into(), None).await?;
        let put = Mutation { key: key.clone(), value: bytes(value), ..Default::default() };
        let prewrite = PrewriteRequest {
            context: Some(context),
            mutations: vec![put],
            primary_lock: key,
            start_version,
            lock_ttl: 3000,
            try_one_pc: true,
            ..Default::default()
        };
        let answer = tikv.kv_prewrite(prewrite).await.ok()?.into_inner();
        (answer.one_pc_commit_ts > 0).then_some(())
    }

    async fn get_txn(&self, at: u64, version: u64, other: Option<u64>) -> Option<u64> {
        let key = plain(at);
        let (context, mut tikv) = self.replica(key::encode(&key).into(), other).await?;
        let get = GetRequest { context: Some(context), key, version, ..Default::default() };
        let answer = tikv.kv_get(get).await.ok()?.into_inner();
        assert!(answer.error.is_none(), "{answer:?}");
        answer.region_error.is_none().then(|| number(&answer.value))
    }
}

/// Retries until there is a response, because leaders move and routes become stale.
async fn insist<T, F: Future<Output = Option<T>>>(what: &str, ask: impl Fn() -> F) -> T {
    let asked = || async { ask().await.ok_or_else(|| "no answer yet".to_owned()) };
    wait_until_async(what, ANSWER_LIMIT, asked).await
}

async fn write(nodes: Nodes, at: u64, [raw, txn]: [Known; 2], pulse: Pulse) {
    for value in 1.. {
        if !pulse.goes_on() {
            return;
        }
        insist("a put", || nodes.put_raw(at, value)).await;
        raw[at as usize].fetch_max(value, Ordering::SeqCst);
        insist("a commit", || nodes.put_txn(at, value)).await;
        txn[at as usize].fetch_max(value, Ordering::SeqCst);
    }
}

async fn read_raw(nodes: Nodes, known: Known, pulse: Pulse) {
    for turn in 0.. {
        if !pulse.goes_on() {
            return;
        }
        let at = turn % KEYS;
        let known = &known[at as usize];
        let least = known.load(Ordering::SeqCst);
        let found = insist("a follower's value", || nodes.get_raw(at, turn / KEYS)).await;
        assert!(found >= least, "key {at}: {found} after {least}");
        known.fetch_max(found, Ordering::SeqCst);
        pulse.beat();
    }
}

async fn read_txn(nodes: Nodes, known: Known, pulse: Pulse) {
    for turn in 0.. {
        if !pulse.goes_on() {
            return;
        }
        let at = turn % KEYS;
        let least = known[at as usize].load(Ordering::SeqCst);
        let version = insist("a timestamp", || nodes.timestamp()).await;
        let other = Some(turn / KEYS);
        let found = insist("a follower's snapshot", || nodes.get_txn(at, version, other)).await;
        assert!(found >= least, "key {at}: {found} after {least}");
        // The leader must also prevent commits below this timestamp.
        let again = insist("the leader's snapshot", || nodes.get_txn(at, version, None)).await;
        assert_eq!(again, found, "key {at}: a snapshot does not change");
        pulse.beat();
    }
}

/// The number of follower reads, summed over all nodes.
fn follower_reads(wire: &mut Wire) -> u64 {
    let count = |http: &str| {
        let (_, text) = http_get(http, "/metrics").unwrap();
        let line = text.lines().find_map(|it| it.strip_prefix("cribwork_kv_follower_reads_total "));
        line.unwrap().parse::<u64>().unwrap()
    };
    wire.cluster.nodes().iter().map(|node| count(&node.flags().http)).sum()
}

#[test]
fn followers_serve_while_leaders_move_and_ranges_split() {
    let mut wire = Wire::of(Cluster::with_ranges(3, 4));
    let (nodes, raw, txn) = (Nodes::of(&wire), Known::default(), Known::default());
    let mut load = Load::new();
    for at in 0..KEYS {
        load.spawn(|pulse| write(nodes.clone(), at, [raw.clone(), txn.clone()], pulse));
    }
    for _ in 0..2 {
        load.spawn(|pulse| read_raw(nodes.clone(), raw.clone(), pulse));
        load.spawn(|pulse| read_txn(nodes.clone(), txn.clone(), pulse));
    }
    let mut moved = 0;
    for round in 0..ROUNDS {
        load.wait_for(50, Duration::from_secs(30));
        let (first, second) = (plain(round)[0], b'a' + round as u8);
        wire.cluster.run(&["split", &format!("0x{first:02x}{second:02x}")]).ok();
        let ranges = wire.cluster.json(&["ranges"]);
        let range = &ranges[round as usize % ranges.as_array().unwrap().len()];
        let to = range["leader_store"].as_u64().unwrap() % 3 + 1;
        let transfer = ["transfer-leader", &range["id"].to_string(), &to.to_string()];
        moved += u64::from(wire.cluster.run(&transfer).code == Some(0));
    }
    load.wait_for(50, Duration::from_secs(30));
    load.finish();
    assert!(moved * 2 > ROUNDS, "{moved} of {ROUNDS} leaders have moved on command");
    let served = follower_reads(&mut wire);
    assert!(served > 0);
    eprintln!("{} reads, {moved} moves, {served} views behind a leader", load.done());
}
