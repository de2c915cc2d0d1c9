//! The commands that run a node. Values stay strings here: `commands::start::settings` parses them, so that an invalid
//! one is reported in the configured log format.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::args::parse::variable;

#[derive(Debug, Subcommand)]
pub(crate) enum Serve {
    /// Run a ready-to-use single-node cluster, for development
    #[command(after_help = DEV_HELP)]
    Dev(Box<NodeFlags>),
    /// Run one node in the foreground
    #[command(after_help = START_HELP)]
    Start(Box<Start>),
}

const DEV_HELP: &str = "\
With an empty data directory, the node initialises a single-node cluster with one replica of each range. \
Otherwise it reuses the existing data. It also serves the etcd v3 API.

Examples:
  cribwork dev
  cribwork dev --data-dir scratch --listen 127.0.0.1:0 --http 127.0.0.1:0";

const START_HELP: &str = "\
Flags override environment variables, which override the configuration file, which overrides the defaults. \
An empty variable counts as unset. A node with an empty data directory joins the cluster of the nodes in its \
--join list. If they have no cluster yet, it waits for `cribwork init`.

On SIGINT or SIGTERM, the node transfers its leaderships and exits. A second signal stops it
immediately. On SIGHUP, it reloads its certificates.

Examples:
  cribwork start --data-dir d1 \\
      --join 127.0.0.1:20160,127.0.0.1:20161,127.0.0.1:20162
  cribwork start --config /etc/cribwork.toml \\
      --listen 0.0.0.0:20160 --advertise db1.example:20160";

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct NodeFlags {
    /// Data directory; created if it does not exist [default: cribwork-data]
    #[arg(long, env = variable("CRIBWORK_DATA_DIR"), value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// gRPC listen address, for clients and other nodes [default: 127.0.0.1:20160]
    #[arg(long, env = variable("CRIBWORK_LISTEN"), value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,
    /// HTTP listen address, for the console, health checks and metrics [default: 127.0.0.1:20180]
    #[arg(long, env = variable("CRIBWORK_HTTP"), value_name = "HOST:PORT")]
    pub(crate) http: Option<String>,
    /// Which clients the web console serves: auto (those on the loopback interface, and all while auth is on), open
    /// (all) or off [default: auto]
    #[arg(long, env = variable("CRIBWORK_CONSOLE"), value_name = "MODE")]
    pub(crate) console: Option<String>,
    /// Host names under which the console is opened, besides IP addresses, localhost and the advertised host
    #[arg(long, env = variable("CRIBWORK_CONSOLE_HOST"), value_name = "NAME,...")]
    pub(crate) console_host: Option<Vec<String>>,
    /// gRPC address to advertise to clients and other nodes; required if --listen is a wildcard [default: --listen]
    #[arg(long, env = variable("CRIBWORK_ADVERTISE"), value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// Serve the etcd v3 API of the namespace `default` on this address [default: none; for dev, 127.0.0.1:2379, or a
    /// free port if that is taken]
    #[arg(long, env = variable("CRIBWORK_ETCD_LISTEN"), value_name = "HOST:PORT")]
    pub(crate) etcd_listen: Option<String>,
    /// Address to advertise to etcd clients; required if --etcd-listen is a wildcard [default: --etcd-listen]
    #[arg(long, env = variable("CRIBWORK_ETCD_ADVERTISE"), value_name = "HOST:PORT")]
    pub(crate) etcd_advertise: Option<String>,
    /// Serve only TLS on --etcd-listen, with this certificate in place of the node's
    #[arg(long, env = variable("CRIBWORK_ETCD_CERT_FILE"), value_name = "FILE")]
    pub(crate) etcd_cert_file: Option<PathBuf>,
    /// The private key of --etcd-cert-file
    #[arg(long, env = variable("CRIBWORK_ETCD_KEY_FILE"), value_name = "FILE")]
    pub(crate) etcd_key_file: Option<PathBuf>,
    /// Require the clients of --etcd-listen to have a certificate from one of these authorities
    #[arg(long, env = variable("CRIBWORK_ETCD_TRUSTED_CA_FILE"), value_name = "FILE")]
    pub(crate) etcd_trusted_ca_file: Option<PathBuf>,
    /// Use the common name of an etcd client's certificate as its user name in the namespace
    #[arg(long, env = variable("CRIBWORK_ETCD_CLIENT_CERT_AUTH"), value_name = "BOOL")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) etcd_client_cert_auth: Option<String>,
    /// Also serve the metrics and health checks of --etcd-listen on this address, in plaintext and to anyone
    #[arg(long, env = variable("CRIBWORK_ETCD_METRICS_LISTEN"), value_name = "HOST:PORT")]
    pub(crate) etcd_metrics_listen: Option<String>,
    /// Origins of the web pages that may use the JSON gateway of --etcd-listen, or * [default: none]
    #[arg(long, env = variable("CRIBWORK_ETCD_CORS"), value_name = "ORIGIN,...")]
    pub(crate) etcd_cors: Option<String>,
    /// Serve another etcd namespace on its own port. For several, repeat the flag or separate them with semicolons
    #[arg(long, env = variable("CRIBWORK_ETCD_NAMESPACE"), value_name = "NAME=LISTEN[,ADVERTISE]")]
    pub(crate) etcd_namespace: Option<Vec<String>>,
    /// Interval between the progress notifications of an idle etcd watcher that asked for them [default: 10m]
    #[arg(long, env = variable("CRIBWORK_ETCD_PROGRESS_INTERVAL"), value_name = "DURATION")]
    pub(crate) etcd_progress_interval: Option<String>,
    /// This node's name in the etcd member list [default: store-ID]
    #[arg(long, env = variable("CRIBWORK_ETCD_NAME"), value_name = "NAME")]
    pub(crate) etcd_name: Option<String>,
    /// Maximum number of operations in a branch of an etcd transaction, up to 32768 [default: 128]
    #[arg(long, env = variable("CRIBWORK_ETCD_MAX_TXN_OPS"), value_name = "COUNT")]
    pub(crate) etcd_max_txn_ops: Option<String>,
    /// Maximum size of an etcd request that may write, up to 10MiB [default: 1536KiB]
    #[arg(long, env = variable("CRIBWORK_ETCD_MAX_REQUEST_BYTES"), value_name = "SIZE")]
    pub(crate) etcd_max_request_bytes: Option<String>,
    /// Export request traces to this OpenTelemetry collector, by OTLP over HTTP [default: none]
    #[arg(long, env = variable("CRIBWORK_TRACE_ENDPOINT"), value_name = "URL")]
    pub(crate) trace_endpoint: Option<String>,
    /// Share of requests to export besides the slow ones, from 0 to 1 [default: 0.001]
    #[arg(long, env = variable("CRIBWORK_TRACE_SAMPLE"), value_name = "RATIO")]
    pub(crate) trace_sample: Option<String>,
    /// Configuration file, in TOML
    #[arg(long, env = variable("CRIBWORK_CONFIG"), value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Number of threads that serve requests [default: 1 below 4 cores, else three quarters of the cores, up to 16]
    #[arg(long, env = variable("CRIBWORK_WORKERS"))]
    pub(crate) workers: Option<String>,
    /// Amount of memory to size caches and budgets for, such as 2GiB or 50% [default: the machine's memory or the
    /// cgroup limit]
    #[arg(long, env = variable("CRIBWORK_MEMORY"), value_name = "SIZE")]
    pub(crate) memory: Option<String>,
    /// Which connections must use TLS: accept (none), peers (those between nodes) or required
    /// (all). The cluster setting tls applies if it is stricter
    /// [default with --certs-dir: required]
    #[arg(long, env = variable("CRIBWORK_TLS"), value_name = "MODE")]
    pub(crate) tls: Option<String>,
    /// Write the audit log to this file, even while auth is off [default while auth is trial or on: audit.log in the
    /// data directory]
    #[arg(long, env = variable("CRIBWORK_AUDIT_LOG"), value_name = "FILE")]
    pub(crate) audit_log: Option<PathBuf>,
    /// Whether logs show a hash in place of each key: true or false [default: true while auth is trial or on, and on
    /// an encrypted store]
    #[arg(long, env = variable("CRIBWORK_REDACT"), value_name = "BOOL")]
    pub(crate) redact: Option<String>,
    /// Encrypt the store with the master key in this file: 64 hexadecimal digits, as from `openssl rand -hex 32`
    #[arg(long, env = variable("CRIBWORK_ENCRYPTION_KEY_FILE"), value_name = "FILE")]
    pub(crate) encryption_key_file: Option<PathBuf>,
    /// Encrypt the store with the master key that this shell command prints
    #[arg(long, env = variable("CRIBWORK_ENCRYPTION_KEY_COMMAND"), value_name = "COMMAND")]
    #[arg(hide_env_values = true)]
    pub(crate) encryption_key_command: Option<String>,
    /// To change the master key: the file of the key that the store has had so far
    #[arg(long, env = variable("CRIBWORK_OLD_ENCRYPTION_KEY_FILE"), value_name = "FILE")]
    pub(crate) old_encryption_key_file: Option<PathBuf>,
    /// To change the master key: a shell command that prints the key that the store has had so far
    #[arg(long, env = variable("CRIBWORK_OLD_ENCRYPTION_KEY_COMMAND"), value_name = "COMMAND")]
    #[arg(hide_env_values = true)]
    pub(crate) old_encryption_key_command: Option<String>,
    /// Turn encryption off: use the master key only to rewrite the store as a plain one
    #[arg(long, env = variable("CRIBWORK_DECRYPT_STORE"), value_name = "BOOL")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) decrypt_store: Option<String>,
}

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Start {
    #[command(flatten)]
    pub(crate) node: NodeFlags,
    /// gRPC addresses of the cluster's nodes, which may include this one. For a new cluster, list all nodes; store IDs
    /// are assigned in this order
    #[arg(long, env = variable("CRIBWORK_JOIN"), value_name = "HOST:PORT,...")]
    pub(crate) join: Option<Vec<String>>,
    /// Failure domain, as ZONE or REGION/ZONE; the replicas of a range are spread over as many as possible
    #[arg(long, env = variable("CRIBWORK_ZONE"))]
    pub(crate) zone: Option<String>,
    /// If the store is corrupt, move it to damaged/ (nothing is deleted) and rejoin as a new, empty store that is
    /// re-replicated from the other nodes
    #[arg(long, env = variable("CRIBWORK_REBUILD_DAMAGED"), value_name = "BOOL")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) rebuild_damaged: Option<String>,
    /// Validate the settings, print them as a configuration file, and exit
    #[arg(long)]
    pub(crate) print_config: bool,
}
