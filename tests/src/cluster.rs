//! A test cluster on one machine, and helpers to run CLI commands against it.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::free_address;
use crate::node::{Node, NodeFlags};
use crate::poll::wait_until;
use crate::process::{Finished, Process};
use crate::turn::Turn;

/// How long one command may take: its own limit of 60 s (`init`) and its start.
const COMMAND_LIMIT: Duration = Duration::from_secs(90);
/// How long nodes may take until every range has a leader.
const READY_LIMIT: Duration = Duration::from_secs(30);
/// Start attempts. Another process may take a port between the check that it is free and the bind.
const START_ATTEMPTS: usize = 5;
/// Lines of each node's log that a failed test shows.
const LINES_SHOWN: usize = 60;

/// Nodes with numbers from 0. After [`Cluster::init`], node `i` holds store `i + 1`.
///
/// Dropping it kills the nodes. If the test has failed, it prints the ends of their logs; if it has
/// not, it fails when a node has panicked.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    /// Dropped after the nodes that live in it.
    _directory: TempDir,
    turn: Arc<Turn>,
}

impl Cluster {
    /// Starts nodes that are not yet a cluster, once a [`Turn`] is free.
    pub fn start(count: usize) -> Self {
        Self::configured(count, "")
    }

    /// As [`Cluster::start`], with `settings` as each node's configuration file.
    pub fn configured(count: usize, settings: &str) -> Self {
        Self::start_in(Arc::new(Turn::take()), &vec![""; count], settings)
    }

    /// Starts nodes, makes a cluster of them, and waits until all of it serves.
    pub fn with_ranges(count: usize, ranges: u32) -> Self {
        Self::in_zones(&vec![""; count], ranges)
    }

    /// As [`Cluster::with_ranges`], with a node in each of `zones`; an empty one is none.
    pub fn in_zones(zones: &[&str], ranges: u32) -> Self {
        Self::start_in(Arc::new(Turn::take()), zones, "").initialised(ranges)
    }

    /// As [`Cluster::with_ranges`], for a test that expects no election unless it kills or stops a node. By default, a
    /// node counts as dead if a busy machine stalls it for half a second.
    pub fn without_elections(count: usize, ranges: u32) -> Self {
        Self::configured(count, "raft.liveness-timeout = '30s'").initialised(ranges)
    }

    /// Makes a cluster of the nodes, and waits until all of it serves.
    #[must_use]
    pub fn initialised(self, ranges: u32) -> Self {
        self.init(ranges).ok();
        self.wait_ready();
        self.ignore_slow_disks();
        self
    }

    /// Other tests' writes can slow one node's syncs. It would then get no leaders for a minute.
    pub fn ignore_slow_disks(&self) {
        self.run(&["config", "set", "slow_sync", "0s"]).ok();
    }

    /// Starts a second set of nodes that runs concurrently with this cluster and shares its turn.
    pub fn beside(&self, count: usize) -> Self {
        Self::start_in(self.turn.clone(), &vec![""; count], "")
    }

    fn start_in(turn: Arc<Turn>, zones: &[&str], settings: &str) -> Self {
        for _ in 0..START_ATTEMPTS {
            let directory = TempDir::new().unwrap();
            let listen: Vec<_> = zones.iter().map(|_| free_address()).collect();
            let places = listen.iter().zip(zones).enumerate();
            let flags = places.map(|(number, (address, zone))| NodeFlags {
                data: directory.path().join(format!("node{number}")),
                listen: address.clone(),
                http: free_address(),
                join: listen.join(","),
                zone: (*zone).to_owned(),
                rebuild_damaged: false,
                scale: 1,
            });
            let start = |flags: NodeFlags| {
                if !settings.is_empty() {
                    std::fs::write(flags.data.with_extension("toml"), settings).unwrap();
                }
                Node::start(flags)
            };
            match flags.map(start).collect() {
                Ok(nodes) => return Self { nodes, _directory: directory, turn },
                Err(ended) if ended.stderr.contains("CW-SERVER-LISTEN") => {}
                Err(ended) => panic!("a node did not start: {ended:?}"),
            }
        }
        panic!("others take every port before a node can")
    }

    /// Starts nodes that join this cluster. Waits until each listens, not until it is a member.
    pub fn grow(&mut self, count: usize) {
        self.grow_in(&vec![""; count]);
    }

