//! The command-line grammar. Doc comments on the clap types are the `--help` text, written for a first-time user.
//!
//! - This file: the top-level commands, and the arguments of the small ones.
//! - `global`: options that every command takes.
//! - `backup`, `cert`, `data`, `debug`, `etcd`, `feed`, `inspect`, `rights`, `rule`, `start`, `workload`: the
//!   arguments of those commands.
//! - `consent`: the flags of commands that delete or replace data.
//! - `parse`: parsers for keys, durations and sizes.
//! - `path`: paths that no shell has expanded.
//! - `surprises`: warnings about values that are often meant otherwise.
//! - `overview`: the program's own help, and aliases.
//! - `transfer`: the arguments of `import` and `export`.
//! - `time`: the parser of times.
//! - `spelling`: advice for keys that were copied from tables.
//! - `help`: the clap command with its help text reflowed.

mod backup;
mod cert;
mod consent;
mod data;
mod debug;
mod etcd;
mod feed;
mod global;
pub(crate) mod help;
mod inspect;
mod keyspace;
mod overview;
pub(crate) mod parse;
pub(crate) mod path;
mod rights;
mod rule;
pub(crate) mod spelling;
mod start;
pub(crate) mod surprises;
mod tikv;
pub(crate) mod time;
mod transfer;
mod workload;

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Parser, Subcommand};

pub(crate) use self::backup::{
    Backup, BackupSource, Identity, Keys, RecordChoice, Restore, S3, TempDir,
};
pub(crate) use self::cert::{Cert, Certificates, Revoke, Validity};
pub(crate) use self::consent::{AllowEmpty, Consent};
pub(crate) use self::data::{
    Append, Apply, Cas, Data, Delete, Get, Kv, KvCommand, Listing, Put, Show, Span, Txn, Wait,
    txn_ttl,
};
pub(crate) use self::debug::DebugCommand;
pub(crate) use self::etcd::{Etcd, EtcdImport, EtcdUsers};
pub(crate) use self::feed::{Feed, Follow};
pub(crate) use self::global::{Format, Global, LogStyle};
pub(crate) use self::inspect::{CanStop, Inspect};
pub(crate) use self::keyspace::KeyspaceCommand;
pub(crate) use self::rights::{RightName, RoleCommand, RoleRight, SpaceName, UserCommand};
pub(crate) use self::rule::{RuleCommand, RuleSet};
pub(crate) use self::start::{NodeFlags, Serve, Start};
pub(crate) use self::tikv::{Tikv, TikvCopy};
pub(crate) use self::workload::{FeedLatency, Workload};
pub(crate) use cribwork_transfer::Family;

const NODES_MAX: i64 = 16;

/// The commit of this build, or `unknown`.
pub(crate) const COMMIT: &str = env!("CRIBWORK_COMMIT");
/// What `--version` prints after the program's name.
const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " (commit ",
    env!("CRIBWORK_COMMIT"),
    env!("CRIBWORK_BUILD"),
    ")"
);

/// A distributed transactional key-value store, sharded into ranges that are replicated with Raft.
#[derive(Debug, Parser)]
#[command(name = "cribwork", version = VERSION, subcommand_required = true)]
#[command(arg_required_else_help = true, after_help = AFTER_HELP)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

const AFTER_HELP: &str = "\
Examples:
  cribwork demo                      run a cluster in one process, under load
  cribwork start --data-dir d1 --join HOST1:20160,HOST2:20160,HOST3:20160
  cribwork init                      run once, after starting all those nodes
  cribwork txn put greeting hello && cribwork txn get greeting
  cribwork ranges --output json
  cribwork feed follow --prefix user/
  cribwork backup create /backups/main
  cribwork store compare d1 d2 d3    compare the data of stopped nodes
  cribwork store recover d3          recover from losing d1 and d2

