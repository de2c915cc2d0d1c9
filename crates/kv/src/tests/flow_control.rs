//! High write pressure: new data is paced or refused, and other requests are served.

use std::pin::pin;
use std::time::Duration;

use cribwork_proto::kvrpcpb::*;
use cribwork_testkit::wait_for;
use tokio::time::{Instant, timeout};

use crate::testing::{LOW, Node};

#[tokio::test(start_paused = true)]
async fn high_pressure_refuses_only_new_data_and_only_while_it_lasts() {
    let node = Node::single().await;
    let put = |bytes: usize| RawPutRequest {
        context: node.context(LOW),
        key: "k".into(),
        value: vec![0; bytes].into(),
        ..Default::default()
    };
    // At this pressure, the first write uses up 48 s.
    node.engine.set_write_pressure(0.95);
    assert_eq!(node.call(put(6 << 20)).await, RawPutResponse::default());
    let refused = node.call(put(8 << 10)).await.region_error.and_then(|error| error.server_is_busy);
    assert!(refused.unwrap().reason.contains("compaction"));
    let get = RawGetRequest { context: node.context(LOW), key: "k".into(), ..Default::default() };
    assert_eq!(node.call(get).await.value.len(), 6 << 20);
    let delete =
        RawDeleteRequest { context: node.context(LOW), key: "k".into(), ..Default::default() };
    assert_eq!(node.call(delete).await, RawDeleteResponse::default());
    assert_eq!(node.call(put(1)).await, RawPutResponse::default(), "a small write passes");

    node.engine.set_write_pressure(0.0);
    let is_accepted = async || node.call(put(8 << 10)).await.region_error.is_none().then_some(());
    wait_for("writes to be accepted", is_accepted).await;
}

#[tokio::test(start_paused = true)]
async fn a_paced_write_runs_as_soon_as_the_pressure_falls() {
    let node = Node::single().await;
    let put = |bytes: usize| RawPutRequest {
        context: node.context(LOW),
        key: "k".into(),
        value: vec![0; bytes].into(),
        ..Default::default()
    };
    // At this pressure, the first write uses up 0.9 s.
    node.engine.set_write_pressure(0.95);
    node.call(put(115 << 10)).await;
    let (mut paced, begun) = (pin!(node.call(put(8 << 10))), Instant::now());
    assert!(timeout(Duration::from_millis(200), &mut paced).await.is_err());
    node.engine.set_write_pressure(0.5);
    assert_eq!(paced.await, RawPutResponse::default());
    assert!(begun.elapsed() < Duration::from_millis(350), "{:?}", begun.elapsed());
}
