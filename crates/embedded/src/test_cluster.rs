//! [`TestCluster`]: a temporary cluster for an application's tests.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use cribwork_client::{Client, ClientOptions, Database};
use cribwork_server::{
    Config, ExtraConfig, Node, NodeOptions, RunningNode, TokioRuntime, tokio_runtime,
};
use cribwork_types::RuntimeExt;
use tokio::sync::oneshot;

/// Time limit for the node to become ready, to stop, and then for its workers to exit.
const TIME_LIMIT: Duration = Duration::from_secs(60);

/// An empty cluster of one node inside this process. It has its own thread, temporary directory and loopback ports, so
/// tests can run in parallel. Dropping it stops the node and deletes the data.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = cribwork_embedded::TestCluster::start().await?;
/// cluster.db().run(async |txn| txn.put("greeting", "hello")).await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "dropping the cluster stops it"]
pub struct TestCluster {
    db: Database,
    endpoint: String,
    _thread: NodeThread,
}

impl TestCluster {
    /// Starts the cluster, and waits until it is ready.
    ///
    /// # Errors
    /// If the directory, the thread or a port cannot be created, or the node is not ready within a minute.
    pub async fn start() -> io::Result<Self> {
        let (report, started) = oneshot::channel();
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name("test-cluster".to_owned())
            .spawn(move || run(report, stopped))?;
        let thread = NodeThread(Some((stop, thread)));
        let (db, endpoint) = started.await.map_err(|_| io::Error::other("the node panicked"))??;
        Ok(Self { db, endpoint, _thread: thread })
    }

    /// Returns a connection to the cluster. Its clones work only while the cluster exists.
    pub fn db(&self) -> &Database {
        &self.db
    }

    /// Returns the gRPC address, for other clients and programs.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }
}

/// Stops the node when dropped, and waits for that: RocksDB may abort a process that exits while a store is open.
struct NodeThread(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl Drop for NodeThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // A panic of the thread has been printed already.
            let _ = thread.join();
        }
    }
}

/// Starts the node, reports the result, and serves until `stopped` closes.
fn run(report: oneshot::Sender<io::Result<(Database, String)>>, stopped: oneshot::Receiver<()>) {
    let (directory, tokio) =
        match (tempfile::TempDir::with_prefix("cribwork-test-"), tokio_runtime(1)) {
            (Ok(directory), Ok(tokio)) => (directory, tokio),
            (Err(error), _) | (_, Err(error)) => return drop(report.send(Err(error))),
        };
    let runtime = TokioRuntime::new(tokio.handle().clone());
    tokio.block_on(Box::pin(async {
        let options = options(directory.path(), &runtime);
        let node = match Node::start_standalone(options, ExtraConfig::default()).await {
            Ok(node) => node,
            Err(error) => return drop(report.send(Err(io::Error::other(error)))),
        };
        let late =
            |_| Err(io::Error::new(io::ErrorKind::TimedOut, "the node did not become ready"));
        let db = runtime.timeout(TIME_LIMIT, initialise(&node)).await.unwrap_or_else(late);
        if report.send(db.map(|db| (db, node.advertised().to_owned()))).is_ok() {
            // The channel is only ever closed.
            let _ = stopped.await;
        }
        // The data is deleted next, so it needs no flush.
        let _ = runtime.timeout(TIME_LIMIT, node.halt()).await;
    }));
    drop(tokio);
    runtime.join_workers(TIME_LIMIT);
}

fn options(data_dir: &Path, runtime: &TokioRuntime) -> NodeOptions {
    let any_port = || "127.0.0.1:0".to_owned();
    let data_dir = data_dir.to_owned();
    let config = Config { data_dir, listen: any_port(), http: any_port(), ..Config::default() };
    NodeOptions { runtime: Arc::new(runtime.clone()), ..NodeOptions::new(config) }
}

async fn initialise(node: &RunningNode) -> io::Result<Database> {
    node.init(1).await.map_err(io::Error::other)?;
    node.wait_ready().await;
    // Over gRPC: a direct handle would keep the store open for as long as any clone of the database exists.
    let options = ClientOptions::new([node.advertised()]);
    let client = Client::connect(options, node.runtime()).await.map_err(io::Error::other)?;
    Ok(client.into())
}
