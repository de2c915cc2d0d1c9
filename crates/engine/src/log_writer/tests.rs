//! Group commit over an in-memory engine whose syncs can be blocked and failed.

use std::future::Future;
use std::task::{Context, Waker};

use cribwork_testkit::{TestRuntime, TestRuntimeOptions, wait_until, wait_until_blocking};
use cribwork_types::Cf;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;

use super::*;
use crate::MemoryEngine;
use crate::testing::{HookedEngine, Operation};

type Results = Arc<Mutex<Vec<(u32, Result<(), EngineError>)>>>;

struct Fixture {
    engine: Arc<HookedEngine>,
    memory: Arc<MemoryEngine>,
    writer: LogWriter,
    metrics: LogWriterMetrics,
    registry: Registry,
    fatal: Arc<Mutex<Vec<EngineError>>>,
    results: Results,
}

fn start(options: LogWriterOptions) -> Fixture {
    let memory = MemoryEngine::new();
    let engine = HookedEngine::new(memory.clone());
    let mut registry = Registry::default();
    let metrics = LogWriterMetrics::register(&mut registry);
    let fatal: Arc<Mutex<Vec<EngineError>>> = Arc::default();
    let on_fatal = {
        let fatal = Arc::clone(&fatal);
        Arc::new(move |error| fatal.lock().push(error))
    };
    let runtime = TestRuntime::with_options(TestRuntimeOptions {
        worker_threads: true,
        ..Default::default()
    });
    let writer =
        LogWriter::start(Arc::clone(&engine) as _, runtime, options, metrics.clone(), on_fatal);
    let results = Arc::default();
    Fixture { engine, writer, metrics, registry, fatal, results, memory }
}

impl Fixture {
    fn write(&self, number: u32, sync: bool) -> LogWrite {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raft, number.to_be_bytes().to_vec(), "data");
        let results = Arc::clone(&self.results);
        let done = Box::new(move |result| results.lock().push((number, result)));
        LogWrite { batch, sync, done }
    }

    async fn append(&self, number: u32) {
        self.writer.append(self.write(number, true)).await.unwrap();
    }

    /// Blocks syncs, and waits until append 0 is blocked in its sync.
    async fn block_first_sync(&self) {
        self.engine.block_syncs();
        self.append(0).await;
        wait_until("the sync is blocked", || self.engine.blocked_syncs() > 0).await;
    }

    fn writes_and_syncs(&self) -> (usize, usize) {
        (self.engine.writes(), self.engine.syncs())
    }

    fn is_durable(&self, number: u32) -> bool {
        let crashed = self.memory.crash();
        crashed.get(Cf::Raft, &number.to_be_bytes()).unwrap().is_some()
    }
}

fn poll_once<T>(future: std::pin::Pin<&mut impl Future<Output = T>>) -> Option<T> {
    match future.poll(&mut Context::from_waker(Waker::noop())) {
        std::task::Poll::Ready(value) => Some(value),
        std::task::Poll::Pending => None,
    }
}

#[tokio::test]
async fn appends_queued_during_a_sync_share_the_next_sync() {
    let fixture = start(LogWriterOptions::default());
    fixture.block_first_sync().await;
    for number in 1..=100 {
        fixture.append(number).await;
    }
    assert!(
        fixture.results.lock().is_empty() && !fixture.is_durable(0),
        "nothing before the fsync"
    );
    fixture.engine.unblock_syncs();
    fixture.writer.barrier().await.unwrap();

    let expected: Vec<_> = (0..=100).map(|number| (number, Ok(()))).collect();
    assert_eq!(*fixture.results.lock(), expected, "each once, in order");
    assert!((0..=100).all(|number| fixture.is_durable(number)));
    let (writes, syncs) = fixture.writes_and_syncs();
    // The barrier may or may not have been in time for the second group.
    assert!(writes == 2 && syncs <= 3, "{writes} writes, {syncs} syncs");

    assert_eq!(fixture.metrics.appends.get(), 102);
    assert_eq!(fixture.metrics.batches.get(), 2);
    assert_eq!(fixture.metrics.fsyncs.get(), syncs as u64);
    assert_eq!(fixture.metrics.bytes.get(), 101 * 8);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &fixture.registry).unwrap();
    assert!(text.contains("cribwork_log_appends_total 102"), "{text}");
    assert!(text.contains(&format!("cribwork_log_fsync_seconds_count {syncs}")), "{text}");
}

