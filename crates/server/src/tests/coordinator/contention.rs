//! Every transaction gets its turn.

use std::cell::Cell;
use std::pin::pin;

use cribwork_client::{Isolation, TransactOptions, TransactionOptions};
use futures::future::{Either, select};
use tokio::time::Instant;

use super::*;

/// How long the function of a long transaction takes. It is far longer than the pause between two short ones.
const LONG: Duration = Duration::from_millis(300);
const PAUSE: Duration = Duration::from_millis(7);

impl Fixture {
    /// Lets `time` pass on the paused clock. It stands for the work of a transaction's function, or for idle time.
    async fn spend(&self, time: Duration) {
        self.node.node().state().runtime.sleep(time).await;
    }

    /// Runs `long` while short transactions change accounts in two ranges. Returns the longest time that one took.
    fn beside_transfers(&self, long: impl Future<Output = ()>) -> Duration {
        let longest = Cell::new(Duration::ZERO);
        let transfers = async {
            for number in 0..=i32::MAX {
                let begun = Instant::now();
                let transfer =
                    OneShot::new().add(format!("c{number}"), -1).add(format!("x{number}"), 1);
                self.sdk.apply(&transfer).await.unwrap().unwrap();
                longest.set(begun.elapsed().max(longest.get()));
                self.spend(PAUSE).await;
            }
        };
        let is_done = self
            .node
            .wait(async { matches!(select(pin!(long), pin!(transfers)).await, Either::Left(_)) });
        assert!(is_done);
        longest.get()
    }

    /// One run of a long transaction that reads all accounts.
    async fn run_long(&self, ticket: Option<Ticket>) -> Outcome {
        let mut node = self.coordinator.clone();
        let scans = vec![Scan { span: Some(span("c", "y")), ..Default::default() }];
        let read = node.read(ReadRequest { scans, ..Default::default() }).await.unwrap();
        let read_ts = read.into_inner().read_ts;
        self.spend(LONG).await;
        let request = CommitRequest {
            read_ts,
            id: u128::from(read_ts).to_be_bytes().to_vec().into(),
            read_spans: vec![span("c", "y")],
            changes: vec![add("a")],
            ticket,
            ..Default::default()
        };
        node.commit(request).await.unwrap().into_inner().outcome.unwrap()
    }
}

#[test]
fn a_long_transaction_commits_in_its_third_run_beside_short_ones() {
    let f = Fixture::new(&["b", "m"]);
    let longest = f.beside_transfers(async {
        let mut ticket = None;
        for is_reserved in [false, true] {
            let outcome = f.run_long(ticket).await;
            let Outcome::Conflict(conflict) = outcome else { panic!("{outcome:?}") };
            ticket = conflict.ticket;
            assert_eq!(ticket.unwrap().is_reserved, is_reserved);
        }
        let outcome = f.run_long(ticket).await;
        assert!(matches!(outcome, Outcome::Committed(_)), "a long transaction starves");
        f.spend(LONG).await;
    });
    assert!(longest < LONG + LONG / 4, "writers waited beyond the commit: {longest:?}");
}

#[test]
fn so_does_one_of_the_rust_client() {
    let f = Fixture::new(&["b", "m"]);
    let transaction =
        TransactionOptions { isolation: Isolation::Serializable, ..Default::default() };
    let options = TransactOptions { attempts_max: 3, transaction, ..Default::default() };
    let longest = f.beside_transfers(async {
        let f = &f;
        let done = f.sdk.transact(options, |transaction| async move {
            let rows = transaction.scan(KeyRange::new("c", "y"), 10_000).await?;
            f.spend(LONG).await;
            transaction.put("a", rows.len().to_string())
        });
        assert_eq!(done.await.unwrap().retries, 2);
        f.spend(LONG).await;
    });
    assert!(longest < LONG + LONG / 4, "writers waited beyond the commit: {longest:?}");
}

#[test]
fn the_reservation_of_a_caller_that_gives_up_lapses() {
    let f = Fixture::new(&["b", "m"]);
    let longest = f.beside_transfers(async {
        let Outcome::Conflict(first) = f.run_long(None).await else { panic!("no conflict") };
        f.run_long(first.ticket).await;
        f.spend(10 * LONG).await;
    });
    assert!((LONG..3 * LONG).contains(&longest), "{longest:?}");
}

/// Reserves the accounts for at least twice [`LONG`], and returns the ticket.
async fn reserve(f: &Fixture) -> Option<Ticket> {
    let mut ticket = None;
    for _ in 0..2 {
        let change = async {
            f.spend(PAUSE).await;
            f.sdk.apply(&OneShot::new().add("c", 1)).await.unwrap().unwrap();
        };
        let (outcome, ()) = tokio::join!(f.run_long(ticket), change);
        let Outcome::Conflict(conflict) = outcome else { panic!("{outcome:?}") };
        ticket = conflict.ticket;
    }
    ticket
}

#[test]
fn a_writer_holds_no_lock_while_it_waits_for_a_reservation() {
    let f = Fixture::new(&["b"]);
    f.node.wait(async {
        let ticket = reserve(&f).await;
        // The long transaction writes `a` too, but has not reserved `a0`.
        let both = OneShot::new().add("a0", 1).add("d", 1);
        let bystander = async {
            f.spend(PAUSE).await;
            let begun = Instant::now();
            f.sdk.apply(&OneShot::new().add("a0", 1)).await.unwrap().unwrap();
            begun.elapsed()
        };
        let (outcome, waiter, took) =
            tokio::join!(f.run_long(ticket), f.sdk.apply(&both), bystander);
        assert!(took < LONG / 4, "a waiting writer held up another key for {took:?}");
        let Outcome::Committed(long) = outcome else { panic!("{outcome:?}") };
        assert!(waiter.unwrap().unwrap().commit_ts.get() > long.commit_ts);
    });
}

#[test]
fn a_reservation_holds_and_ends_after_a_split() {
    let f = Fixture::new(&["b"]);
    f.node.wait(async {
        let ticket = reserve(&f).await;
        f.sdk.split(["b5"]).await.unwrap();
        let begun = Instant::now();
        let write = OneShot::new().add("d", 1);
        let (outcome, written) = tokio::join!(f.run_long(ticket), f.sdk.apply(&write));
        assert!(matches!(outcome, Outcome::Committed(_)) && written.is_ok(), "{outcome:?}");
        assert!(begun.elapsed() < LONG + LONG / 4, "a writer waited beyond the commit");
    });
}

#[test]
fn a_ticket_from_the_future_is_refused() {
    let f = Fixture::new(&[]);
    let request = f.begin(vec![add("a")], vec![]);
    for first_read_ts in [0, request.read_ts + 1] {
        let ticket = Some(Ticket { first_read_ts, is_reserved: false });
        let refusal = f.commit(&CommitRequest { ticket, ..request.clone() }).unwrap_err();
        assert_eq!(code(&refusal), "CW-CLIENT-INVALID");
    }
    assert_eq!(f.get("a").value, None);
}

#[test]
fn a_conflict_on_a_key_that_was_read_and_changed_is_counted() {
    let f = Fixture::new(&[]);
    let request = CommitRequest { read_keys: vec!["a".into()], ..f.begin(vec![add("a")], vec![]) };
    f.put("a", "1");
    let unmet = f.node.wait(f.sdk.apply(&OneShot::new().expect_absent("a"))).unwrap();
    assert!(unmet.is_err());
    assert!(matches!(f.commit(&request).unwrap(), Outcome::Conflict(_)));
    assert_eq!(f.node.node().kv().unwrap().conflicts(), 1);
}