    /// As [`Cluster::grow`], with a node in each of `zones`.
    pub fn grow_in(&mut self, zones: &[&str]) {
        let join = self.endpoints().join(",");
        for zone in zones {
            let number = self.nodes.len();
            let start = || {
                let data = self._directory.path().join(format!("node{number}"));
                let (join, zone) = (join.clone(), (*zone).to_owned());
                Node::start(NodeFlags { join, zone, ..NodeFlags::alone(&data) })
            };
            let taken = |ended: &Finished| ended.stderr.contains("CW-SERVER-LISTEN");
            let mut started = start();
            for _ in 1..START_ATTEMPTS {
                if started.as_ref().is_err_and(taken) {
                    started = start();
                }
            }
            match started {
                Ok(node) => self.nodes.push(node),
                Err(ended) => panic!("a node did not start: {ended:?}"),
            }
        }
    }

    /// Runs `cribwork init`.
    pub fn init(&self, ranges: u32) -> Finished {
        let node = &self.nodes[0].flags().listen;
        let ranges = ranges.to_string();
        crate::run(&["init", "--endpoints", node, "--ranges", &ranges], COMMAND_LIMIT)
    }

    /// Waits until every running node reports ready.
    ///
    /// # Panics
    /// If a node is not ready in time.
    #[track_caller]
    pub fn wait_ready(&self) {
        wait_until("all nodes are ready", READY_LIMIT, || {
            self.nodes.iter().filter(|node| node.process_runs()).try_for_each(Node::is_ready)
        });
    }

    /// Waits until every range has a leader.
    #[track_caller]
    pub fn wait_for_leaders(&self) {
        wait_until("every range has a leader", READY_LIMIT, || match self.json(&["status"]) {
            status if status["leaderless"] == 0 => Ok(()),
            status => Err(status.to_string()),
        });
    }

    /// A node.
    pub fn node(&mut self, number: usize) -> &mut Node {
        &mut self.nodes[number]
    }

    /// All nodes.
    pub fn nodes(&mut self) -> &mut [Node] {
        &mut self.nodes
    }

    /// The gRPC addresses of all nodes.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.flags().listen.clone()).collect()
    }

    /// Starts a command against the cluster.
    pub fn spawn(&self, args: &[&str]) -> Process {
        let endpoints = self.endpoints().join(",");
        let args: Vec<&str> = args.iter().copied().chain(["--endpoints", &endpoints]).collect();
        Process::start(&args)
    }

    /// Runs a command against the cluster.
    #[track_caller]
    pub fn run(&self, args: &[&str]) -> Finished {
        self.spawn(args).wait(COMMAND_LIMIT)
    }

    /// Runs a command against the cluster, with `input` on its stdin.
    #[track_caller]
    pub fn pipe(&self, args: &[&str], input: &[u8]) -> Finished {
        let endpoints = self.endpoints().join(",");
        let args = [args, &["--endpoints", &endpoints]].concat();
        Process::start_with_input(&args, input).wait(COMMAND_LIMIT)
    }

    /// Runs a command that must succeed, and parses its JSON output.
    ///
    /// # Panics
    /// If the command fails.
    #[track_caller]
    pub fn json(&self, args: &[&str]) -> Value {
        let args: Vec<&str> = args.iter().copied().chain(["--output", "json"]).collect();
        self.run(&args).json()
    }

    /// How many ranges `store` leads, as the cluster sees it.
    #[track_caller]
    pub fn led_by(&self, store: u64) -> usize {
        let ranges = self.json(&["ranges"]);
        let led = |range: &&Value| range["leader_store"] == store;
        ranges.as_array().expect("a list of ranges").iter().filter(led).count()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let failed = std::thread::panicking();
        let mut panics = Vec::new();
        for node in self.nodes.drain(..) {
            let log = node.log();
            if failed {
                let lines: Vec<_> = log.lines().collect();
                let end = lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n");
                eprintln!("--- log of {} ---\n{end}", node.flags().listen);
            }
            panics
                .extend(log.lines().filter(|line| line.contains("panicked at")).map(str::to_owned));
        }
        assert!(failed || panics.is_empty(), "nodes have panicked: {panics:#?}");
    }
}
