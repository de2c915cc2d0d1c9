//! Expiry, waiting and logs, through the calls and through the Rust client.

use cribwork_client::{ClientError, Database};
use cribwork_types::limits::{TTL_MS_MAX, VALUE_BYTES_MAX};
use cribwork_types::log_key;
use futures::future::{join, join_all};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn expiring(key: &'static str, ttl_ms: u64) -> Change {
    let action = Some(expiring::Action::Put("1".into()));
    Change { key: key.into(), action: Some(Action::Expiring(Expiring { ttl_ms, action })) }
}

fn append(log: &'static str, value: &'static str) -> Change {
    Change { key: log.into(), action: Some(Action::Append(value.into())) }
}

fn numbers(outcome: Result<Outcome, Status>) -> Vec<u64> {
    let Ok(Outcome::Committed(committed)) = outcome else { panic!("{outcome:?}") };
    committed.numbers
}

impl Fixture {
    fn now(&self) -> u64 {
        self.read(ReadRequest::default()).unwrap().read_ts
    }

    /// Lets the paused clock run until a new timestamp has reached `deadline_ms`.
    fn pass(&self, deadline_ms: u64) {
        self.node.wait(async {
            while self.sdk.timestamp().await.unwrap().physical_ms() < deadline_ms {
                tokio::time::advance(Duration::from_millis(20)).await;
            }
        });
    }

    async fn wait_for(&self, key: &'static str, read_ts: u64, timeout_ms: u32) -> WaitResponse {
        let read_keys = vec![key.into()];
        let request = WaitRequest { read_ts, read_keys, timeout_ms, ..Default::default() };
        self.coordinator.clone().wait(request).await.unwrap().into_inner()
    }

    fn entries(&self, log: &str) -> Vec<(Bytes, Bytes)> {
        let span =
            KeyRange::new(log_key::entry(log.as_bytes(), 1), log_key::counter(log.as_bytes()));
        self.node.wait(self.sdk.snapshot(Timestamp(self.now())).scan(span, 1000)).unwrap()
    }
}

#[test]
fn a_value_expires_for_every_reader_and_for_the_transaction_that_has_read_it() {
    let f = Fixture::new(&["m"]);
    let commit_ts = f.commit_ts(&f.begin(vec![expiring("a", 500)], vec![]));
    let deadline_ms = f.get("a").deadline_ms;
    assert_eq!(deadline_ms, Timestamp(commit_ts).physical_ms() + 500);
    let elsewhere = f.begin(vec![add("x")], vec![span("a", "b")]);
    let same_key = f.begin(vec![add("a"), add("y")], vec![span("a", "a\0")]);
    f.pass(deadline_ms);
    let newest = f.node.wait(f.sdk.snapshot(Timestamp::MAX).get("a")).unwrap();
    assert_eq!((f.get("a").value, newest), (None, None), "a read saw an expired value");
    for request in [elsewhere, same_key] {
        assert!(matches!(f.commit(&request), Ok(Outcome::Conflict(it)) if it.key == "a"));
    }
}

#[test]
fn a_transaction_across_ranges_adds_to_an_expiring_value_in_two_phases() {
    let f = Fixture::new(&["m"]);
    f.commit_ts(&f.begin(vec![expiring("a", 60_000)], vec![]));
    let deadline = f.get("a").deadline_ms;
    let both = OneShot::new().add("a", 1).add("x", 1).expires_in(SECOND);
    let applied = f.node.wait(f.sdk.apply(&both)).unwrap().unwrap();
    assert_eq!([applied.integer("a"), applied.integer("x")], [Some(2), Some(1)]);
    assert!(applied.state("x").unwrap().deadline.is_some());
    assert_eq!(f.get("a").deadline_ms, deadline);
    assert_eq!(f.get("x").deadline_ms, applied.commit_ts.physical_ms() + 1000);
}

#[test]
fn a_rust_transaction_cannot_renew_a_value_that_has_expired_since_it_read_it() {
    let f = Fixture::new(&[]);
    let db = Database::from(f.sdk.clone());
    for db in [db.clone(), db.pessimistic()] {
        f.node.wait(db.run(async |txn| txn.put_with_ttl("lock", "me", SECOND))).unwrap();
        let txn = f.node.wait(db.begin()).unwrap();
        assert!(f.node.wait(txn.get_for_update("lock")).unwrap().is_some());
        txn.put_with_ttl("lock", "me", SECOND).unwrap();
        f.pass(f.get("lock").deadline_ms);
        assert_eq!(f.get("lock").value, None);
        let outcome = f.node.wait(txn.commit());
        assert!(matches!(outcome, Err(ClientError::Conflict(_))), "an expired value was renewed");
    }
}

#[test]
fn bad_input_is_refused_and_changes_nothing() {
    let f = Fixture::new(&[]);
    f.put(log_key::counter(b"text"), "many");
    f.put(log_key::entry(b"used", 1), "mine");
    let counter = Change { key: log_key::counter(b"log"), action: Some(Action::Add(1)) };
    for (changes, expected) in [
        (vec![expiring("b", 0)], "CW-CLIENT-INVALID"),
        (vec![expiring("b", TTL_MS_MAX + 1)], "CW-CLIENT-INVALID"),
        (vec![append("log", "v"), counter], "CW-CLIENT-INVALID"),
        (vec![append("text", "v")], "CW-LOG-COUNTER"),
        (vec![append("used", "v")], "CW-LOG-ENTRY-TAKEN"),
    ] {
        let request = f.begin([vec![add("a")], changes].concat(), vec![]);
        assert_eq!(code(&f.commit(&request).unwrap_err()), expected);
    }
    assert_eq!(f.get("a").value, None);
    let nothing = WaitRequest { read_ts: f.now(), ..Default::default() };
    let refusal = f.node.wait(f.coordinator.clone().wait(nothing)).unwrap_err();
    assert_eq!(code(&refusal), "CW-CLIENT-INVALID");
}