Exit status: 0 success, 1 failure, 2 invariant violated, 3 stop is unsafe, 64 usage error, 70 node has failed.";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a cluster in this process and test it with the bank workload
    Demo(Demo),
    #[command(flatten)]
    Serve(Serve),
    /// Initialise a new cluster from started nodes; run it once
    Init(Init),
    #[command(flatten)]
    Inspect(Inspect),
    /// List the ranges in key order
    #[command(after_help = RANGES_HELP)]
    Ranges {
        /// Start with the range of this key: text, a tuple, or 0x followed by hexadecimal digits
        #[arg(long, value_name = "KEY", value_parser = parse::key)]
        from: Option<Bytes>,
        /// Treat --from as a raw key or a range bound, instead of a transactional key
        #[arg(long, requires = "from")]
        raw: bool,
        /// List at most this many ranges
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
        limit: Option<u64>,
    },
    /// Show one range; `kv locate` and `txn locate` find the range of a key
    Range {
        /// Range ID, as listed by `cribwork ranges`
        id: u64,
    },
    /// Split a range at a key
    #[command(after_help = SPLIT_HELP)]
    Split {
        /// The first key of the new range: text, a tuple, or 0x followed by hexadecimal digits
        #[arg(value_parser = parse::key)]
        key: Bytes,
        /// Treat KEY as a raw key; required to split between raw keys that share their first eight
        /// bytes
        #[arg(long)]
        raw: bool,
    },
    /// Transfer the leadership of a range to another store
    #[command(after_help = TRANSFER_HELP)]
    TransferLeader {
        /// Range ID
        id: u64,
        /// Target store ID, as listed by `cribwork nodes`; it must hold a replica of the range
        store: u64,
    },
    /// Move a replica of a range from one store to another
    #[command(after_help = MOVE_HELP)]
    MoveReplica {
        /// Range ID
        id: u64,
        /// ID of the store that holds the replica
        from: u64,
        /// ID of the store to move it to
        to: u64,
    },
    /// Merge a range with its right neighbour
    #[command(after_help = MERGE_HELP)]
    Merge {
        /// ID of the left range, which the merged range keeps
        id: u64,
    },
    /// Spread the replicas and leaders of ranges across nodes, ahead of expected load
    #[command(after_help = SCATTER_HELP)]
    Scatter {
        /// Range IDs
        #[arg(required_unless_present = "all")]
        ids: Vec<u64>,
        /// Scatter all ranges
        #[arg(long, conflicts_with = "ids")]
        all: bool,
    },
    /// Transfer all leaderships off a node, and keep them away
    #[command(after_help = DRAIN_HELP)]
    Drain {
        /// The node's store ID, as listed by `cribwork nodes`
        node: u64,
        /// Put the node back in service; this also cancels an unfinished decommissioning
        #[arg(long)]
        undo: bool,
    },
    /// Move all replicas off a node, so that it can be removed permanently
    #[command(after_help = DECOMMISSION_HELP)]
    Decommission {
        /// The node's store ID, as listed by `cribwork nodes`
        node: u64,
    },
    /// Explain the placement driver's decisions about a range or a store
    #[command(subcommand, after_help = EXPLAIN_HELP)]
    Explain(Explain),
    /// Show or change cluster-wide settings
    #[command(subcommand, after_help = CONFIG_HELP)]
    Config(ConfigCommand),
    /// Show or change where the replicas and leaders of keys are placed
    #[command(subcommand, after_help = rule::RULE_HELP)]
    Rule(RuleCommand),
    /// Run a consistency check on the replicas of every range, while the cluster is serving
    #[command(after_help = VERIFY_HELP)]
    Verify {
        /// Check only this range
        #[arg(long, value_name = "ID")]
        range: Option<u64>,
    },
    /// Give every encrypted store a new data key, and have it rewrite all its files in the background
    #[command(after_help = "\
Use it if a master key or a copy of a node's memory may have leaked. Change a leaked master key first, with
`cribwork start --old-encryption-key-file`. `cribwork nodes` shows what is left to rewrite.