#[tokio::test]
async fn a_failed_sync_is_fatal_once_and_never_retried() {
    let fixture = start(LogWriterOptions::default());
    fixture.block_first_sync().await;
    fixture.append(1).await;
    fixture.append(2).await;
    let failure = EngineError::Io { what: "sync", detail: "EIO".into() };
    let injected = failure.clone();
    fixture.engine.set_hook(move |operation| match operation {
        Operation::Sync => Err(injected.clone()),
        _ => Ok(()),
    });
    fixture.engine.unblock_syncs();
    let late = fixture.writer.barrier().await.unwrap_err();
    fixture.writer.close().await;

    let stopped = failure.stopped();
    assert_eq!(late, stopped);
    assert_eq!(*fixture.fatal.lock(), std::slice::from_ref(&failure));
    let expected = [(0, Err(failure)), (1, Err(stopped.clone())), (2, Err(stopped.clone()))];
    assert_eq!(*fixture.results.lock(), expected);
    let error = fixture.writer.append(fixture.write(3, true)).await.unwrap_err();
    assert_eq!(error, stopped);
    assert_eq!(fixture.results.lock().last(), Some(&(3, Err(stopped))));
    assert_eq!(fixture.writes_and_syncs(), (1, 1), "neither the batch nor a later one was tried");
}

#[tokio::test]
async fn a_sync_that_does_not_end_is_known_to_be_slow() {
    let fixture = start(LogWriterOptions::default());
    fixture.block_first_sync().await;
    let later = Duration::from_secs(3600);
    let took = fixture.writer.sync_time(later);
    assert!(took > Some(later / 2), "{took:?}");
    fixture.engine.unblock_syncs();
    fixture.writer.barrier().await.unwrap();
    assert_eq!(fixture.writer.sync_time(later), None, "nothing was synced lately");
}

#[tokio::test]
async fn appends_wait_while_the_queue_is_full() {
    let count = LogWriterOptions { queue_max: 2, ..Default::default() };
    let bytes = LogWriterOptions { queue_bytes_max: 16, ..Default::default() };
    for options in [count, bytes] {
        let fixture = start(options);
        fixture.block_first_sync().await;
        fixture.append(1).await;
        fixture.append(2).await;
        let mut third = pin!(fixture.writer.append(fixture.write(3, true)));
        assert!(poll_once(third.as_mut()).is_none(), "two wait already");
        fixture.engine.unblock_syncs();
        third.await.unwrap();
        fixture.writer.barrier().await.unwrap();
        assert_eq!(fixture.results.lock().len(), 4);
    }
}

#[tokio::test]
async fn one_append_may_pass_the_byte_bounds() {
    let options = LogWriterOptions { queue_bytes_max: 1, batch_bytes_max: 1, ..Default::default() };
    let fixture = start(options);
    fixture.append(1).await;
    fixture.append(2).await;
    fixture.writer.barrier().await.unwrap();
    assert!(fixture.is_durable(2));
    assert_eq!(fixture.writes_and_syncs().0, 2, "each filled a batch alone");
}

#[tokio::test]
async fn unsynced_appends_cost_no_fsync_and_a_barrier_makes_them_durable() {
    let fixture = start(LogWriterOptions::default());
    let (sender, receiver) = oneshot::channel();
    let mut write = fixture.write(1, false);
    write.done = Box::new(move |result| sender.send(result).unwrap());
    fixture.writer.append(write).await.unwrap();
    receiver.await.unwrap().unwrap();
    assert_eq!(fixture.writes_and_syncs(), (1, 0));
    assert!(!fixture.is_durable(1));
    fixture.writer.barrier().await.unwrap();
    assert_eq!(fixture.writes_and_syncs(), (1, 1));
    assert!(fixture.is_durable(1));
}

