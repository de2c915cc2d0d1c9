//! The commands that report the state of the cluster and its nodes.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum Inspect {
    /// Say whether the cluster can serve, list its problems, and show it in numbers
    Status,
    /// Exit 0 if the cluster is healthy, and 1 with its problems if it is not
    #[command(after_help = HEALTH_HELP)]
    Health {
        /// Check again and again until it is healthy or --timeout has passed
        #[arg(long)]
        wait: bool,
    },
    /// List the nodes
    Nodes,
    /// Show the settings that a running node uses, from its flags, environment, file and defaults
    NodeConfig {
        /// Number of the node's store, as in `cribwork nodes` [default: the first endpoint that answers]
        node: Option<u64>,
    },
    /// Show the version of this program and of each node
    Version,
}

const HEALTH_HELP: &str = "\
Examples:
  cribwork health
  cribwork health --wait --timeout 2m    after a restart, before the next one";
