//! What holds a feed back, and what `feed status` says about it.

use cribwork_client::feed::{Change, Position};
use cribwork_client::{Mode, TransactionOptions};
use cribwork_proto::kvrpcpb::{self, Context};
use cribwork_proto::metapb;
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_tests::wait_until;
use cribwork_types::Timestamp;
use serde_json::{Value, json};
use tonic::transport::Channel;

use super::{LIMIT, Rig};
use crate::placement_group::{members, status};

/// Far longer than any test, so a feed that waits for the lock to expire fails.
const LOCK_TTL_MS: u64 = 3_600_000;

/// A transaction that has prewritten the key `a` on a cluster of one node.
struct Prewritten {
    store: TikvClient<Channel>,
    context: Option<Context>,
    start_ts: Timestamp,
}

impl Prewritten {
    fn new(rig: &Rig, use_async_commit: bool) -> Self {
        let range = rig.cluster.json(&["txn", "locate", "a"]);
        let number = |value: &Value| value.as_u64().unwrap();
        let (conf_ver, version) = (number(&range["conf_ver"]), number(&range["version"]));
        let id = number(&range["replicas"][0]["id"]);
        let context = Some(Context {
            region_id: number(&range["id"]),
            region_epoch: Some(metapb::RegionEpoch { conf_ver, version }),
            peer: Some(metapb::Peer { id, store_id: 1, ..Default::default() }),
            ..Default::default()
        });
        let address = format!("http://{}", rig.cluster.endpoints()[0]);
        let (mut store, start_ts) = (rig.wait(TikvClient::connect(address)).unwrap(), rig.now());
        let put = kvrpcpb::Mutation { key: "a".into(), value: "slow".into(), ..Default::default() };
        let request = kvrpcpb::PrewriteRequest {
            context: context.clone(),
            mutations: vec![put],
            primary_lock: "a".into(),
            start_version: start_ts.get(),
            lock_ttl: LOCK_TTL_MS,
            min_commit_ts: start_ts.next().get(),
            use_async_commit,
            // This key is never prewritten, so an async commit stays undecided.
            secondaries: use_async_commit.then(|| "z".into()).into_iter().collect(),
            ..Default::default()
        };
        let response = rig.wait(store.kv_prewrite(request)).unwrap().into_inner();
        assert!(response.region_error.is_none() && response.errors.is_empty(), "{response:?}");
        Self { store, context, start_ts }
    }

    /// Commits at a new timestamp, and again if a feed has pushed the transaction beyond that.
    fn commit(mut self, rig: &Rig) -> Change {
        let commit_ts = wait_until("the commit", LIMIT, || {
            let commit_ts = rig.now();
            let request = kvrpcpb::CommitRequest {
                context: self.context.clone(),
                keys: vec!["a".into()],
                start_version: self.start_ts.get(),
                commit_version: commit_ts.get(),
            };
            let response = rig.wait(self.store.kv_commit(request)).unwrap().into_inner();
            let is_done = response.region_error.is_none() && response.error.is_none();
            if is_done { Ok(commit_ts) } else { Err(format!("{response:?}")) }
        });
        let (key, value) = ("a".into(), Some("slow".into()));
        Change { key, value, start_ts: self.start_ts, commit_ts, last: true }
    }

    fn roll_back(mut self, rig: &Rig) {
        let request = kvrpcpb::BatchRollbackRequest {
            context: self.context,
            keys: vec!["a".into()],
            start_version: self.start_ts.get(),
        };
        let response = rig.wait(self.store.kv_batch_rollback(request)).unwrap().into_inner();
        assert!(response.region_error.is_none() && response.error.is_none(), "{response:?}");
    }

