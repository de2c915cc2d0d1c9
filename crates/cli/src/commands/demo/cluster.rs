//! The settings and threads of the demo's nodes.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cribwork_demo::{
    Faults, FaultyDisk, FaultyNetwork, NodeControl, NodeSpec, NodeThread, Started,
};
use cribwork_embedded::LocalNode;
use cribwork_server::{Config, FatalHook, SecurityConfig};
use futures::future::try_join_all;
use tokio::sync::watch;

use crate::args::{Demo, Format};
use crate::output::failure::Failure;
use crate::output::logging;

/// With `--stay`, a compacted log keeps as many entries as the console shows.
const LOG_ENTRIES_KEPT: u64 = 64;
/// It is compacted after this many more. The live bank appends the sum to its busiest range in about 12 s, so a node
/// that was away for longer needs a snapshot.
const LOG_ENTRIES_MAX: u64 = 32;

/// The nodes, in the order of their store ids.
pub(super) struct Cluster {
    nodes: Vec<NodeThread>,
    /// With `--stay`, the nodes' networks and disks follow these faults.
    pub(super) faults: watch::Sender<Vec<Faults>>,
    stopping: Arc<AtomicBool>,
}

impl Cluster {
    /// Chooses the ports and starts the threads.
    pub(super) fn new(
        flags: &Demo,
        directory: &Path,
        security: &SecurityConfig,
        format: Format,
    ) -> Result<Self, Failure> {
        let count = flags.nodes as usize;
        let ports = free_ports(2 * count).map_err(|error| Failure::system("free ports", &error))?;
        let addresses: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let (grpc, http) = addresses.split_at(count);
        let stopping = Arc::new(AtomicBool::new(false));
        let faults = watch::Sender::new(vec![Faults::default(); count]);
        let share = Config::available_memory().map(|memory| memory / u64::from(flags.nodes));
        let (sized, mut extra) = Config::load(None, share)?;
        extra.commit = crate::args::COMMIT;
        extra.security = security.clone();
        let mut nodes = Vec::new();
        for (index, (listen, http)) in grpc.iter().zip(http).enumerate() {
            let mut spec = NodeSpec {
                config: Config {
                    data_dir: directory.join(format!("node-{}", index + 1)),
                    listen: listen.clone(),
                    http: http.clone(),
                    join: grpc.to_vec(),
                    ..sized.clone()
                },
                extra: extra.clone(),
                on_fatal: exit_on_failure(stopping.clone(), format),
                faulty: None,
            };
            if flags.stay {
                spec.config.raft.log_entries_kept = LOG_ENTRIES_KEPT;
                spec.config.raft.log_entries_max = LOG_ENTRIES_MAX;
                spec.extra.etcd.listen = Some("127.0.0.1:0".to_owned());
                // A node that is given its engine has no default place for the audit log.
                spec.extra.security.audit_log =
                    flags.secure.then(|| spec.config.data_dir.join("audit.log"));
                let network =
                    FaultyNetwork { index, addresses: grpc.to_vec(), faults: faults.subscribe() };
                spec.faulty = Some((network, FaultyDisk::new(index, faults.subscribe())));
            }
            let thread = NodeThread::spawn(index + 1, spec);
            nodes.push(thread.map_err(|error| Failure::system("a node's thread", &error))?);
        }
        Ok(Self { nodes, faults, stopping })
    }

    pub(super) fn controls(&self) -> Vec<NodeControl> {
        self.nodes.iter().map(|node| node.control.clone()).collect()
    }

    /// Starts all nodes, and prints their addresses.
    pub(super) async fn start(&self) -> Result<Vec<Started>, Failure> {
        let started = try_join_all(self.nodes.iter().map(|node| node.control.start())).await?;
        for (index, node) in started.iter().enumerate() {
            let (grpc, http) = (node.handle.address(), node.handle.http_address());
            logging::status(&format!("node {}: gRPC {grpc}, HTTP http://{http}", index + 1));
        }
        Ok(started)
    }

    /// Waits until every range has a leader, and returns in-process handles to the nodes.
    pub(super) async fn wait_ready(&self) -> Result<Vec<LocalNode>, Failure> {
        let mut locals = Vec::new();
        for control in self.controls() {
            locals.push(control.wait_ready().await?);
        }
        Ok(locals)
    }

    /// Stops all nodes at once, without transferring leaderships, as no node remains to take them.
    pub(super) fn shutdown(self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.faults.send_modify(|all| all.iter_mut().for_each(|node| node.slow = false));
        let threads: Vec<_> = self.nodes.into_iter().map(NodeThread::exit).collect();
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!("a node's thread panicked");
            }
        }
    }
}

fn exit_on_failure(stopping: Arc<AtomicBool>, format: Format) -> FatalHook {
    Arc::new(move |error| {
        // During shutdown, the directories are removed while the last writes are in flight.
        if !stopping.load(Ordering::Relaxed) {
            Failure::new("CW-CLI-DEMO-DISK", error.to_string(), "check the disk").report(format);
            cribwork_server::process_log::exit(1);
        }
    })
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
    fn free_ports_differ() {
        let mut ports = free_ports(8).unwrap();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 8);
    }
}
