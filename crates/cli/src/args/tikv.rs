//! The arguments of `tikv`.

use bytes::Bytes;
use clap::{Args, Subcommand};
use cribwork_transfer::tikv::CopyOptions;

use crate::args::{AllowEmpty, Consent, parse};

pub(super) const TIKV_HELP: &str = "\
Transactional keys are copied at one snapshot. Raw keys have no snapshot, so stop their writers first. Each command
reads both clusters a second time, and succeeds only if they agree. If it is interrupted, run it again in the same
directory to resume it. Keep applications away from the target until then. --timeout applies to each request.
TiKV cannot keep the deadline of a transactional key, so an exported key never expires there.

Examples:
  cribwork tikv import --from pd1:2379 --txn
  cribwork tikv import --from pd1:2379 --raw --tikv-keyspace DEFAULT --keyspace DEFAULT
  cribwork tikv export --to pd1:2379 --txn --replace";

/// Subcommands of `tikv`.
#[derive(Debug, Subcommand)]
pub(crate) enum Tikv {
    /// Copy the keys of a running TiKV cluster into this cluster
    #[command(after_help = TIKV_HELP)]
    Import {
        /// Addresses of TiKV's placement driver (PD)
        #[arg(long, value_name = "HOST:PORT,...")]
        from: String,
        #[command(flatten)]
        copy: TikvCopy,
    },
    /// Copy the keys of this cluster into a running TiKV cluster
    #[command(after_help = TIKV_HELP)]
    Export {
        /// Addresses of TiKV's placement driver (PD)
        #[arg(long, value_name = "HOST:PORT,...")]
        to: String,
        #[command(flatten)]
        copy: TikvCopy,
    },
}

#[derive(Debug, Args)]
pub(crate) struct TikvCopy {
    #[command(flatten)]
    pub(crate) options: CopyOptions,
    /// Only keys with this prefix: text, a tuple, or 0x followed by hexadecimal digits
    #[arg(long, value_parser = parse::key)]
    pub(crate) prefix: Option<Bytes>,
    #[command(flatten)]
    pub(crate) consent: Consent,
    #[command(flatten)]
    pub(crate) allow_empty: AllowEmpty,
}
