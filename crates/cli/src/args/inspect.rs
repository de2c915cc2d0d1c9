//! The commands that report the state of the cluster and its nodes.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum Inspect {
    /// Show the cluster's health, problems and key figures
    Status,
    /// Exit 0 if the cluster is healthy; otherwise list its problems and exit 1
    #[command(after_help = HEALTH_HELP)]
    Health {
        /// Keep checking until the cluster is healthy or --timeout expires
        #[arg(long)]
        wait: bool,
    },
    /// List the nodes
    Nodes,
    /// Show the effective configuration of a running node
    NodeConfig {
        /// The node's store ID, as listed by `cribwork nodes` [default: the first endpoint that responds]
        node: Option<u64>,
    },
    /// Show the version of this program and of each node
    Version,
}

const HEALTH_HELP: &str = "\
Examples:
  cribwork health
  cribwork health --wait --timeout 2m    between the steps of a rolling restart";
