//! A network namespace for each node. All are on one bridge, which the harness and the clients also use.

use crate::system::nft::{HEALED, Rule};
use crate::system::shell;

/// Names and addresses of one run. The process id keeps concurrent runs apart.
#[derive(Clone, Copy, Debug)]
struct Names {
    run: u32,
}

impl Names {
    fn bridge(self) -> String {
        format!("cwb{}", self.run)
    }

    fn namespace(self, node: usize) -> String {
        format!("cwn{}-{node}", self.run)
    }

    fn link(self, node: usize) -> String {
        format!("cwv{}-{node}", self.run)
    }

    /// An address in 10.213.0.0/16, which few networks use.
    fn address(self, last: usize) -> String {
        format!("10.213.{}.{last}", self.run % 250)
    }
}

/// The last octet of the host's address, from which clients connect.
const HOST: usize = 254;

/// The namespaces and the bridge. Dropping it removes them.
#[derive(Debug)]
pub(crate) struct Network {
    names: Names,
    nodes: usize,
}

impl Network {
    /// Creates them for nodes 0 to `nodes - 1`.
    pub(crate) fn new(nodes: usize) -> anyhow::Result<Self> {
        let names = Names { run: std::process::id() % 100_000 };
        // Created first, so that a partial set-up is removed if a later step fails.
        let network = Self { names, nodes };
        let bridge = names.bridge();
        shell::run(&format!("ip link add {bridge} type bridge"))?;
        shell::run(&format!("ip addr add {}/24 dev {bridge}", names.address(HOST)))?;
        shell::run(&format!("ip link set {bridge} up"))?;
        for node in 0..nodes {
            let (space, link) = (names.namespace(node), names.link(node));
            let address = names.address(node + 1);
            shell::run(&format!("ip netns add {space}"))?;
            shell::run(&format!("ip -n {space} link set lo up"))?;
            shell::run(&format!("ip link add {link} type veth peer name eth0 netns {space}"))?;
            shell::run(&format!("ip link set {link} master {bridge} up"))?;
            shell::run(&format!("ip -n {space} addr add {address}/24 dev eth0"))?;
            shell::run(&format!("ip -n {space} link set eth0 up"))?;
        }
        Ok(network)
    }

    /// The IP address of a node.
    pub(crate) fn address(&self, node: usize) -> String {
        self.names.address(node + 1)
    }

    /// The addresses of all other nodes.
    pub(crate) fn others(&self, node: usize) -> Vec<String> {
        (0..self.nodes).filter(|other| *other != node).map(|other| self.address(other)).collect()
    }

    /// The prefix that runs a command in a node's namespace, under the same process id. Unlike `ip netns exec`, it does
    /// not copy the mounts, which would keep a file system busy after a power cut.
    pub(crate) fn enter(&self, node: usize) -> [String; 2] {
        ["nsenter".to_owned(), format!("--net=/run/netns/{}", self.names.namespace(node))]
    }

    /// Replaces a node's packet filter rule.
    pub(crate) fn set(&self, node: usize, rule: &Rule) -> anyhow::Result<()> {
        self.apply(node, &rule.text())
    }

    /// Lets all packets of a node through.
    pub(crate) fn heal(&self, node: usize) -> anyhow::Result<()> {
        self.apply(node, HEALED)
    }

    fn apply(&self, node: usize, rules: &str) -> anyhow::Result<()> {
        let [nsenter, space] = self.enter(node);
        shell::run_args(&[&nsenter, &space, "nft", "-f", "-"], rules).map(|_| ())
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for node in 0..self.nodes {
            // This removes its link too. It fails for a namespace that was never created.
            let _ = shell::run(&format!("ip netns del {}", self.names.namespace(node)));
        }
        let _ = shell::run(&format!("ip link del {}", self.names.bridge()));
    }
}