    #[track_caller]
    fn assert_named(&self, rig: &Rig, pushable: bool) {
        let (status, range) =
            (rig.cluster.json(&["feed", "status"]), self.context.as_ref().unwrap().region_id);
        let named =
            ["range", "key", "start_ts", "pushable"].map(|field| status["blocker"][field].clone());
        assert_eq!(
            named,
            [json!(range), json!("a"), json!(self.start_ts.get()), json!(pushable)],
            "{status}"
        );
        let text = rig.cluster.run(&["feed", "status"]);
        for words in [format!("transaction {}", self.start_ts), format!("range {range}")] {
            assert!(text.ok().contains(&words), "{text:?}");
        }
        assert_eq!(rig.cluster.json(&["feed", "status", "--prefix", "b"])["blocker"], Value::Null);
    }
}

#[test]
fn a_feed_passes_a_long_transaction_without_aborting_it() {
    let rig = Rig::start(1);
    let start = Position::at(rig.now());
    let options = TransactionOptions { mode: Mode::Pessimistic, ..Default::default() };
    let locking = rig.wait(rig.client.begin_with(options)).unwrap();
    rig.wait(locking.get_for_update("y")).unwrap();
    let slow = Prewritten::new(&rig, false);
    slow.assert_named(&rig, true);

    let mut feed = rig.follow(&[], start);
    for value in ["1", "2"] {
        let change = rig.put("b", value);
        assert_eq!(rig.read(&mut feed, change.commit_ts), [change]);
    }
    // The feed has aborted neither transaction, and a lock without a write is no change.
    let change = slow.commit(&rig);
    rig.wait(locking.commit()).unwrap();
    assert_eq!(rig.read(&mut feed, rig.now()), [change]);
}

#[test]
fn an_undecided_async_commit_holds_a_feed_until_it_ends() {
    let rig = Rig::start(1);
    let mut feed = rig.follow(&[], Position::at(rig.now()));
    let undecided = Prewritten::new(&rig, true);
    let change = rig.put("b", "1");
    undecided.assert_named(&rig, false);
    let resolved = rig.cluster.json(&["feed", "status"])["resolved"].as_u64().unwrap();
    assert!(resolved < change.commit_ts.get());
    undecided.roll_back(&rig);
    assert_eq!(rig.read(&mut feed, rig.now()), [change]);
    assert_eq!(rig.cluster.json(&["feed", "status"])["blocker"], Value::Null);
}

#[test]
fn status_names_a_range_without_a_quorum() {
    let mut rig = Rig::start(4);
    rig.wait(rig.client.split(["b", "c", "d"])).unwrap();
    let (start, change) = (Position::at(rig.now()), rig.put("a", "1"));
    // The placement group has three members, and keeps its quorum if one of the two lost stores is the fourth.
    let (range, lost) = wait_until("the fourth store has a replica", LIMIT, || {
        let (status, ranges) = (status(&rig.cluster), rig.cluster.json(&["ranges"]));
        let placement = members(&status);
        // The last range has no user keys.
        let (_, ranges) = ranges.as_array().unwrap().split_last().unwrap();
        let found = ranges.iter().find_map(|range| {
            let replicas = range["replicas"].as_array().unwrap();
            let stores = || replicas.iter().filter_map(|replica| replica["store"].as_u64());
            let outside = stores().find(|store| !placement.contains(store))?;
            let inside = stores().find(|store| placement.contains(store))?;
            (replicas.len() == 3).then(|| (range["id"].clone(), [outside, inside]))
        });
        found.filter(|_| status["operators"] == 0).ok_or_else(|| status.to_string())
    });
    let nodes = lost.map(|store| store as usize - 1);
    nodes.iter().for_each(|node| rig.cluster.node(*node).kill9());
    wait_until("the range is named", LIMIT, || {
        let ended = rig.cluster.run(&["feed", "status", "--output", "json"]);
        let status: Value = serde_json::from_str(&ended.stdout).unwrap_or_default();
        let is_named =
            status["unavailable_ranges"].as_array().is_some_and(|ids| ids.contains(&range));
        if is_named && status["unavailable"] == true { Ok(()) } else { Err(format!("{ended:?}")) }
    });
    let mut feed = rig.follow(&[], start);
    nodes.iter().for_each(|node| rig.cluster.node(*node).restart());
    assert_eq!(rig.read(&mut feed, change.commit_ts), [change]);
}
