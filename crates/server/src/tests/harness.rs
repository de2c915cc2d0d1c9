//! Starts and stops nodes for tests.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::{Engine, EngineOptions, MemoryEngine};
use cribwork_rpc::ServerError;
use cribwork_runtime::{TokioRuntime, tokio_runtime};
use cribwork_testkit::{
    ClockOverride, TestRuntime, wait_for, wait_until_blocking, wait_until_within,
};
use cribwork_types::Timestamp;
use tokio::runtime::Builder;

use super::loopback::Loopback;
use crate::{Config, Node, NodeOptions, RunningNode};

/// Sleeps at least this long are pauses of background workers, not timeouts.
const LONG_PAUSE: Duration = Duration::from_secs(45);
/// Only a test that hangs waits so long in real time, which also passes while other tests have the CPU and the disk.
const HANG_LIMIT: Duration = Duration::from_secs(60);
/// A busy machine can stall a node for seconds. On a real clock, that must not start an election or abort a transfer.
const STALL_MAX: Duration = Duration::from_secs(5);

/// A node and the threads that run it.
pub(crate) struct TestNode {
    runtime: tokio::runtime::Runtime,
    workers: TokioRuntime,
    /// `None` on a paused clock.
    clock: Option<Arc<ClockOverride<TokioRuntime>>>,
    node: Option<RunningNode>,
}

/// Settings for a small node at `dir`.
pub(crate) fn config(dir: &Path) -> Config {
    Config {
        data_dir: dir.to_owned(),
        listen: "127.0.0.1:0".to_owned(),
        http: "127.0.0.1:0".to_owned(),
        engine: EngineOptions::small().into(),
        ..Config::default()
    }
}

/// Addresses that were free a moment ago, for nodes that must know each other before they start.
pub(crate) fn free_addresses(count: usize) -> Vec<String> {
    (0..count).map(|_| cribwork_testkit::free_address()).collect()
}

impl TestNode {
    /// Starts a node. The store of an earlier one in this process may still be closing.
    pub(crate) fn start(config: &Config) -> Self {
        Self::start_ahead(config, Duration::ZERO)
    }

    /// As [`TestNode::start`], with a wall clock that is `ahead` of the machine's from the beginning.
    pub(crate) fn start_ahead(config: &Config, ahead: Duration) -> Self {
        let mut started = None;
        let start = || Self::try_start_over(config, None, ahead);
        wait_until_blocking("the store of the node before is closed", || match start() {
            Ok(node) => started.insert(node).node.is_some(),
            Err(ServerError::Engine(cribwork_engine::EngineError::Locked { .. })) => false,
            Err(error) => panic!("{error}"),
        });
        started.unwrap()
    }

    /// Initialises a single-node cluster with `ranges` ranges in the empty `dir`.
    pub(crate) fn alone(dir: &Path, ranges: u32) -> Self {
        let node = Self::start(&config(dir));
        node.init(ranges).unwrap();
        node.wait_ready();
        node
    }

    /// As [`TestNode::alone`], in memory and on a paused clock. The node runs only while the test waits for it.
    pub(crate) fn paused(dir: &Path, ranges: u32) -> Self {
        let runtime =
            Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let _entered = runtime.enter();
        let options = NodeOptions {
            engine: Some(MemoryEngine::new()),
            runtime: TestRuntime::new(),
            network: Arc::new(Loopback::default()),
            ..NodeOptions::new(config(dir))
        };
        let node = Some(runtime.block_on(Node::start(options)).unwrap());
        let workers = TokioRuntime::new(runtime.handle().clone());
        let node = Self { runtime, workers, clock: None, node };
        node.init(ranges).unwrap();
        node.wait_ready();
        node
    }

    pub(crate) fn try_start(config: &Config) -> Result<Self, ServerError> {
        Self::try_start_over(config, None, Duration::ZERO)
    }

    /// Starts a node on a custom engine.
    pub(crate) fn start_over(config: &Config, engine: Arc<dyn Engine>) -> Self {
        Self::try_start_over(config, Some(engine), Duration::ZERO)
            .unwrap_or_else(|error| panic!("{error}"))
    }

