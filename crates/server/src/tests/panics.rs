//! A panic in a node's task.

use std::time::Duration;

use futures::FutureExt;

use super::harness::TestNode;

#[test]
fn a_panic_stops_the_node_unless_its_task_serves_a_request() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 1);
    let (state, failed) = (node.node().state(), || node.node().failed().now_or_never().is_some());
    let run_tasks = || state.runtime.sleep(Duration::from_secs(1));
    node.wait(async {
        state.runtime.spawn_request(Box::pin(async { panic!("on purpose") }));
        run_tasks().await;
        assert!(!failed() && state.readiness().is_ok(), "one request stopped the node");

        state.runtime.spawn(Box::pin(async { panic!("on purpose") }));
        run_tasks().await;
        assert!(
            failed() && state.readiness().is_err(),
            "the node went on without one of its tasks"
        );
    });
    assert!(state.stop.is_cancelled());
    assert_eq!(node.node().multi().unwrap().replicas().len(), 0);
}
