//! What can be asked for. Help texts are written for somebody who has never seen a cluster; what is
//! not built is not here, so that clap refuses it.

mod data;
mod global;
mod inspect;
mod start;
mod workload;

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Parser, Subcommand};

pub(crate) use self::data::{
    Apply, Cas, Data, Delete, Family, Get, Kv, KvCommand, Listing, Put, Show, Span, Txn,
};
pub(crate) use self::global::{Format, Global, LogForm};
pub(crate) use self::inspect::Inspect;
pub(crate) use self::start::{Serve, Start};
pub(crate) use self::workload::Workload;
use crate::parse;

const NODES_MAX: i64 = 16;

/// A transactional key-value store that splits itself into ranges and replicates each with Raft.
#[derive(Debug, Parser)]
#[command(name = "cribwork", version, subcommand_required = true)]
#[command(arg_required_else_help = true, after_help = AFTER_HELP)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

const AFTER_HELP: &str = "\
Examples:
  cribwork demo                      a cluster in one process, under load
  cribwork start --data-dir d1 --join HOST1:20160,HOST2:20160,HOST3:20160
  cribwork init                      once, when all these nodes are started
  cribwork kv put greeting hello && cribwork kv get greeting
  cribwork ranges --output json
  cribwork store compare d1 d2 d3    whether stopped nodes hold the same
  cribwork store recover d3          what is left if d1 and d2 are lost

Exit status: 0 done, 1 failed, 2 an invariant is violated, 64 wrong usage.";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a whole cluster in this process and prove it by moving money
    Demo(Demo),
    #[command(flatten)]
    Serve(Serve),
    /// Make a cluster out of started nodes; once
    Init(Init),
    #[command(flatten)]
    Inspect(Inspect),
    /// List the ranges in key order
    Ranges,
    /// Show one range; `kv locate` and `txn locate` find the range of a key
    Range {
        /// Number of the range, as in `cribwork ranges`
        id: u64,
    },
    /// Make a key the bound of a range
    #[command(after_help = "Examples:\n  cribwork split user/5000\n  cribwork split 0x00ff")]
    Split {
        /// Text, or bytes as 0x and hexadecimal digits
        #[arg(value_parser = parse::key)]
        key: Bytes,
    },
    /// Make another store lead a range
    TransferLeader {
        /// Number of the range
        id: u64,
        /// Number of the store, as in `cribwork nodes`; it must hold a replica
        store: u64,
    },
    /// Move the replica of a range from one store to another
    #[command(after_help = MOVE_HELP)]
    MoveReplica {
        /// Number of the range
        id: u64,
        /// The store that holds a replica now
        from: u64,
        /// The store that shall hold it
        to: u64,
    },
    /// Merge a range with its right neighbour
    #[command(after_help = MERGE_HELP)]
    Merge {
        /// Number of the left range, which stays
        id: u64,
    },
    /// Move the replicas and leaders of some ranges apart, before load comes to them
    #[command(after_help = SCATTER_HELP)]
    Scatter {
        /// Numbers of the ranges
        #[arg(required_unless_present = "all")]
        ids: Vec<u64>,
        /// Scatter all ranges
        #[arg(long, conflicts_with = "ids")]
        all: bool,
    },
    /// Move all leaderships away from a node, so that it can be stopped without anybody noticing
    #[command(after_help = DRAIN_HELP)]
    Drain {
        /// Number of the node's store, as in `cribwork nodes`
        node: u64,
        /// Put the node back in service
        #[arg(long)]
        undo: bool,
    },
    /// Move all replicas away from a node, so that it can be removed for good
    #[command(after_help = DECOMMISSION_HELP)]
    Decommission {
        /// Number of the node's store, as in `cribwork nodes`
        node: u64,
    },
    /// Say why placement does what it does, or does nothing
    #[command(subcommand, after_help = EXPLAIN_HELP)]
    Explain(Explain),
    /// Read and change settings of the whole cluster
    #[command(subcommand, after_help = CONFIG_HELP)]
    Config(ConfigCommand),
    /// Prove that the replicas of every range are equal, while the cluster runs
    #[command(after_help = VERIFY_HELP)]
    Verify {
        /// Only this range
        #[arg(long, value_name = "ID")]
        range: Option<u64>,
    },
    /// Read and write keys without transactions
    #[command(after_help = data::KV_HELP)]
    Kv(Kv),
    /// Read and write keys, each command one transaction, or see what became of one
    #[command(subcommand, after_help = data::TXN_HELP)]
    Txn(Txn),
    /// Load a cluster and measure, or prove that it keeps its promises
    #[command(subcommand)]
    Workload(Workload),
    /// Look at the data directories of stopped nodes, or go on with what is left of a cluster
    #[command(subcommand, after_help = STORE_HELP)]
    Store(Store),
    /// Print a script that completes commands and options in a shell
    #[command(after_help = COMPLETION_HELP)]
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
}

