//! The arguments of `tikv`.

use std::path::PathBuf;

use bytes::Bytes;
use clap::{ArgGroup, Args, Subcommand};

use crate::args::{AllowEmpty, Consent, Family, parse};

pub(super) const TIKV_HELP: &str = "\
Transactional keys are copied at one snapshot. Raw keys have no snapshot, so stop their writers first. Each command
reads both clusters a second time, and succeeds only if they agree. If it is interrupted, run it again in the same
directory to resume it. Keep applications away from the target until then. --timeout applies to each request.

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
#[command(group = ArgGroup::new("api").required(true))]
pub(crate) struct TikvCopy {
    /// Copy the transactional keys
    #[arg(long, group = "api")]
    pub(crate) txn: bool,
    /// Copy the raw keys, with their TTLs
    #[arg(long, group = "api")]
    pub(crate) raw: bool,
    /// The column family of the raw keys
    #[arg(long, value_enum, default_value_t, conflicts_with = "txn")]
    pub(crate) cf: Family,
    /// Only keys with this prefix: text, or 0x followed by hexadecimal digits
    #[arg(long, value_parser = parse::key)]
    pub(crate) prefix: Option<Bytes>,
    /// Start over, and overwrite or delete the keys that the target has; only differences are written
    #[arg(long)]
    pub(crate) replace: bool,
    #[command(flatten)]
    pub(crate) consent: Consent,
    #[command(flatten)]
    pub(crate) allow_empty: AllowEmpty,
    /// The file that records the progress until the command has succeeded
    #[arg(long, value_name = "FILE", default_value = "cribwork-tikv.json")]
    pub(crate) state: PathBuf,
    /// TiKV's keyspace, if it runs with API V2; --keyspace names the one in this cluster
    #[arg(long, value_name = "NAME")]
    pub(crate) tikv_keyspace: Option<String>,
    /// The value of TiKV's setting storage.enable-ttl, used only if TiKV is too old to tell. Make
    /// sure that it is right: a TiKV without TTLs crashes when it is asked for a key's TTL
    #[arg(long, value_name = "BOOL", conflicts_with_all = ["txn", "tikv_keyspace"])]
    pub(crate) tikv_enable_ttl: Option<bool>,
    /// Connect to TiKV over TLS, and trust this authority
    #[arg(long, value_name = "FILE")]
    pub(crate) tikv_cacert: Option<PathBuf>,
    /// The client certificate for TiKV
    #[arg(long, value_name = "FILE", requires_all = ["tikv_cacert", "tikv_key"])]
    pub(crate) tikv_cert: Option<PathBuf>,
    /// The private key of --tikv-cert
    #[arg(long, value_name = "FILE", requires = "tikv_cert")]
    pub(crate) tikv_key: Option<PathBuf>,
}
