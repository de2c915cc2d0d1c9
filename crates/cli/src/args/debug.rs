//! The arguments of `debug`.

use std::path::PathBuf;

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum DebugCommand {
    /// Write the cluster's state, metrics and recent logs to one archive
    #[command(after_help = BUNDLE_HELP)]
    Bundle {
        /// The .tar.gz file to create; it must not exist [default: cribwork-debug-TIME.tar.gz]
        file: Option<PathBuf>,
    },
}

const BUNDLE_HELP: &str = "\
Works without a quorum, and lists the nodes that did not respond. Keys are hashed, and the archive
holds no values or secrets. It does hold addresses, paths and the names of users. Only the owner
of the file can read it.

Example:
  cribwork debug bundle incident.tar.gz";
