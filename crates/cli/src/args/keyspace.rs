//! The arguments of `keyspace`.

use clap::Subcommand;
use cribwork_types::keyspace::check_name;

use crate::args::Consent;

pub(super) const KEYSPACE_HELP: &str = "\
A keyspace is a separate set of raw and transactional keys, for clients of TiKV's API V2. DEFAULT
always exists.

The option --keyspace applies to kv, txn, feed, workload, tikv, split, ranges, role grant, role
revoke, backup create, backup follow and restore. Other commands reject it.

Examples:
  cribwork keyspace create shop
  cribwork --keyspace shop txn put greeting hello
  cribwork keyspace delete shop --yes";

/// Subcommands of `keyspace`.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyspaceCommand {
    /// Create a keyspace; no error if it exists
    Create {
        /// Up to 64 letters, digits, - and _
        #[arg(value_parser = parse_name)]
        name: String,
    },
    /// List the keyspaces
    List,
    /// Delete a keyspace and all its keys
    #[command(
        after_help = "Only a backup can bring the keys back. Without a terminal, the command needs --yes."
    )]
    Delete {
        /// The keyspace
        #[arg(value_parser = parse_name)]
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
}

pub(super) fn parse_name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned())
}