const COMPLETION_HELP: &str = "\
Examples:
  source <(cribwork completion bash)
  cribwork completion zsh > ~/.zfunc/_cribwork
  cribwork completion fish > ~/.config/fish/completions/cribwork.fish";

const MOVE_HELP: &str = "\
The new replica receives the data first and votes once it has caught up; then the old one goes. Returns
when that is done. Replica balance may move another one in exchange.

Example:
  cribwork move-replica 7 1 4";

const MERGE_HELP: &str = "\
The replicas of the right one move to the stores of the left one first. Then it stops for a moment, until its
keys belong to the left one. Returns when that is done.

Example:
  cribwork merge 7";

const SCATTER_HELP: &str = "\
Balance looks at how much each node holds in all; this at how many of these very ranges. Returns when they are
as far apart as they can be. A later one takes the place of one that is under way.

Examples:
  cribwork scatter 7 8 9
  cribwork scatter --all";

const DRAIN_HELP: &str = "\
Returns when the node leads nothing any more. Its replicas stay, and it gets no leaders until `--undo`.

Examples:
  cribwork drain 2             then stop node 2, upgrade it, start it again
  cribwork drain 2 --undo";

const DECOMMISSION_HELP: &str = "\
Every replica is made anew on another node first, so there must be enough other nodes for the replication
factor. Returns when the node holds nothing. If that takes longer than --timeout it goes on all the same,
and running the command again waits again. `cribwork drain NODE --undo` stops it.";

const EXPLAIN_HELP: &str = "\
Shows what was decided lately, with the stores that were weighed and why each was rejected; then what each
scheduler thinks now: repair, drain, zones, merges, and balance of replicas, leaders and load.

Examples:
  cribwork explain range 7
  cribwork explain store 3 --output json";

const VERIFY_HELP: &str = "\
Each range's leader adds an entry to its log; every replica sums up what it holds behind that very entry,
and the sums are compared, for each column family. Reads all data once on every node, beside other work.
The nodes do the same by themselves, each range once a day or more; see the metrics cribwork_verify_*.

Exit status: 0 all replicas of all ranges are equal, 2 some differ, 1 some could not be compared.";

const CONFIG_HELP: &str = "\
The settings are kept by the cluster and hold for all nodes at once.

Examples:
  cribwork config get
  cribwork config set repair_after 10m
  cribwork config set replication_factor 5";

/// What can be explained.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum Explain {
    /// Why the replicas and the leader of a range are where they are
    Range {
        /// Number of the range, as in `cribwork ranges`
        id: u64,
    },
    /// Why a node holds and leads what it does
    Store {
        /// Number of the store, as in `cribwork nodes`
        id: u64,
    },
}

/// Commands of `config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Show the settings and what they mean
    Get {
        /// Only this one
        key: Option<String>,
    },
    /// Change a setting
    Set {
        /// Name of the setting, as in `cribwork config get`
        key: String,
        /// Its new value
        value: String,
    },
}

