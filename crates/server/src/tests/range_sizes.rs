//! Size estimates while the disk is slow.

use std::sync::{Arc, mpsc};

use cribwork_engine::{Engine, MemoryEngine};
use cribwork_runtime::{TokioRuntime, tokio_runtime};
use cribwork_testkit::wait_until_blocking;
use cribwork_types::{Cf, RuntimeExt, WriteBatch, key};
use cribwork_workers::range_sizes::RangeSizes;
use futures::FutureExt;

use super::harness::TestNode;

/// More than the blocking pool runs at once.
const STALLED_JOBS: usize = 100;

#[test]
fn a_late_estimate_blocks_no_task_and_is_still_reported() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::alone(dir.path(), 1);
    let multi = node.node().multi().unwrap().clone();
    let replica = multi.replica_for_key(&key::encode(b"k")).unwrap();
    let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
    batch.put(Cf::Raw, "k", vec![0; 2 << 20]);
    engine.write(&batch).unwrap();

    let tokio = tokio_runtime(2).unwrap();
    let runtime = Arc::new(TokioRuntime::new(tokio.handle().clone()));
    let (releases, waits): (Vec<_>, Vec<_>) =
        (0..STALLED_JOBS).map(|_| mpsc::channel::<()>()).unzip();
    for released in waits {
        // The first poll starts the job if the pool has room.
        assert_eq!(runtime.blocking(move || released.recv()).now_or_never(), None);
    }
    let sizes = RangeSizes::new(engine, runtime);
    tokio.block_on(sizes.refresh(&multi, u64::MAX));
    assert!(sizes.refresh_one(&replica).now_or_never().is_none());
    assert_eq!(sizes.known(&replica.descriptor()), None, "the estimates wait for the pool");

    drop(releases);
    wait_until_blocking("the report", || sizes.take_changed().contains(&replica.range_id()));
    assert!(tokio.block_on(sizes.refresh_one(&replica)).unwrap().bytes >= 2 << 20);
    drop((multi, replica));
    node.shutdown();
}
