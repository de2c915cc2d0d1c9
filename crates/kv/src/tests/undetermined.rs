//! Writes whose outcome is undetermined.

use std::pin::pin;
use std::time::Duration;

use cribwork_proto::kvrpcpb::*;
use cribwork_testkit::wait_for;
use cribwork_types::RuntimeExt;

use crate::UNDETERMINED;
use crate::testing::{LOW, Node};

/// A write that timed out may still be in the log. Until its outcome is known, no command may be evaluated on its keys.
/// Here a compare-and-swap would find the old value, succeed, and then overwrite the earlier write.
#[tokio::test(start_paused = true)]
async fn latches_of_an_undetermined_write_are_held_until_its_outcome_is_known() {
    let (nodes, network) = Node::three(Duration::from_millis(250)).await;
    let node = &nodes[0];
    let pair = |key: &'static str, value: &'static str| KvPair {
        key: key.into(),
        value: value.into(),
        ..Default::default()
    };
    let first = RawBatchPutRequest {
        context: node.context(LOW),
        pairs: vec![pair("k", "first"), pair("evidence", "first")],
        for_cas: true,
        ..Default::default()
    };
    // Waits until the leader has committed its no-op and holds the lease.
    let warm = RawPutRequest { context: node.context(LOW), key: "a".into(), ..Default::default() };
    let is_written = async || node.call(warm.clone()).await == RawPutResponse::default();
    wait_for("a first write", async || is_written().await.then_some(())).await;

    network.cut(true);
    let lost = node.call(first).await;
    assert!(lost.error.starts_with(UNDETERMINED), "{lost:?}");
    let mut taken = pin!(node.hold_raw_latch(b"k"));
    assert!(
        futures::poll!(taken.as_mut()).is_pending(),
        "an undetermined write released its latches"
    );
    let second = node.call(RawCasRequest {
        context: node.context(LOW),
        key: "k".into(),
        value: "second".into(),
        previous_not_exist: true,
        ..Default::default()
    });
    let mut second = pin!(second);
    assert!(futures::poll!(second.as_mut()).is_pending());
    network.cut(false);
    let runtime = &node.service.scheduler.runtime;
    drop(runtime.timeout(Duration::from_secs(20), taken).await.expect("the outcome becomes known"));
    let second = second.await;
    if second.region_error.is_some() || !second.error.is_empty() {
        return; // Another store leads now: the swap did not take place.
    }
    let get = async |key: &'static str| {
        let context = node.context(LOW);
        let request = RawGetRequest { context, key: key.into(), ..Default::default() };
        node.call(request).await
    };
    let (value, evidence) = (get("k").await, get("evidence").await);
    assert!(value.region_error.is_none() && evidence.region_error.is_none());
    assert_eq!(second.succeed, evidence.not_found, "the first write came first, or never");
    let expected = if second.succeed { "second" } else { "first" };
    assert_eq!(value.value, expected);
}
