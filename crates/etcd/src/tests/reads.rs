//! Requests that write nothing, while the head changes its leader or splits.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_engine::{DiskSpace, Engine, EngineError, EngineSnapshot, MemoryEngine};
use cribwork_namespace::{Request, keys};
use cribwork_proto::etcd::cribwork::relay::Revoke;
use cribwork_proto::etcd::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest};
use cribwork_types::{Cf, KeyRange, WriteBatch};
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::runtime::Builder;

use super::harness::{Cluster, HEAD, list, put};

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_serves_no_read() {
    let cluster = Cluster::start().await;
    cluster.fail_over().await.call(put("a")).await.unwrap();
    let read = cluster.clients[0].call(list()).await;
    assert!(read.is_err(), "a read missed an acknowledged write: {read:?}");
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_answers_no_write_that_changes_nothing() {
    let cluster = Cluster::start().await;
    cluster.clients[0].call(put("a")).await.unwrap();
    cluster.fail_over().await.call(put("b")).await.unwrap();
    let delete = Request::Delete(DeleteRangeRequest { key: "b".into(), ..Default::default() });
    let deleted = cluster.clients[0].call(delete).await;
    assert!(deleted.is_err(), "a deletion succeeded and left its key: {deleted:?}");
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_keeps_no_lease_alive() {
    let cluster = Cluster::start().await;
    cluster.clients[0].call(Request::Grant(LeaseGrantRequest { id: 1, ttl: 60 })).await.unwrap();
    cluster.fail_over().await.call(Request::Revoke(Revoke { id: 1 })).await.unwrap();
    let renewed = cluster.clients[0].call(Request::KeepAlive(1)).await;
    assert!(renewed.is_err(), "a revoked lease was kept alive: {renewed:?}");
}

/// A lease read takes its snapshot before its descriptor. Here the first write and the first split come in between.
#[test]
fn a_read_that_stalls_during_the_first_split_is_repeated() {
    let tokio =
        Arc::new(Builder::new_current_thread().enable_time().start_paused(true).build().unwrap());
    let engine = Arc::new(StallingEngine { inner: MemoryEngine::new(), stall: Mutex::default() });
    let cluster = tokio.block_on(Cluster::start_over(engine.clone()));
    let (others, writer) = (tokio.clone(), cluster.clients[0].clone());
    *engine.stall.lock() = Some(Box::new(move || {
        others.block_on(async {
            writer.call(put("a")).await.unwrap();
            let newest = writer.state().await.unwrap().newest.unwrap();
            writer.parts().splitter.split(HEAD, keys::log(&writer.name, newest)).await.unwrap();
            writer.state().await.unwrap();
        });
    }));
    // The first poll is outside `block_on`, so that the stall can run the other tasks.
    let _entered = tokio.enter();
    let mut read = pin!(cluster.clients[0].call(list()));
    let first_poll = read.as_mut().now_or_never();
    assert!(engine.stall.lock().is_none(), "the read did not stall");
    let answer = first_poll.unwrap_or_else(|| tokio.block_on(read));
    assert_eq!(answer.map(|it| it.revision), Ok(2), "a read reported an intact head as lost");
}

/// Runs `stall` between taking the next snapshot and returning it.
struct StallingEngine {
    inner: Arc<MemoryEngine>,
    stall: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl Engine for StallingEngine {
    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        let (snapshot, stall) = (self.inner.snapshot(), self.stall.lock().take());
        if let Some(stall) = stall {
            stall();
        }
        snapshot
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.inner.write(batch)
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.inner.sync()
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.inner.flush()
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.inner.get(cf, key)
    }

    fn approximate_size_bytes(&self, cf: Cf, range: &KeyRange) -> u64 {
        self.inner.approximate_size_bytes(cf, range)
    }

    fn used_bytes(&self) -> u64 {
        self.inner.used_bytes()
    }

    fn disk_space(&self) -> DiskSpace {
        self.inner.disk_space()
    }
}