#[tokio::test]
async fn close_finishes_what_was_queued_and_refuses_the_rest() {
    let fixture = start(LogWriterOptions::default());
    fixture.block_first_sync().await;
    fixture.append(1).await;
    let mut close = pin!(fixture.writer.close());
    assert!(poll_once(close.as_mut()).is_none());
    let refused = fixture.writer.append(fixture.write(2, true)).await.unwrap_err();
    assert_eq!(refused, EngineError::Closed);
    fixture.engine.unblock_syncs();
    close.await;
    let expected = [(2, Err(EngineError::Closed)), (0, Ok(())), (1, Ok(()))];
    assert_eq!(*fixture.results.lock(), expected);
    assert!(fixture.is_durable(1) && fixture.fatal.lock().is_empty());
}

#[tokio::test]
async fn dropping_the_last_handle_stops_the_worker() {
    let Fixture { engine, writer, .. } = start(LogWriterOptions::default());
    let clone = writer.clone();
    drop(writer);
    clone.barrier().await.unwrap();
    drop(clone);
    wait_until_blocking("the worker releases the engine", || Arc::strong_count(&engine) == 1);
}

/// Otherwise each callback that wakes a task would cost a system call.
#[tokio::test]
async fn callbacks_run_on_the_node_runtime() {
    let fixture = start(LogWriterOptions::default());
    let (sender, receiver) = oneshot::channel();
    let mut write = fixture.write(1, true);
    write.done = Box::new(move |_| sender.send(std::thread::current().id()).unwrap());
    fixture.writer.append(write).await.unwrap();
    assert_eq!(receiver.await.unwrap(), std::thread::current().id());
}

#[tokio::test]
async fn a_panicking_callback_is_fatal() {
    let fixture = start(LogWriterOptions::default());
    let mut write = fixture.write(1, true);
    write.done = Box::new(|_| panic!("a bug in a callback"));
    fixture.writer.append(write).await.unwrap();
    fixture.writer.close().await;
    assert_eq!(fixture.fatal.lock().len(), 1);
    let error = fixture.writer.barrier().await.unwrap_err();
    assert!(matches!(error, EngineError::Stopped { .. }), "{error}");
}

#[tokio::test]
async fn the_next_sync_is_one_that_begins_later() {
    let fixture = start(LogWriterOptions::default());
    fixture.block_first_sync().await;
    let mut next = fixture.writer.next_sync();
    fixture.engine.unblock_syncs();
    wait_until("the first callback", || fixture.results.lock().len() == 1).await;
    assert!(next.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    fixture.append(1).await;
    next.await;
    assert!(fixture.is_durable(1));
}

#[tokio::test]
async fn under_full_pressure_appends_are_slowed_and_direct_writers_wait() {
    let fixture = start(LogWriterOptions::default());
    fixture.engine.set_write_pressure(1.0);
    let mut waiting = pin!(fixture.writer.wait_for_compaction());
    assert!(waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raft, "key", vec![0; 64 << 10]);
    fixture.writer.write_durable(batch).await.unwrap();
    wait_until("a pause", || fixture.writer.handle.shared.times.throttled.get() > 0.0).await;
    fixture.engine.set_write_pressure(0.0);
    waiting.await;
}

#[tokio::test]
async fn an_append_is_durable_when_it_is_acknowledged() {
    let fixture = start(LogWriterOptions::default());
    let (memory, (crash, crashed)) = (fixture.memory.clone(), oneshot::channel());
    let done = Box::new(move |result: Result<(), EngineError>| {
        drop(crash.send(result.map(|()| memory.crash())))
    });
    fixture.writer.append(LogWrite { done, ..fixture.write(1, true) }).await.unwrap();
    let row = crashed.await.unwrap().unwrap().get(Cf::Raft, &1_u32.to_be_bytes()).unwrap();
    assert!(row.is_some(), "an acknowledged append was lost in a crash");
}
