//! The cluster under test: its nodes, and the environment that they run in.
//!
//! - `node`: one node's process and its resources.
//! - `stores`: offline inspection of stopped nodes' stores.

mod node;
pub(crate) mod stores;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use serde_json::Value;

use crate::args::Encrypt;
use crate::cluster::node::{Node, Setup};
use crate::kind::Capability;
use crate::system::clock::{self, Clock};
use crate::system::disk::Disk;
use crate::system::eio::{self, FailingDisk};
use crate::system::network::Network;
use crate::system::probe::Capabilities;
use crate::system::sick::SickCalls;
use crate::system::stop::Stop;

/// Without namespaces, each node's ports are this much above the previous node's.
const PORT_STEP: usize = 10;
/// Size of each node's file system. Sparse.
const DISK_MIB: u32 = 1024;
/// How long nodes may take until every range has a leader.
pub(crate) const READY_LIMIT: Duration = Duration::from_secs(60);
/// Time limit for a node to transfer its leaderships and exit.
pub(crate) const TERMINATE_LIMIT: Duration = Duration::from_secs(30);

/// Prints the master key of encrypted stores.
const KEY_COMMAND: &str = "printf %064d 7";

/// The parameters of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct ClusterSpec {
    pub(crate) binary: PathBuf,
    /// The directory for all data and logs.
    pub(crate) directory: PathBuf,
    pub(crate) nodes: usize,
    pub(crate) ranges: u32,
    /// The first node's gRPC port. Its HTTP port and its etcd port follow.
    pub(crate) port: usize,
    pub(crate) extras: Extras,
}

/// What only some tests give each node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extras {
    /// The library from [`crate::system::sick::compile`].
    pub(crate) sick_library: Option<PathBuf>,
    pub(crate) serves_etcd: bool,
    /// Whether its stderr is a pipe that another process reads.
    pub(crate) has_log_reader: bool,
    /// More flags of `start`.
    pub(crate) flags: Vec<String>,
    pub(crate) encrypt: Option<Encrypt>,
}

/// Nodes with numbers from 0; node `i` holds store `i + 1`.
#[derive(Debug)]
pub(crate) struct Cluster {
    /// Declared before `network`, so that the nodes are dropped first.
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Option<Network>,
    binary: PathBuf,
    encrypts: bool,
    pub(crate) stop: Stop,
}

impl Cluster {
    /// Sets up the environment, starts the nodes, bootstraps the cluster and waits until it serves.
    pub(crate) fn start(
        spec: &ClusterSpec,
        capabilities: &Capabilities,
        stop: &Stop,
    ) -> anyhow::Result<Self> {
        let network =
            capabilities.has(Capability::Network).then(|| Network::new(spec.nodes)).transpose()?;
        let mut cluster = Self {
            nodes: Vec::new(),
            network,
            binary: spec.binary.clone(),
            encrypts: spec.extras.encrypt.is_some(),
            stop: stop.clone(),
        };
        for number in 0..spec.nodes {
            let node = cluster.prepare(spec, capabilities, number)?;
            cluster.nodes.push(node);
        }
        let key_flag = format!("--encryption-key-command={KEY_COMMAND}");
        let key_for = |when| (spec.extras.encrypt == Some(when)).then(|| key_flag.clone());
        for node in &mut cluster.nodes {
            node.setup.flags.extend(key_for(Encrypt::AtOnce));
            node.start()?;
            node.setup.flags.extend(key_for(Encrypt::AtRestart));
        }
        let ranges = spec.ranges.to_string();
        cluster.command(&["init", "--ranges", &ranges, "--timeout", "60s"]).context("init")?;
        cluster.wait_ready(READY_LIMIT)?;
        Ok(cluster)
    }

    /// A node's gRPC, HTTP and etcd addresses.
    fn addresses(&self, spec: &ClusterSpec, number: usize) -> [String; 3] {
        [0, 1, 2].map(|offset| match &self.network {
            Some(network) => format!("{}:{}", network.address(number), spec.port + offset),
            None => format!("127.0.0.1:{}", spec.port + number * PORT_STEP + offset),
        })
    }