#[test]
fn a_condition_fails_a_commit_without_a_conflict_and_a_value_may_have_the_largest_size() {
    let f = Fixture::new(&["m"]);
    let test = Some(condition::Test::AtLeast(1));
    let action = Some(Action::Expect(Condition { test, ..Default::default() }));
    let large = Some(Action::Put(vec![7; VALUE_BYTES_MAX].into()));
    let changes =
        vec![Change { key: "a".into(), action: large }, Change { key: "x".into(), action }];
    let outcome = f.commit(&f.begin(changes.clone(), vec![span("x", "y")]));
    assert!(matches!(outcome, Ok(Outcome::Unmet(Unmet { condition: 1, .. }))), "{outcome:?}");
    let request = f.begin(changes, vec![]);
    f.put("x", "1");
    f.commit_ts(&request);
    assert_eq!(f.get("a").value.unwrap().len(), VALUE_BYTES_MAX);
}

#[test]
fn appends_are_numbered_without_gaps_however_their_log_is_divided() {
    // The second bound lies between the counter and the entries, and the third among the later entries.
    for bounds in [&[][..], &["log\x7f"], &["b", "log\x15\x05", "x"]] {
        let f = Fixture::new(bounds);
        let first = f.begin(vec![append("log", "a"), add("z"), append("log", "b")], vec![]);
        assert_eq!(numbers(f.commit(&first)), [1, 2]);
        let requests: Vec<CommitRequest> = (0..12)
            .map(|at| match at % 3 {
                0 => f.begin(vec![append("log", "c")], vec![]),
                1 => f.begin(vec![append("log", "c"), add("a")], vec![]),
                _ => f.begin(vec![append("log", "c")], vec![span("y", "yy")]),
            })
            .collect();
        let commit = async |it: &CommitRequest| f.coordinator.clone().commit(it.clone()).await;
        let responses = f.node.wait(join_all(requests.iter().map(commit)));
        let mut order: Vec<(u64, Vec<u64>)> = Vec::new();
        for response in responses {
            let Some(Outcome::Committed(it)) = response.unwrap().into_inner().outcome else {
                panic!()
            };
            order.push((it.commit_ts, it.numbers));
        }
        order.sort_unstable();
        assert!(order.into_iter().flat_map(|(_, numbers)| numbers).eq(3..=14), "{bounds:?}");
        assert_eq!(numbers(f.commit(&first)), [1, 2], "a repeat has other numbers");
        let keys = f.entries("log").into_iter().map(|(key, _)| key);
        assert!(keys.eq((1..=14).map(|number| log_key::entry(b"log", number))), "{bounds:?}");
    }
}

#[test]
fn a_wait_ends_at_a_change_or_a_deadline_and_otherwise_returns_a_newer_timestamp() {
    let f = Fixture::new(&["m"]);
    let read_ts = f.now();
    let idle = f.node.wait(f.wait_for("a", read_ts, 1500));
    assert!(!idle.changed && idle.read_ts > read_ts);

    let across = OneShot::new().put("a", "1").put("x", "1");
    let later = async {
        f.wait_for("other", read_ts, 1000).await;
        f.sdk.apply(&across).await.unwrap().unwrap()
    };
    let (woken, _) = f.node.wait(join(f.wait_for("a", idle.read_ts, 5000), later));
    assert!(woken.changed, "a waiter missed a change");
    assert!(f.node.wait(f.wait_for("x", read_ts, 1)).changed);

    f.commit_ts(&f.begin(vec![expiring("b", 700)], vec![]));
    let deadline_ms = f.get("b").deadline_ms;
    assert!(f.node.wait(f.wait_for("b", f.now(), 5000)).changed, "a waiter missed an expiry");
    let late_ms = Timestamp(f.now()).physical_ms().checked_sub(deadline_ms);
    assert!(late_ms.is_some_and(|it| it < 200), "a waiter missed an expiry: {late_ms:?}");
}

#[test]
fn a_rust_consumer_handles_each_entry_of_a_log_once() {
    let f = Fixture::new(&["m"]);
    let db = Database::from(f.sdk.clone()).serializable();
    let consume = async || {
        let next = db.run(async |txn| {
            let done = txn.get("position").await?.map_or(0, |it| u64::from(it[0]));
            let Some(value) = txn.get(log_key::entry(b"log", done + 1)).await? else {
                return txn.wait();
            };
            txn.put("position", [done as u8 + 1])?;
            Ok::<_, ClientError>(value)
        });
        next.await.unwrap()
    };
    let produce = async {
        let mut numbers = Vec::new();
        for value in ["a", "b", "c"] {
            f.wait_for("other", f.sdk.timestamp().await.unwrap().get(), 300).await;
            let entry = db.run(async |txn| txn.put("total", value).and(txn.append("log", value)));
            numbers.extend(entry.await.unwrap().number());
        }
        numbers
    };
    let (mut handled, numbers) =
        f.node.wait(join(join_all([consume(), consume(), consume()]), produce));
    handled.sort_unstable();
    assert_eq!((handled, numbers), (["a", "b", "c"].map(Bytes::from).to_vec(), vec![1, 2, 3]));
    let limited = db.with_timeout(SECOND);
    let idle = limited.run(async |txn| txn.get("none").await?.map_or_else(|| txn.wait(), Ok));
    assert!(matches!(f.node.wait(idle), Err(ClientError::Timeout { .. })));
}
