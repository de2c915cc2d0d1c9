//! One node of the demo, on its own thread. The thread and its runtime outlive a stop of the node.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use cribwork_embedded::LocalNode;
use cribwork_server::{
    Config, ExtraConfig, FatalHook, Node, NodeHandle, NodeOptions, RunningNode, ServerError,
    TokioRuntime, tokio_runtime,
};
use cribwork_types::{CodedError, Runtime, RuntimeExt};
use tokio::sync::{mpsc, oneshot};

use crate::disk::FaultyDisk;
use crate::network::FaultyNetwork;

/// Queued commands of a node. Callers wait for each result.
const COMMANDS_MAX: usize = 1;
/// At the end of the demo, the time limit for a node to stop, and then for its workers to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Everything that is needed to start a node, and to start it again.
pub struct NodeSpec {
    pub config: Config,
    pub extra: ExtraConfig,
    pub on_fatal: FatalHook,
    /// `None` without `--stay`.
    pub faulty: Option<(FaultyNetwork, FaultyDisk)>,
}

impl NodeSpec {
    async fn start(&mut self, runtime: &Arc<dyn Runtime>) -> Result<RunningNode, ServerError> {
        let mut options = NodeOptions::new(self.config.clone());
        options.runtime = runtime.clone();
        options.on_fatal = Some(self.on_fatal.clone());
        if let Some((network, disk)) = &mut self.faulty {
            options.network = Arc::new(network.clone());
            options.engine = Some(disk.open(&self.config, &**runtime).await?);
        }
        let node = Node::start_with(options, self.extra.clone()).await?;
        // A restart binds the port that the first start picked.
        self.extra.etcd.listen = node.etcd_addrs().first().map(|(_, address)| address.to_string());
        Ok(node)
    }
}

/// A node that is listening.
pub struct Started {
    pub handle: NodeHandle,
    pub etcd: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error("node {0} exited unexpectedly")]
    Exited(usize),
}

impl CodedError for NodeError {
    fn code(&self) -> &'static str {
        match self {
            Self::Server(error) => error.code(),
            Self::Exited(_) => "CW-CLI-DEMO-NODE",
        }
    }

    fn is_retryable(&self) -> bool {
        matches!(self, Self::Server(error) if error.is_retryable())
    }

    fn hint(&self) -> &'static str {
        match self {
            Self::Server(error) => error.hint(),
            Self::Exited(_) => "look for a panic above and report it",
        }
    }
}

enum Command {
    Start(oneshot::Sender<Result<Started, ServerError>>),
    WaitReady(oneshot::Sender<LocalNode>),
    Crash(oneshot::Sender<()>),
}

/// Sends commands to a node's thread.
#[derive(Clone)]
pub struct NodeControl {
    number: usize,
    commands: mpsc::Sender<Command>,
}

impl NodeControl {
    /// Opens the node's store and ports.
    pub async fn start(&self) -> Result<Started, NodeError> {
        Ok(self.call(Command::Start).await??)
    }

    /// Waits until every range has a leader, and returns an in-process handle, which keeps the store open.
    pub async fn wait_ready(&self) -> Result<LocalNode, NodeError> {
        self.call(Command::WaitReady).await
    }

    /// Stops the node without transferring its leaderships.
    pub(crate) async fn crash(&self) -> Result<(), NodeError> {
        self.call(Command::Crash).await
    }

    async fn call<T>(&self, command: fn(oneshot::Sender<T>) -> Command) -> Result<T, NodeError> {
        let (reply, result) = oneshot::channel();
        // A failed send drops `reply`, which is reported below.
        let _ = self.commands.send(command(reply)).await;
        result.await.map_err(|_| NodeError::Exited(self.number))
    }
}

/// A node's thread.
pub struct NodeThread {
    pub control: NodeControl,
    /// Dropped to end the thread.
    exit: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl NodeThread {
    /// Starts the thread, but not yet its node.
    pub fn spawn(number: usize, spec: NodeSpec) -> std::io::Result<Self> {
        let (commands, received) = mpsc::channel(COMMANDS_MAX);
        let (exit, exiting) = oneshot::channel();
        let tokio = tokio_runtime(1)?;
        let run = move || {
            let runtime = Arc::new(TokioRuntime::new(tokio.handle().clone()));
            let stays = spec.faulty.is_some();
            let node = tokio.block_on(serve(spec, runtime.clone(), received, exiting));
            // The bank of a staying demo is still writing, and RocksDB may abort a process that exits meanwhile.
            if stays {
                let halted =
                    node.map(|node| tokio.block_on(runtime.timeout(EXIT_TIMEOUT, node.halt())));
                drop(tokio);
                if matches!(halted, Some(Err(_))) || !runtime.join_workers(EXIT_TIMEOUT) {
                    tracing::warn!(number, "a node did not stop in time");
                }
            }
        };
        // A plain thread, not a `Runtime` worker: like the main thread of a process, each node owns a runtime with its
        // own timers and network.
        let thread = std::thread::Builder::new().name(format!("node-{number}")).spawn(run)?;
        Ok(Self { control: NodeControl { number, commands }, exit, thread })
    }

    /// Tells the thread to end, and returns it for joining.
    pub fn exit(self) -> JoinHandle<()> {
        drop(self.exit);
        self.thread
    }
}

/// Runs commands until the demo ends, and returns the node if it is running then.
async fn serve(
    mut spec: NodeSpec,
    runtime: Arc<dyn Runtime>,
    mut commands: mpsc::Receiver<Command>,
    mut exiting: oneshot::Receiver<()>,
) -> Option<RunningNode> {
    let mut node: Option<RunningNode> = None;
    loop {
        let command = tokio::select! {
            biased;
            _ = &mut exiting => return node,
            Some(command) = commands.recv() => command,
        };
        // Sending a reply fails only if the demo is already ending.
        match command {
            Command::Start(reply) => {
                let started = spec.start(&runtime).await.map(|running| Started {
                    handle: node.insert(running).handle(),
                    etcd: spec.extra.etcd.listen.clone(),
                });
                let _ = reply.send(started);
            }
            Command::WaitReady(mut reply) => {
                let local = tokio::select! {
                    local = become_ready(node.as_ref()) => local,
                    () = reply.closed() => None,
                };
                if let Some(local) = local {
                    let _ = reply.send(local);
                }
            }
            Command::Crash(reply) => {
                if let Some(running) = node.take() {
                    running.halt().await;
                }
                let _ = reply.send(());
            }
        }
    }
}

async fn become_ready(node: Option<&RunningNode>) -> Option<LocalNode> {
    let node = node?;
    node.wait_member().await;
    node.wait_ready().await;
    LocalNode::of(node)
}