Examples:
  cribwork rotate-key")]
    RotateKey,
    /// Collect diagnostics for a bug report
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Read and write raw keys, without transactions
    #[command(after_help = data::KV_HELP)]
    Kv(Kv),
    /// Read and write keys in transactions, or look up a transaction's status
    #[command(subcommand, after_help = data::TXN_HELP)]
    Txn(Txn),
    /// Convert between timestamps and times, or print the cluster's current timestamp
    #[command(after_help = time::TIMESTAMP_HELP)]
    Timestamp {
        /// A timestamp or a time [default: the cluster's current timestamp]
        #[arg(value_name = "TIME", allow_hyphen_values = true, value_parser = time::parse)]
        time: Option<time::Time>,
    },
    /// Follow the changes of transactional keys, and manage cursors
    #[command(subcommand, after_help = feed::FEED_HELP)]
    Feed(Feed),
    /// Create and manage backups in a directory, S3, GCS or Azure Blob Storage
    #[command(subcommand, after_help = backup::BACKUP_HELP)]
    Backup(Backup),
    /// Restore a backup into a cluster
    #[command(after_help = backup::RESTORE_HELP)]
    Restore(Restore),
    /// List, import or delete etcd namespaces, or reset their users
    #[command(subcommand, after_help = etcd::ETCD_HELP)]
    Etcd(Etcd),
    /// Copy keys from or to a running TiKV cluster
    #[command(subcommand, after_help = tikv::TIKV_HELP)]
    Tikv(Tikv),
    /// Create, list or delete the keyspaces of TiKV's API V2
    #[command(subcommand, after_help = keyspace::KEYSPACE_HELP)]
    Keyspace(KeyspaceCommand),
    /// Create, inspect or revoke TLS certificates
    #[command(subcommand, after_help = cert::CERT_HELP)]
    Cert(Cert),
    /// Manage users, their roles and their quotas
    #[command(subcommand, after_help = rights::USER_HELP)]
    User(UserCommand),
    /// Manage roles and their rights
    #[command(subcommand, after_help = rights::ROLE_HELP)]
    Role(RoleCommand),
    /// Show the user that this client connects as, with its roles, rights and quotas
    Whoami,
    /// Print a link to a node's web console; with a certificate, the link also logs you in
    #[command(after_help = CONSOLE_HELP)]
    Console,
    /// Run a benchmark or a correctness test against a cluster
    #[command(subcommand, after_help = WORKLOAD_HELP)]
    Workload(Workload),
    /// Inspect the data directories of stopped nodes, or recover from a loss of quorum
    #[command(subcommand, after_help = STORE_HELP)]
    Store(Store),
    /// Print a shell completion script
    #[command(after_help = COMPLETION_HELP)]
    Completion {
        /// The shell to generate it for
        shell: clap_complete::Shell,
    },
    /// Write a manual page for each command
    #[command(after_help = "Examples:\n  cribwork man ~/.local/share/man/man1")]
    Man {
        /// Directory for the pages; it is created if necessary, and pages of the same names are
        /// replaced
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

const COMPLETION_HELP: &str = "\
Examples:
  source <(cribwork completion bash)
  cribwork completion zsh > ~/.zfunc/_cribwork
  cribwork completion fish > ~/.config/fish/completions/cribwork.fish";

const MOVE_HELP: &str = "\
Adds the new replica as a learner, promotes it to a voter once it has caught up, and then removes the old replica.
Waits until the move is complete. Replica balancing may then move another replica in the opposite direction.

Example:
  cribwork move-replica 7 1 4";

const MERGE_HELP: &str = "\
First moves the right range's replicas to the stores of the left range. The right range is then
briefly unavailable while the left range takes over its keys. Waits until the merge is complete.
The empty range above all keys cannot be merged.

Example:
  cribwork merge 7";

const SCATTER_HELP: &str = "\
Regular balancing evens out each node's totals; scatter evens out only the given ranges. Waits until they are spread
as widely as possible. A new scatter replaces one that is in progress.

Examples:
  cribwork scatter 7 8 9
  cribwork scatter --all";

const DRAIN_HELP: &str = "\
Waits until the node leads no ranges. The node keeps its replicas, but gets no leaderships until you run `--undo`.
A restart needs only `cribwork can-stop`, because a node that stops transfers its leaderships by itself.

Examples:
  cribwork drain 2
  cribwork drain 2 --undo";

const DECOMMISSION_HELP: &str = "\
Each replica is first re-replicated to another node, so enough other nodes must remain for the
replication factor. Waits until the node holds no replicas. If --timeout expires, decommissioning
continues in the background; run the command again to keep waiting. To cancel it, run `cribwork
drain NODE --undo`.

Stop the node when the command has succeeded. A decommissioned node never becomes ready again,
unless you empty its data directory so that it joins as a new store.";

const EXPLAIN_HELP: &str = "\
Shows recent decisions, with the candidate stores and the reason each was rejected. Then shows the
current assessment of each scheduler: repair, drain, zones, merges, and the balancing of replicas,
leaders and load. Only the leader of the placement driver remembers decisions, so the list starts
when that leader was elected.

Examples:
  cribwork explain range 7
  cribwork explain store 3 --output json";

const VERIFY_HELP: &str = "\
Each range's leader appends an entry to its Raft log. Every replica checksums its data at that log index, and the
checksums are compared for each column family. Every node reads all its data once, while it continues to serve.
Nodes also run this check in the background, at least once a day for each range; see the cribwork_verify_* metrics.

Exit status: 0 all replicas are consistent, 2 some are inconsistent, 1 some could not be checked.";

const CONFIG_HELP: &str = "\
These settings are stored in the cluster and apply to all nodes.

Examples:
  cribwork config get
  cribwork config set repair_after 10m
  cribwork config reset repair_after
  cribwork config set replication_factor 5";

/// Subcommands of `explain`.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum Explain {
    /// Explain where a range's replicas and leader are placed
    Range {
        /// Range ID, as listed by `cribwork ranges`
        id: u64,
    },
    /// Explain which replicas and leaderships a store holds
    Store {
        /// Store ID, as listed by `cribwork nodes`
        id: u64,
    },
}

