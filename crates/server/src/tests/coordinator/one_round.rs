//! Transactions that write in one range and read in others.

use cribwork_client::{ClientError, Isolation, Transaction, TransactionOptions};

use super::*;

const BOUNDS: [&str; 7] = ["b", "c", "d", "e", "f", "g", "h"];
const ONE_IN_EACH: [&str; 8] = ["a1", "b1", "c1", "d1", "e1", "f1", "g1", "h1"];

impl Fixture {
    pub(super) fn serializable(&self) -> Transaction {
        let options =
            TransactionOptions { isolation: Isolation::Serializable, ..Default::default() };
        self.node.wait(self.sdk.begin_with(options)).unwrap()
    }

    fn requests(&self, rpc: &str) -> u64 {
        self.counter(&format!("requests_total{{kind=\"{rpc}\"}}"))
    }
}

#[test]
fn a_commit_that_writes_in_one_range_is_one_command_whatever_it_has_read() {
    let f = Fixture::new(&BOUNDS);
    let request = f.begin(vec![add("c1"), add("c2")], vec![span("b5", "e5")]);
    let request = CommitRequest { read_keys: ONE_IN_EACH.map(Bytes::from).into(), ..request };
    let before = f.proposals();
    f.commit_ts(&request);
    assert_eq!(f.proposals(), before + 1);
    assert_eq!(f.requests("kv_commit"), 0);
    assert_eq!(f.get("c2").value.unwrap(), "1");
}

#[test]
fn so_is_a_serializable_transaction_of_the_rust_client() {
    let f = Fixture::new(&BOUNDS);
    let transaction = f.serializable();
    let before = f.proposals();
    f.node.wait(async {
        transaction.batch_get(ONE_IN_EACH).await.unwrap();
        transaction.scan(KeyRange::new("b5", "e5"), 100).await.unwrap();
        transaction.put("c1", "1").unwrap();
        transaction.insert("c2", "2").unwrap();
        transaction.commit().await.unwrap();
        f.sdk.wait_for_cleanup().await;
    });
    assert_eq!(f.proposals(), before + 1);
    assert_eq!(f.get("c2").value.unwrap(), "2");
}

#[test]
fn write_skew_across_ranges_is_a_conflict() {
    let f = Fixture::new(&["m"]);
    let transactions = [("a", "z"), ("z", "a")].map(|(read, written)| {
        let transaction = f.serializable();
        f.node.wait(transaction.get(read)).unwrap();
        transaction.put(written, "1").unwrap();
        transaction
    });
    let [first, second] = transactions.map(|it| f.node.wait(it.commit()));
    first.unwrap();
    let Err(ClientError::Conflict(conflict)) = second else { panic!("write skew: {second:?}") };
    assert!(conflict.key == "z" && conflict.read_only, "{conflict:?}");
    assert_eq!(f.counter("one_round_declines_total"), 0);
}

#[test]
fn a_check_keeps_later_commits_of_its_keys_above_it() {
    let f = Fixture::new(&["m"]);
    let late = f.serializable();
    let request = CommitRequest { read_keys: vec!["z".into()], ..f.begin(vec![add("a")], vec![]) };
    let commit_ts = f.commit_ts(&request);
    late.put("z", "1").unwrap();
    assert!(f.node.wait(late.commit()).unwrap().get() > commit_ts);
}

#[test]
fn a_long_check_takes_two_phases_and_misses_nothing() {
    let f = Fixture::new(&["m"]);
    let rows = (0..5000).map(|at| add(format!("row{at:04}"))).collect();
    f.commit_ts(&f.begin(rows, vec![]));
    f.node.wait(f.serializable().scan(KeyRange::all(), 5000)).unwrap();
    f.commit_ts(&f.begin(vec![add("a")], vec![span("row", "s")]));
    let request = f.begin(vec![add("a")], vec![span("row", "s")]);
    f.put("row4999", "0");
    let outcome = f.commit(&request).unwrap();
    assert!(matches!(outcome, Outcome::Conflict(_)), "a change in the last row was missed");
    assert_eq!(f.counter("one_round_declines_total"), 2);
}

#[test]
fn a_read_asks_each_range_once() {
    let f = Fixture::new(&BOUNDS);
    let keys: Vec<Bytes> =
        (0..400).map(|at| format!("{}-{at}", ONE_IN_EACH[at % 8]).into()).collect();
    f.commit_ts(&f.begin(keys.iter().cloned().map(add).collect(), vec![]));
    let read = || f.read(ReadRequest { keys: keys.clone(), ..Default::default() }).unwrap().keys;
    read();
    let before = f.requests("kv_batch_get");
    let states = read();
    assert_eq!(f.requests("kv_batch_get"), before + 8);
    assert!(
        states.iter().map(|it| &it.key).eq(&keys) && states.iter().all(|it| it.value.is_some())
    );
}

#[test]
fn a_store_sends_no_value_beyond_its_budget() {
    let f = Fixture::new(&[]);
    for (key, bytes) in [("a", 100), ("b", 250), ("c", 1)] {
        f.put(key, vec![7; bytes]);
    }
    let mut client = Client::of(&f.node);
    for (bytes_per_key, read) in [(0, 3), (200, 3), (100, 1), (30, 0)] {
        let request = kvrpcpb::BatchGetRequest {
            context: client.context("a"),
            keys: ["a", "b", "c"].map(Bytes::from).into(),
            version: client.now(),
            bytes_per_key,
            ..Default::default()
        };
        let response = f.node.wait(client.tikv.kv_batch_get(request)).unwrap().into_inner();
        assert_eq!((response.pairs.len(), response.unread as usize), (read, 3 - read));
    }
}
