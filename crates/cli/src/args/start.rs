//! The commands that run a node. Values stay text here: `start::settings` parses them, so that a wrong one is reported
//! in the log's format.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::parse::variable;

#[derive(Debug, Subcommand)]
pub(crate) enum Serve {
    /// Run a single node that is ready for use, for development
    #[command(after_help = DEV_HELP)]
    Dev(Box<NodeFlags>),
    /// Run one node in the foreground
    #[command(after_help = START_HELP)]
    Start(Box<Start>),
}

const DEV_HELP: &str = "\
With an empty directory the node makes a cluster of itself, with one replica of each range. \
Otherwise it continues with the data that is there.

Examples:
  cribwork dev
  cribwork dev --data-dir scratch --listen 127.0.0.1:0 --http 127.0.0.1:0";

const START_HELP: &str = "\
A setting is taken from its flag, else from its environment variable, else from the file, else it \
has its default. An empty variable counts as not set. A node with an empty directory joins the \
cluster of its --join list; if there is none yet, it waits for `cribwork init`.

Examples:
  cribwork start --data-dir d1 \\
      --join 127.0.0.1:20160,127.0.0.1:20161,127.0.0.1:20162
  cribwork start --config /etc/cribwork.toml \\
      --listen 0.0.0.0:20160 --advertise db1.example:20160";

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct NodeFlags {
    /// Directory of the store; made if there is none [default: cribwork-data]
    #[arg(long, env = variable("CRIBWORK_DATA_DIR"), value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Where clients and nodes reach this one, gRPC [default: 127.0.0.1:20160]
    #[arg(long, env = variable("CRIBWORK_LISTEN"), value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,
    /// Where health and metrics are [default: 127.0.0.1:20180]
    #[arg(long, env = variable("CRIBWORK_HTTP"), value_name = "HOST:PORT")]
    pub(crate) http: Option<String>,
    /// The address that others use for --listen; needed if that is a wildcard [default: --listen]
    #[arg(long, env = variable("CRIBWORK_ADVERTISE"), value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// File with settings, TOML
    #[arg(long, env = variable("CRIBWORK_CONFIG"), value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Threads that serve requests [default: 1]
    #[arg(long, env = variable("CRIBWORK_WORKERS"))]
    pub(crate) workers: Option<String>,
    /// Memory that caches and budgets are sized for, such as 2GiB [default: the machine's, or the
    /// cgroup's limit]
    #[arg(long, env = variable("CRIBWORK_MEMORY"), value_name = "SIZE")]
    pub(crate) memory: Option<String>,
}

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Start {
    #[command(flatten)]
    pub(crate) node: NodeFlags,
    /// gRPC addresses of the cluster's nodes, this one included or not; for a new cluster all of
    /// them, in the order of their store numbers
    #[arg(long, env = variable("CRIBWORK_JOIN"), value_name = "HOST:PORT,...")]
    pub(crate) join: Option<Vec<String>>,
    /// Failure domain: replicas of a range are spread over as many zones as there are
    #[arg(long, env = variable("CRIBWORK_ZONE"))]
    pub(crate) zone: Option<String>,
    /// If the store is damaged, set it aside (in damaged/, nothing is deleted) and join as a new,
    /// empty one, which gets its data from the others
    #[arg(long, env = variable("CRIBWORK_REBUILD_DAMAGED"), value_name = "BOOL")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) rebuild_damaged: Option<String>,
    /// Check the settings, print them as a configuration file, and exit
    #[arg(long)]
    pub(crate) print_config: bool,
}