/// Subcommands of `config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Show the settings with their descriptions
    Get {
        /// Show only this setting
        key: Option<String>,
    },
    /// Change a setting
    Set {
        /// Name of the setting, as listed by `cribwork config get`
        key: String,
        /// The new value
        value: String,
    },
    /// Return a setting to its default
    Reset {
        /// Name of the setting, as listed by `cribwork config get`
        key: String,
    },
}

const STORE_HELP: &str = "\
These commands read data directories directly and ignore --endpoints. They refuse a directory that a running node is
using. Only `recover` modifies a directory; the others do not even truncate a torn write at the end of the log.
The checksum of every block that is read is verified.

Examples:
  cribwork store show /var/lib/cribwork
  cribwork store compare node1/data node2/data node3/data --output json
  cribwork store recover node3/data";

const RECOVER_HELP: &str = "\
This is a last resort: acknowledged writes may be lost, and transactions may be left partly applied. If you can bring
the other nodes back, do that instead.

Stop all nodes and pass the data directories of ALL surviving nodes; any node that you leave out
is treated as lost. Each range that has lost its quorum continues with a single replica, the one
with the newest log. Ranges that still have a quorum are unchanged. First review what may be lost
with --dry-run, and back up the directories if you have the space. Without a terminal, the command
writes only with --yes.

If the directories are on several machines, copy them to one, and copy them back afterwards. If
the command fails partway, do not start any node, and run the command again.

Afterwards, restart the surviving nodes and add new ones with empty directories; every range is re-replicated
automatically. The cluster gets a new ID, so clients must reconnect, and lost nodes that return are rejected until
their directories are emptied.

Examples:
  cribwork store recover node3/data --dry-run --output json
  cribwork store recover node3/data --yes";

const RANGES_HELP: &str = "\
To continue a listing that stopped at --limit, pass `--raw --from 0xEND_HEX`, where END_HEX is the
end_hex field of the last range in the JSON output.

Examples:
  cribwork ranges
  cribwork ranges --from user/5000 --limit 100";

const SPLIT_HELP: &str = "\
Fails if a range already starts at the key. With --raw, a key of eight bytes or more needs feature
level 8, and can add a second range bound just after the key. Small ranges are merged again after
the time in the setting merge_after.

Examples:
  cribwork split user/5000
  cribwork split 0x00ff
  cribwork split --raw session:5000";

const TRANSFER_HELP: &str = "\
Leader balancing may move the leadership again. To keep leaders in a given zone, use
`cribwork rule set`.";

const CONSOLE_HELP: &str = "\
The link points to the first endpoint that serves a console. The command works without a quorum.
To log in, the certificate's user must exist in the cluster.";

const WORKLOAD_HELP: &str = "\
Workloads write to the cluster. Before the load starts, a workload splits its keys into --ranges
ranges, and waits up to 10 seconds for their leaders to be balanced.";

/// Subcommands of `store`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Store {
    /// Read a whole store and list its column families, files and ranges; exit 1 if it is corrupt
    #[command(after_help = "\
