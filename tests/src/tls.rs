//! Nodes with certificates.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cribwork_tls::{ClientTls, Paths, connect_channel};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::{Finished, Load, Node, NodeFlags, Turn, run, wait_until};

/// How long any one step may take.
const LIMIT: Duration = Duration::from_secs(60);
/// Lines of each node's log that a failed test shows.
const LOG_LINES_SHOWN: usize = 300;

/// A directory with both authorities, a node at 127.0.0.1, and the users `root` and `alice`.
pub struct Certs(TempDir);

impl Certs {
    /// Issues the certificates.
    #[expect(clippy::new_without_default, reason = "it runs commands")]
    pub fn new() -> Self {
        let certs = Self(TempDir::new().unwrap());
        for args in [&["init"][..], &["node", "127.0.0.1"], &["user", "root"], &["user", "alice"]] {
            certs.run(&[&["cert"][..], args].concat()).ok();
        }
        certs
    }

    /// The directory.
    pub fn directory(&self) -> &Path {
        self.0.path()
    }

    /// A file in the directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory().join(name)
    }

    /// The files of a user.
    pub fn user(&self, name: &str) -> Paths {
        Paths::of_user(self.directory(), name).unwrap()
    }

    /// Runs a command with these certificates.
    #[track_caller]
    pub fn run(&self, args: &[&str]) -> Finished {
        run(&[args, &["--certs-dir", self.directory().to_str().unwrap()]].concat(), LIMIT)
    }

    /// The flags of a lone node that uses these certificates at the TLS level `level`.
    pub fn node_flags(&self, data: &Path, level: &str) -> NodeFlags {
        let directory = self.directory().display();
        let settings = format!("[security]\ncerts-dir = '{directory}'\ntls = '{level}'\n");
        std::fs::write(data.with_extension("toml"), settings).unwrap();
        NodeFlags::alone(data)
    }
}

/// Nodes that share one set of certificates. Dropping it shows their logs if the test has failed.
pub struct Rig {
    tasks: Load,
    /// The nodes.
    pub nodes: Vec<Node>,
    /// Their certificates.
    pub certs: Certs,
    /// Holds their data directories.
    pub data: TempDir,
    _turn: Turn,
}

impl Rig {
    /// Starts nodes that are not yet a cluster.
    pub fn start(count: usize, level: &str) -> Self {
        Self::start_with(count, level, "")
    }

    /// As [`Rig::start`], with `settings` at the top of each node's configuration file.
    pub fn start_with(count: usize, level: &str, settings: &str) -> Self {
        let (turn, certs, data) = (Turn::take(), Certs::new(), TempDir::new().unwrap());
        let mut rig = Self { tasks: Load::new(), nodes: Vec::new(), certs, data, _turn: turn };
        rig.replace_nodes(count, level, settings);
        rig
    }

    /// Kills all nodes, and starts others with the same certificates and no data.
    pub fn replace_nodes(&mut self, count: usize, level: &str, settings: &str) {
        self.nodes.clear();
        let generation = std::fs::read_dir(self.data.path()).unwrap().count();
        let directory = |number: usize| self.data.path().join(format!("n{}", generation + number));
        let flags = |number: usize| self.certs.node_flags(&directory(number), level);
        let flags: Vec<_> = (0..count).map(flags).collect();
        for file in flags.iter().map(|it| it.data.with_extension("toml")) {
            let security = std::fs::read_to_string(&file).unwrap();
            std::fs::write(file, format!("{settings}\n{security}")).unwrap();
        }
        let join = flags.iter().map(|it| it.listen.as_str()).collect::<Vec<_>>().join(",");
        let start = |flags: NodeFlags| Node::start(NodeFlags { join: join.clone(), ..flags });
        self.nodes = flags.into_iter().map(start).collect::<Result<_, _>>().unwrap();
    }

    /// Starts a cluster, and waits until it serves.
    pub fn cluster(count: usize, level: &str) -> Self {
        let rig = Self::start(count, level);
        rig.run("root", &["init", "--ranges", "2"]).ok();
        rig.wait_ready();
        rig
    }

    /// Waits until every node reports ready.
    pub fn wait_ready(&self) {
        wait_until("all nodes are ready", LIMIT, || self.nodes.iter().try_for_each(Node::is_ready));
    }

    /// The gRPC address of a node.
    pub fn address(&self, node: usize) -> &str {
        &self.nodes[node].flags().listen
    }

    /// Runs a command as `user` against one node.
    #[track_caller]
    pub fn run_at(&self, node: usize, user: &str, args: &[&str]) -> Finished {
        self.certs.run(&[args, &["--user", user, "--endpoints", self.address(node)]].concat())
    }

    /// Runs a command as `user` against the first node.
    #[track_caller]
    pub fn run(&self, user: &str, args: &[&str]) -> Finished {
        self.run_at(0, user, args)
    }

    /// Runs a command against the first node, without certificates.
    #[track_caller]
    pub fn run_plaintext(&self, args: &[&str]) -> Finished {
        run(&[args, &["--endpoints", self.address(0)]].concat(), LIMIT)
    }

    /// Changes the security policy as `root`. Nodes that have just started may refuse that at first.
    #[track_caller]
    pub fn change_policy(&self, args: &[&str]) {
        wait_until("the policy changes", LIMIT, || match self.run("root", args) {
            ended if ended.code == Some(0) => Ok(()),
            ended => Err(ended.stderr),
        });
    }

    /// Runs one step of a client.
    #[track_caller]
    pub fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        let done = self.tasks.block_on(async { tokio::time::timeout(LIMIT, work).await });
        done.expect("the step ends in time")
    }

    /// A gRPC connection to a node: over TLS as `user`, or else in plaintext.
    pub fn channel(&self, node: usize, user: Option<&str>) -> Channel {
        self.try_channel(node, user).unwrap()
    }

    /// As [`Rig::channel`], for a handshake that may fail.
    pub fn try_channel(
        &self,
        node: usize,
        user: Option<&str>,
    ) -> Result<Channel, tonic::transport::Error> {
        self.try_channel_to(self.address(node), user)
    }

    /// As [`Rig::try_channel`], to any port of a node.
    pub fn try_channel_to(
        &self,
        address: &str,
        user: Option<&str>,
    ) -> Result<Channel, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let Some(user) = user else { return self.wait(endpoint.connect()) };
        let tls = ClientTls::load(&self.certs.user(user)).unwrap();
        let dial = move |uri: Uri| {
            let tls = tls.clone();
            async move { tls.dial(&uri).await }
        };
        self.wait(connect_channel(endpoint, dial))
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        for node in &self.nodes {
            let log = node.log();
            if std::thread::panicking() {
                let lines: Vec<_> = log.lines().collect();
                let end = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n");
                eprintln!("--- log of {} ---\n{end}", node.flags().listen);
            } else {
                assert!(!log.contains("panicked at"), "a node has panicked:\n{log}");
            }
        }
    }
}