const STORE_HELP: &str = "\
Works on directories, not on a cluster: no --endpoints. A directory that a node is running on is
refused; of others nothing is changed, not even a log's torn end, unless `recover` is told to. Every
block read is checked.

Examples:
  cribwork store show /var/lib/cribwork
  cribwork store compare node1/data node2/data node3/data --output json
  cribwork store recover node3/data";

const RECOVER_HELP: &str = "\
The last resort: writes that were acknowledged may be lost, and transactions may be there in part. If the
other nodes can be brought back, do that.

Stop all nodes, and give the directories of ALL that are left; whoever is not among them is lost. Of each range
the replica with the newest log goes on as its only one; ranges of which a majority is left stay as they are. Without
--yes nothing is written: see what may be lost, and copy the directories if there is room.

Then start these nodes again, and new ones with empty directories: every range gets its replicas back by itself. The
cluster has another id from then on, so clients have to connect anew, and lost nodes that come back are refused
until their directories are emptied.

Examples:
  cribwork store recover node3/data --output json
  cribwork store recover node3/data --yes";

/// Commands of `store`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Store {
    /// Read all of one store and list families, files and ranges; exit 1 if anything is damaged
    #[command(after_help = "\
The fingerprint of a range is the number of its keys and a CRC-32C over all keys and values: two
replicas that stand at the same index must have the same.")]
    Show {
        /// Data directory of a stopped node
        dir: PathBuf,
    },
    /// Prove that the replicas on some stores are equal, byte for byte, at equal applied index
    #[command(after_help = "\
Nodes that stopped at different moments have applied different prefixes of the same log. Who is
behind is brought up to the others first, in memory: by entries from the logs on these stores
that are certainly committed, because one of them has applied them. ON DISK is what each store
had applied by itself.

A range that cannot be brought up, or of which only one replica is in these directories, is not
compared; it is named, and the exit status is not 0.

Exit status: 0 every range is equal on all stores that should hold it, 2 one differs, 1 a store
cannot be opened or read, or not every range could be compared.")]
    Compare {
        /// Data directories of stopped nodes of one cluster; best of all of them
        #[arg(required = true, num_args = 2.., value_name = "DIR")]
        dirs: Vec<PathBuf>,
    },
    /// Go on with what is left after most nodes were lost for good
    #[command(after_help = RECOVER_HELP)]
    Recover {
        /// Data directories of all nodes that are left, stopped
        #[arg(required = true, value_name = "DIR")]
        dirs: Vec<PathBuf>,
        /// Do it, instead of only saying what would be done
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Each node has a data directory (removed at the end), an engine, a runtime and metrics of its own; they
talk over gRPC on free ports of 127.0.0.1. Exit status 0 only if every check holds.

Examples:
  cribwork demo --nodes 5 --duration 30s
  cribwork demo --stay        then use it from another terminal")]
pub(crate) struct Demo {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=NODES_MAX))]
    pub(crate) nodes: u32,
    /// Ranges that the cluster begins with, and that the accounts are split into
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub(crate) ranges: u32,
    /// How long money moves
    #[arg(long, default_value = "10s", value_parser = parse::duration)]
    pub(crate) duration: Duration,
    /// Number of accounts
    #[arg(long, default_value_t = 1000)]
    pub(crate) accounts: u32,
    /// Transfers under way at the same time
    #[arg(long, default_value_t = 16)]
    pub(crate) workers: u32,
    /// Keep the cluster running afterwards, until Ctrl-C
    #[arg(long)]
    pub(crate) stay: bool,
}

#[derive(Clone, Copy, Debug, Args)]
#[command(after_help = "\
Asks the node at --endpoints, which takes every node of its --join list into the cluster. All of them
must be started, with empty data directories. An init that was interrupted can be repeated.")]
pub(crate) struct Init {
    /// Ranges to begin with, beside an empty one above all keys
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) ranges: u32,
}

#[cfg(test)]
mod tests;
