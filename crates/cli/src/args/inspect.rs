//! The commands that report the state of the cluster and its nodes.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::parse;

#[derive(Debug, Subcommand)]
pub(crate) enum Inspect {
    /// Show the cluster's health, problems and key figures
    #[command(after_help = STATUS_HELP)]
    Status,
    /// Exit 0 if the cluster is healthy; otherwise list its problems and exit 1
    #[command(after_help = HEALTH_HELP)]
    Health {
        /// Keep checking until the cluster is healthy or --timeout expires
        #[arg(long)]
        wait: bool,
    },
    /// Exit 0 if every range keeps its quorum without a node; otherwise say why not and exit 3
    #[command(after_help = CAN_STOP_HELP)]
    CanStop(CanStop),
    /// List the nodes with their store IDs, states, replica counts and leader counts
    Nodes,
    /// Show the busiest users or clients, ranges and keys, and the transactions that block others
    #[command(after_help = TOP_HELP)]
    Top {
        /// Maximum number of rows in each list
        #[arg(long, value_name = "COUNT", default_value_t = 10)]
        limit: usize,
    },
    /// Show the effective configuration of a running node
    NodeConfig {
        /// The node's store ID, as listed by `cribwork nodes` [default: the first endpoint that responds]
        node: Option<u64>,
    },
    /// Show the version of this program and of each node
    Version,
}

#[derive(Debug, Args)]
pub(crate) struct CanStop {
    /// The node's store ID, as listed by `cribwork nodes` [default: the only endpoint]
    pub(crate) node: Option<u64>,
    /// Keep checking until the stop is safe or --timeout expires; gives up early if waiting cannot
    /// help
    #[arg(long)]
    pub(crate) wait: bool,
    /// Count another node towards a quorum only once it has run for this long
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse::duration)]
    pub(crate) min_uptime: Duration,
    /// For stop hooks: tell other checks that this node is about to stop. With TLS, needs a node's certificate
    #[arg(long, requires = "wait")]
    pub(crate) announce: bool,
}

const CAN_STOP_HELP: &str = "\
The exit status is 0 if the stop is safe, 3 if it is not, and 1 if that could not be determined.

Examples:
  cribwork can-stop 2
  cribwork can-stop 2 --wait --timeout 30m    before each step of a rolling restart";

const HEALTH_HELP: &str = "\
Warnings are printed too, but do not change the exit status.

Examples:
  cribwork health
  cribwork health --wait --timeout 2m    after `init`, or at the end of a rolling restart";

const STATUS_HELP: &str = "\
Each problem comes with a suggested command. Without a quorum, the output has one line for each
endpoint. In scripts, use `cribwork health`.";

const TOP_HELP: &str = "\
Rates cover the last few seconds. A key appears as a hash if you may not read it, or if its node
redacts keys. A transaction is listed if a request waits for it, or if it has locks and is at least
a second old.

Examples:
  cribwork top
  cribwork top --limit 3 --output json";
