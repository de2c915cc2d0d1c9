//! The commands that run a node.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub(crate) enum Serve {
    /// Run one node in the foreground
    Start(Box<Start>),
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
A setting is taken from its flag, else from its environment variable, else from the file, else it has
its default. A node with an empty directory joins the cluster of its --join list; if there is none yet, it
waits for `cribwork init`.

Examples:
  cribwork start --data-dir d1 --listen 127.0.0.1:20160 --http 127.0.0.1:20180 \\
                 --join 127.0.0.1:20160,127.0.0.1:20161,127.0.0.1:20162
  cribwork start --config /etc/cribwork.toml --listen 0.0.0.0:20160 --advertise db1.example:20160")]
pub(crate) struct Start {
    /// Directory of the store; made if there is none [default: cribwork-data]
    #[arg(long, env = "CRIBWORK_DATA_DIR", value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Where clients and nodes reach this one, gRPC [default: 127.0.0.1:20160]
    #[arg(long, env = "CRIBWORK_LISTEN", value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,
    /// Where health and metrics are [default: 127.0.0.1:20180]
    #[arg(long, env = "CRIBWORK_HTTP", value_name = "HOST:PORT")]
    pub(crate) http: Option<String>,
    /// gRPC addresses of the cluster's nodes, this one included or not; for a new cluster all of
    /// them, in the order of their store numbers
    #[arg(long, env = "CRIBWORK_JOIN", value_delimiter = ',', value_name = "HOST:PORT,...")]
    pub(crate) join: Option<Vec<String>>,
    /// The address that others use for --listen; needed if that is a wildcard [default: --listen]
    #[arg(long, env = "CRIBWORK_ADVERTISE", value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// Failure domain: replicas of a range are spread over as many zones as there are
    #[arg(long, env = "CRIBWORK_ZONE")]
    pub(crate) zone: Option<String>,
    /// If the store is damaged, set it aside (in damaged/, nothing is deleted) and join as a new,
    /// empty one, which gets its data from the others
    #[arg(long, env = "CRIBWORK_REBUILD_DAMAGED", value_name = "BOOL")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) rebuild_damaged: Option<bool>,
    /// File with settings, TOML
    #[arg(long, env = "CRIBWORK_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Threads that serve requests [default: 1]
    #[arg(long, env = "CRIBWORK_WORKERS")]
    pub(crate) workers: Option<usize>,
}