    fn try_start_over(
        config: &Config,
        engine: Option<Arc<dyn Engine>>,
        ahead: Duration,
    ) -> Result<Self, ServerError> {
        // Two threads, so that the node runs while the test does not wait for it.
        let runtime = tokio_runtime(2).unwrap();
        let _entered = runtime.enter();
        let workers = TokioRuntime::new(runtime.handle().clone());
        let clock = ClockOverride::new(workers.clone());
        clock.set_wall_offset_ms(ahead.as_millis() as i64);
        let mut config = config.clone();
        (config.raft.liveness_timeout, config.raft.transfer_timeout) = (STALL_MAX, STALL_MAX);
        let options = NodeOptions { engine, runtime: clock.clone(), ..NodeOptions::new(config) };
        let node = Some(runtime.block_on(Node::start(options))?);
        Ok(Self { runtime, workers, clock: Some(clock), node })
    }

    /// Sets the node's wall clock ahead of the machine's.
    pub(crate) fn set_clock_ahead(&self, by: Duration) {
        self.clock.as_ref().unwrap().set_wall_offset_ms(by.as_millis() as i64);
    }

    /// Wakes the background workers that are in a long pause.
    pub(crate) fn end_long_pauses(&self) {
        self.clock.as_ref().unwrap().end_sleeps(LONG_PAUSE);
    }

    pub(crate) fn node(&self) -> &RunningNode {
        self.node.as_ref().unwrap()
    }

    /// The limit of a wait that may take `seconds` on a paused clock.
    fn limit(&self, seconds: u64) -> Duration {
        if self.clock.is_some() { HANG_LIMIT } else { Duration::from_secs(seconds) }
    }

    /// Runs `future` on the node's runtime, with a timeout.
    pub(crate) fn wait<T>(&self, future: impl Future<Output = T>) -> T {
        let limited =
            self.runtime.block_on(async { tokio::time::timeout(self.limit(10), future).await });
        limited.unwrap_or_else(|_| panic!("too slow: {:?}", self.node().readiness()))
    }

    /// Polls until `condition` holds, with a timeout.
    pub(crate) fn wait_until(&self, what: &str, condition: impl FnMut() -> bool) {
        self.runtime.block_on(wait_until_within(self.limit(30), what, condition));
    }

    pub(crate) fn init(&self, ranges: u32) -> Result<u32, ServerError> {
        self.wait(self.node().init(ranges)).map(|response| response.ranges)
    }

    pub(crate) fn wait_ready(&self) {
        self.wait(self.node().wait_ready());
    }

    /// The first timestamp that the node gets. A call fails if a change of the placement leader takes too long.
    pub(crate) fn timestamp(&self) -> Timestamp {
        let place = self.node().place().unwrap();
        self.wait(wait_for("a timestamp", async || place.tso(1).await.ok()))
    }

    /// Stops the node, and waits until its store is closed: RocksDB aborts a process that exits earlier.
    pub(crate) fn shutdown(self) {
        let node = self.node.unwrap();
        let stopped = self.runtime.block_on(node.shutdown());
        drop(self.runtime);
        assert!(self.workers.join_workers(HANG_LIMIT), "a worker is still running");
        stopped.unwrap();
    }

    /// Simulates a crash: stops the node abruptly, and copies its data directory to `to`. The original store stays open
    /// in this process.
    pub(crate) fn kill(self, to: &Path) {
        let from = self.node().state().config.data_dir.clone();
        self.runtime.shutdown_timeout(Duration::from_secs(5));
        copy(&from, to);
    }

    /// Sends a GET request to the HTTP port. Returns the status and the whole response.
    pub(crate) fn http(&self, path: &str) -> (u16, String) {
        http(self.node().http_addr(), path)
    }
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &target),
            false => drop(std::fs::copy(entry.path(), target).unwrap()),
        }
    }
}

pub(crate) fn http(address: SocketAddr, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let status = answer.split(' ').nth(1).unwrap().parse().unwrap();
    (status, answer)
}
