//! The subscriptions of a client's waiters.

use std::sync::Arc;

use cribwork_testkit::TestRuntime;
use cribwork_types::StoreId;

use crate::routing::subscriptions::{Signal, Subscriptions};

#[tokio::test]
async fn a_failed_poll_makes_the_waiters_of_its_store_register_again() {
    let subscriptions = Subscriptions::default();
    let runtime = TestRuntime::new();
    let [(lost, named), (other, _)] = [1, 2].map(|store| {
        let signal = Arc::<Signal>::default();
        let (_, id) = subscriptions.begin(&signal, &*runtime);
        (signal, subscriptions.accepted(id, StoreId(store), 1).unwrap())
    });
    subscriptions.lose(named);
    let are_lost = [lost, other].map(|signal| signal.news.lock().is_lost);
    assert_eq!(are_lost, [true, false], "a waiter sleeps without a subscription");
    assert!(subscriptions.next_poll(named).is_none());
}
