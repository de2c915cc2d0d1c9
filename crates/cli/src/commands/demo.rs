//! `demo`: runs a cluster in one process, then the bank workload. Each node has its own directory, thread, runtime and
//! metrics, and the nodes communicate over real gRPC.

mod secure;

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use cribwork_embedded::LocalNode;
use cribwork_server::{
    Config, EtcdConfig, Node, NodeOptions, RunningNode, SecurityConfig, TokioRuntime, tokio_runtime,
};
use cribwork_tls::{Paths, ROOT};
use cribwork_types::{Runtime, RuntimeExt};
use cribwork_workload::{BankOptions, CommonOptions};
use tempfile::TempDir;
use tokio::sync::oneshot;

use super::workload;
use crate::args::{Certificates, Demo, Format, Global};
use crate::context::signals::Signals;
use crate::context::{Context, tls};
use crate::output::failure::Failure;
use crate::output::logging;

/// Time limit for the nodes to start and elect leaders.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the cluster and the workload. Always stops the cluster and removes its data.
pub(crate) fn demo(global: &Global, flags: &Demo) -> Result<(), Failure> {
    let directory = TempDir::with_prefix("cribwork-demo-")
        .map_err(|error| Failure::system("temporary directory", &error))?;
    let tokio = tokio_runtime(1).map_err(|error| Failure::system("runtime", &error))?;
    let runtime: Arc<dyn Runtime> = Arc::new(TokioRuntime::new(tokio.handle().clone()));
    let certs_dir = flags.secure.then(|| directory.path().join("certs"));
    if let Some(certs_dir) = &certs_dir {
        secure::create_certificates(certs_dir, runtime.wall_ms())?;
    }
    let security = certs_dir.as_ref().map(SecurityConfig::from_dir).unwrap_or_default();
    let certificates = Certificates { certs_dir, ..Certificates::default() };
    let global = &Global { certificates, ..global.clone() };
    let mut etcd = EtcdConfig::default();
    etcd.listen = flags.stay.then(|| "127.0.0.1:0".to_owned());
    let mut cluster =
        Cluster::start(flags.nodes, directory.path(), &security, &etcd, global.output)?;
    let outcome = tokio.block_on(async {
        let mut signals = Signals::take()?;
        tokio::select! {
            outcome = run_bank_on(global, flags, &runtime, &mut cluster) => {
                if flags.stay {
                    let command = etcdctl(&cluster.etcd, global.certificates.certs_dir.as_deref());
                    logging::status(&format!("the nodes serve the etcd API too: try `{command}`"));
                    logging::status("the cluster is still running; press Ctrl-C to stop it");
                    signals.next().await;
                }
                outcome
            }
            () = signals.next() => {
                Err(Failure::new("CW-CLI-INTERRUPTED", "interrupted", "the checks did not finish"))
            }
        }
    });
    cluster.shutdown();
    outcome
}

/// A command that writes to the etcd ports at `addresses`, as `root` if there are certificates.
fn etcdctl(addresses: &[String], certs_dir: Option<&Path>) -> String {
    let scheme = if certs_dir.is_some() { "https" } else { "http" };
    let urls: Vec<_> = addresses.iter().map(|address| format!("{scheme}://{address}")).collect();
    let mut command = format!("etcdctl --endpoints {}", urls.join(","));
    if let Some(paths) = certs_dir.and_then(|directory| Paths::of_user(directory, ROOT).ok()) {
        let certificate = paths.certificate.unwrap_or_default();
        for (flag, file) in [("cacert", paths.ca), ("cert", certificate), ("key", paths.key)] {
            let file = file.to_string_lossy();
            command += &format!(" --{flag} {}", shlex::try_quote(&file).unwrap_or_default());
        }
    }
    command + " put greeting hello"
}

