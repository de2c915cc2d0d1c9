//! The commands that report the state of the cluster and its nodes.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum Inspect {
    /// Show the cluster in numbers
    Status,
    /// List the nodes
    Nodes,
}