    fn prepare(
        &self,
        spec: &ClusterSpec,
        capabilities: &Capabilities,
        number: usize,
    ) -> anyhow::Result<Node> {
        let name = format!("node{}", number + 1);
        let directory = spec.directory.clone();
        let disk =
            capabilities.has(Capability::Disk).then(|| Disk::new(&directory, &name, DISK_MIB));
        let disk = disk.transpose()?;
        let home = disk.as_ref().map_or_else(|| directory.join(&name), |disk| disk.path().into());
        let join: Vec<_> =
            (0..spec.nodes).map(|node| self.addresses(spec, node)[0].clone()).collect();
        let [listen, http, etcd] = self.addresses(spec, number);
        let enter = self.network.as_ref().map(|network| network.enter(number).to_vec());
        let mut node = Node::new(Setup {
            binary: spec.binary.clone(),
            data: home.join("data"),
            name: name.clone(),
            listen,
            http,
            join: join.join(","),
            enter: enter.unwrap_or_default(),
            preload: Vec::new(),
            etcd: spec.extras.serves_etcd.then_some(etcd),
            flags: spec.extras.flags.clone(),
            has_log_reader: spec.extras.has_log_reader,
            directory,
        });
        std::fs::create_dir_all(&home)?;
        node.disk = disk;
        let control = |what: &str| node.setup.directory.join(format!("{name}.{what}"));
        let (clock_file, eio_file, sick_file) = (control("clock"), control("eio"), control("sick"));
        if let Some(library) = &spec.extras.sick_library {
            node.setup.preload.push(library.display().to_string());
            node.sick = Some(SickCalls::new(sick_file, node.setup.data.clone())?);
        }
        if capabilities.has(Capability::Eio) {
            let library = eio::compile(&node.setup.directory)?;
            node.setup.preload.push(library.display().to_string());
            node.failing = Some(FailingDisk::new(eio_file));
        }
        if capabilities.has(Capability::Clock) {
            let libraries = clock::preload(&node.setup.directory)?;
            node.setup.preload.push(libraries);
            node.clock = Some(Clock::new(clock_file)?);
        }
        Ok(node)
    }

    /// Has the encrypted stores rewrite their files, so that the next fault may meet that.
    pub(crate) fn rotate_keys(&self) {
        if self.encrypts
            && let Err(error) = self.command(&["rotate-key", "--timeout", "5s"])
        {
            eprintln!("not all keys were rotated: {error:#}");
        }
    }

    /// The `cribwork` binary.
    pub(crate) fn binary(&self) -> &Path {
        &self.binary
    }

    /// For `--endpoints`.
    pub(crate) fn endpoints(&self) -> String {
        let addresses: Vec<_> = self.nodes.iter().map(|node| node.setup.listen.as_str()).collect();
        addresses.join(",")
    }

    /// Runs `cribwork` with these arguments, and returns its JSON output.
    pub(crate) fn command(&self, arguments: &[&str]) -> anyhow::Result<Value> {
        let output = Command::new(&self.binary)
            .args(arguments)
            .args(["--endpoints", &self.endpoints(), "--output", "json"])
            .stdin(Stdio::null())
            .output()?;
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            bail!(
                "cribwork {}: {}",
                arguments.join(" "),
                message.lines().last().unwrap_or_default()
            );
        }
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Waits until every node is ready and every range has a leader.
    pub(crate) fn wait_ready(&mut self, limit: Duration) -> anyhow::Result<()> {
        let stop = self.stop.clone();
        stop.wait("the nodes are ready", limit, || {
            self.nodes.iter_mut().try_for_each(Node::ready)?;
            let status = self.command(&["status", "--timeout", "2s"])?;
            match (status["leaderless"].as_u64(), status["nodes_down"].as_u64()) {
                (Some(0), Some(0)) => Ok(()),
                _ => bail!("status: {status}"),
            }
        })
    }

    /// The node that leads the most ranges.
    pub(crate) fn busiest(&self) -> anyhow::Result<usize> {
        let nodes = self.command(&["nodes"])?;
        let rows = nodes.as_array().context("no list of nodes")?;
        let leaders = |row: &&Value| row["leaders"].as_u64();
        let busiest = rows.iter().max_by_key(leaders).context("no nodes")?;
        let store = busiest["store"].as_u64().context("a node without a store")?;
        Ok(store as usize - 1)
    }

    /// Stops all nodes gracefully, one at a time. Returns the errors.
    pub(crate) fn terminate(&mut self) -> Vec<String> {
        let stop = self.stop.clone();
        let stopped = self.nodes.iter_mut().map(|node| node.terminate(&stop, TERMINATE_LIMIT));
        stopped.filter_map(|stopped| stopped.err().map(|error| format!("{error:#}"))).collect()
    }

    /// Restarts one node gracefully, keeping it down for `down`.
    pub(crate) fn bounce(&mut self, number: usize, down: Duration) -> anyhow::Result<()> {
        let stop = self.stop.clone();
        let stopped = self.nodes[number].terminate(&stop, TERMINATE_LIMIT);
        stop.sleep(down)?;
        if stopped.is_err() {
            self.nodes[number].kill9();
        }
        self.nodes[number].start()?;
        self.wait_ready(READY_LIMIT)?;
        stopped
    }

    /// The panic messages in the nodes' logs.
    pub(crate) fn panics(&self) -> Vec<String> {
        let mut found = Vec::new();
        for node in &self.nodes {
            let log = node.log();
            let lines = log.lines().filter(|line| line.contains("panicked"));
            found.extend(lines.map(|line| format!("{}: {line}", node.setup.name)));
        }
        found
    }
}

/// The `cribwork` binary in this program's directory.
pub(crate) fn default_binary() -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe()?;
    let path = own.parent().unwrap_or(Path::new(".")).join("cribwork");
    if !path.exists() {
        bail!("{} is missing: build it (`make build`), or pass --binary", path.display());
    }
    Ok(path)
}