async fn run_bank_on(
    global: &Global,
    flags: &Demo,
    runtime: &Arc<dyn Runtime>,
    cluster: &mut Cluster,
) -> Result<(), Failure> {
    let endpoints = cluster.wait_started().await?;
    let global = Global { endpoints, ..global.clone() };
    let context =
        Context { tls: tls::load(&global.certificates)?, global, runtime: runtime.clone() };
    let admin = context.admin().with_timeout(context.global.init_timeout());
    admin.init(flags.ranges).await?;
    let locals = match runtime.timeout(START_TIMEOUT, cluster.wait_ready()).await {
        Ok(locals) => locals?,
        Err(_) => {
            let message = format!("some ranges still had no leader after {START_TIMEOUT:?}");
            return Err(Failure::new(
                "CW-CLI-DEMO-START",
                message,
                "run again with --log-level info and check the log",
            ));
        }
    };
    let client = if flags.secure {
        secure::show_admission(&context).await?;
        secure::show_rights(&context).await?;
        context.connect_with(context.options()).await?
    } else {
        cribwork_embedded::connect(context.options(), locals, runtime.clone()).await?
    };
    let bank = BankOptions {
        common: CommonOptions {
            workers: flags.workers,
            duration: flags.duration,
            seed: None,
            ranges: flags.ranges,
        },
        accounts: flags.accounts,
        ..BankOptions::default()
    };
    workload::bank(&client, runtime, &bank, context.global.output).await
}

/// The addresses that a node's thread reports once it is listening.
struct Addresses {
    grpc: String,
    http: String,
    etcd: Option<String>,
}

/// A handle to one node's thread.
struct NodeThread {
    started: Option<oneshot::Receiver<Result<Addresses, Failure>>>,
    ready: Option<oneshot::Receiver<LocalNode>>,
    /// Dropped to stop the node.
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

struct Cluster {
    nodes: Vec<NodeThread>,
    /// The etcd ports of the nodes that have started.
    etcd: Vec<String>,
    stopping: Arc<AtomicBool>,
}

impl Cluster {
    fn start(
        count: u32,
        directory: &Path,
        security: &SecurityConfig,
        etcd: &EtcdConfig,
        format: Format,
    ) -> Result<Self, Failure> {
        let ports = free_ports(2 * count as usize)
            .map_err(|error| Failure::system("free ports", &error))?;
        let addresses: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let (grpc, http) = addresses.split_at(count as usize);
        let stopping = Arc::new(AtomicBool::new(false));
        let share = Config::available_memory().map(|memory| memory / u64::from(count));
        let sized = Config::load(None, share)?;
        let mut nodes = Vec::new();
        for (index, (listen, http)) in grpc.iter().zip(http).enumerate() {
            let config = Config {
                data_dir: directory.join(format!("node-{}", index + 1)),
                listen: listen.clone(),
                http: http.clone(),
                join: grpc.to_vec(),
                ..sized.clone()
            };
            nodes.push(NodeThread::start(
                index + 1,
                (config, security.clone(), etcd.clone()),
                stopping.clone(),
                format,
            )?);
        }
        Ok(Self { nodes, etcd: Vec::new(), stopping })
    }

    /// Waits until all nodes are listening, and returns their gRPC addresses in join-list order.
    async fn wait_started(&mut self) -> Result<Vec<String>, Failure> {
        let mut endpoints = Vec::new();
        for (index, node) in self.nodes.iter_mut().enumerate() {
            let started = node.started.take().expect("awaited only once");
            let Addresses { grpc, http, etcd } =
                started.await.map_err(|_| node_exited(index))??;
            logging::status(&format!("node {}: gRPC {grpc}, HTTP http://{http}", index + 1));
            endpoints.push(grpc);
            self.etcd.extend(etcd);
        }
        Ok(endpoints)
    }

    /// Waits until every range has a leader, and returns in-process handles to the nodes.
    async fn wait_ready(&mut self) -> Result<Vec<LocalNode>, Failure> {
        let mut locals = Vec::new();
        for (index, node) in self.nodes.iter_mut().enumerate() {
            let ready = node.ready.take().expect("awaited only once");
            locals.push(ready.await.map_err(|_| node_exited(index))?);
        }
        Ok(locals)
    }

    /// Stops all nodes at once, without transferring leaderships, as no node remains to take them.
    fn shutdown(self) {
        self.stopping.store(true, Ordering::Relaxed);
        let threads: Vec<_> = self
            .nodes
            .into_iter()
            .map(|node| {
                drop(node.stop);
                node.thread
            })
            .collect();
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!("a node's thread panicked");
            }
        }
    }
}