A range's fingerprint is its key count plus a CRC-32C checksum of all its keys and values. Replicas at the same
applied index must have the same fingerprint.")]
    Show {
        /// Data directory of a stopped node
        dir: PathBuf,
        #[command(flatten)]
        keys: MasterKeys,
    },
    /// Check that the replicas on several stores hold identical data at the same applied index
    #[command(after_help = "\
Nodes that stopped at different times have applied different prefixes of the same log. Lagging replicas are first
caught up in memory, using log entries from these stores that are known to be committed because one store has applied
them. The ON DISK column shows each store's own applied index.

A range is not compared if a replica cannot be caught up, or if these directories hold only one of its replicas.
Such ranges are listed, and the exit status is not 0.

Exit status: 0 every range is identical on all stores that should hold it, 2 a range differs, 1 a store cannot be
opened or read, or some ranges could not be compared.")]
    Compare {
        /// Data directories of stopped nodes of one cluster, preferably all of them
        #[arg(required = true, num_args = 2.., value_name = "DIR")]
        dirs: Vec<PathBuf>,
        #[command(flatten)]
        keys: MasterKeys,
    },
    /// Recover a cluster after most of its nodes were permanently lost
    #[command(after_help = RECOVER_HELP)]
    Recover {
        /// Data directories of all surviving nodes, which must be stopped
        #[arg(required = true, value_name = "DIR")]
        dirs: Vec<PathBuf>,
        #[command(flatten)]
        keys: MasterKeys,
        #[command(flatten)]
        consent: Consent,
    },
}

/// The keys of stopped nodes' stores.
#[derive(Clone, Debug, Args)]
pub(crate) struct MasterKeys {
    /// A file with the master key of an encrypted store; repeat it if the stores have different keys
    #[arg(long, env = parse::variable("CRIBWORK_ENCRYPTION_KEY_FILE"), value_name = "FILE")]
    pub(crate) encryption_key_file: Vec<PathBuf>,
    /// A shell command that prints such a key
    #[arg(long, env = parse::variable("CRIBWORK_ENCRYPTION_KEY_COMMAND"), value_name = "COMMAND")]
    #[arg(hide_env_values = true)]
    pub(crate) encryption_key_command: Vec<String>,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Each node has its own temporary data directory, storage engine, runtime and metrics. The nodes
communicate over gRPC on free ports of 127.0.0.1. The exit status is 0 only if every check passes.

With --stay, a slow bank workload keeps running, and each node also serves the etcd API. The
console can stop, isolate and slow down nodes once the report has been printed. With --secure, the
demo also shows that a plaintext client and a write without the necessary right are refused.

Examples:
  cribwork demo --nodes 5 --duration 30s
  cribwork demo --stay        then open the console, and stop or isolate a node")]
pub(crate) struct Demo {
    /// Number of nodes, up to 16
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=NODES_MAX))]
    pub(crate) nodes: u32,
    /// Number of ranges that the cluster starts with, and that the accounts are split into
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub(crate) ranges: u32,
    /// How long to run transfers
    #[arg(long, default_value = "10s", value_parser = parse::duration)]
    pub(crate) duration: Duration,
    /// Number of accounts
    #[arg(long, default_value_t = 1000)]
    pub(crate) accounts: u32,
    /// Number of concurrent transfers
    #[arg(long, default_value_t = 16)]
    pub(crate) workers: u32,
    /// Keep the cluster and the bank running until Ctrl-C, with a web console that injects faults
    #[arg(long)]
    pub(crate) stay: bool,
    /// Create certificates, require mutual TLS on every connection, and enforce rights
    #[arg(long)]
    pub(crate) secure: bool,
}

#[derive(Clone, Copy, Debug, Args)]
#[command(after_help = "\
Contacts the node at the first endpoint, which forms a cluster with every node in its --join list.
The command waits up to 30 seconds for all of those nodes to respond with empty data directories,
and otherwise writes nothing. If it is interrupted, run it again against the same node.")]
pub(crate) struct Init {
    /// Number of initial ranges, not counting one empty range above all keys
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) ranges: u32,
    /// Succeed without a change if the cluster is already initialised
    #[arg(long)]
    pub(crate) if_needed: bool,
}

#[cfg(test)]
mod tests;