fn node_exited(index: usize) -> Failure {
    let message = format!("node {} exited unexpectedly", index + 1);
    Failure::new("CW-CLI-DEMO-NODE", message, "look for a panic above and report it")
}

impl NodeThread {
    fn start(
        number: usize,
        config: (Config, SecurityConfig, EtcdConfig),
        stopping: Arc<AtomicBool>,
        format: Format,
    ) -> Result<Self, Failure> {
        let (started_tx, started) = oneshot::channel();
        let (ready_tx, ready) = oneshot::channel();
        let (stop, stopped) = oneshot::channel();
        // A plain thread, not a `Runtime` worker: like the main thread of a process, each node owns a runtime with its
        // own timers and network.
        let thread = std::thread::Builder::new()
            .name(format!("node-{number}"))
            .spawn(move || {
                let tokio = match tokio_runtime(1) {
                    Ok(tokio) => tokio,
                    Err(error) => {
                        // The send fails only if the demo is already stopping.
                        let _ = started_tx.send(Err(Failure::system("runtime", &error)));
                        return;
                    }
                };
                tokio.block_on(run_node(config, (stopping, format), started_tx, ready_tx, stopped));
            })
            .map_err(|error| Failure::system("thread", &error))?;
        Ok(Self { started: Some(started), ready: Some(ready), stop, thread })
    }
}

async fn run_node(
    (config, security, etcd): (Config, SecurityConfig, EtcdConfig),
    (stopping, format): (Arc<AtomicBool>, Format),
    started_tx: oneshot::Sender<Result<Addresses, Failure>>,
    ready_tx: oneshot::Sender<LocalNode>,
    mut stopped: oneshot::Receiver<()>,
) {
    let mut options = NodeOptions::new(config);
    options.on_fatal = Some(Arc::new(move |error| {
        // During shutdown, the directories are removed while the last writes are in flight.
        if !stopping.load(Ordering::Relaxed) {
            let failure = Failure::new("CW-CLI-DEMO-DISK", error.to_string(), "check the disk");
            failure.report(format);
            std::process::exit(1);
        }
    }));
    let node = match Node::start_with_etcd(options, security, etcd).await {
        Ok(node) => node,
        Err(error) => {
            // The send fails only if the demo is already stopping.
            let _ = started_tx.send(Err(error.into()));
            return;
        }
    };
    let addresses = Addresses {
        grpc: node.advertised().to_owned(),
        http: node.http_addr().to_string(),
        etcd: node.etcd_addrs().first().map(|(_, address)| address.to_string()),
    };
    if started_tx.send(Ok(addresses)).is_err() {
        return;
    }
    tokio::select! {
        local = become_ready(&node) => {
            if let Some(local) = local {
                // The send fails only if the demo is already stopping.
                let _ = ready_tx.send(local);
            }
            // Completes with an error when the sender is dropped.
            let _ = stopped.await;
        }
        _ = &mut stopped => {}
    }
}

async fn become_ready(node: &RunningNode) -> Option<LocalNode> {
    node.wait_member().await;
    node.wait_ready().await;
    LocalNode::of(node)
}

/// Finds unused ports on 127.0.0.1. They are all bound at the same time, so they are distinct.
fn free_ports(count: usize) -> std::io::Result<Vec<u16>> {
    let bind = |_| TcpListener::bind("127.0.0.1:0");
    let listeners = (0..count).map(bind).collect::<std::io::Result<Vec<_>>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_etcdctl_command_names_every_node_and_the_certificates() {
        let addresses = ["a:1".to_owned(), "b:2".to_owned()];
        let plain = "etcdctl --endpoints http://a:1,http://b:2 put greeting hello";
        assert_eq!(etcdctl(&addresses, None), plain);
        assert_eq!(
            etcdctl(&addresses[..1], Some(Path::new("my certs"))),
            "etcdctl --endpoints https://a:1 --cacert 'my certs/ca.crt' --cert 'my certs/user.root.crt' \
             --key 'my certs/user.root.key' put greeting hello"
        );
    }

    #[test]
    fn free_ports_differ() {
        let mut ports = free_ports(8).unwrap();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 8);
    }
}
