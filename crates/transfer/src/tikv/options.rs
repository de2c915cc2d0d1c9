//! The options of a copy. The fields are flags, and their comments are the help.

use std::path::PathBuf;

use clap::{ArgGroup, Args};

use crate::Family;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("api").required(true))]
pub struct CopyOptions {
    /// Copy the transactional keys
    #[arg(long, group = "api")]
    pub txn: bool,
    /// Copy the raw keys, with their TTLs
    #[arg(long, group = "api")]
    pub raw: bool,
    /// The column family of the raw keys
    #[arg(long, value_enum, default_value_t, conflicts_with = "txn")]
    pub cf: Family,
    /// Start over, and overwrite or delete the keys that the target has; only differences are written
    #[arg(long)]
    pub replace: bool,
    /// The file that records the progress until the command has succeeded
    #[arg(long, value_name = "FILE", default_value = "cribwork-tikv.json")]
    pub state: PathBuf,
    /// TiKV's keyspace, if it runs with API V2; --keyspace names the one in this cluster
    #[arg(long, value_name = "NAME")]
    pub tikv_keyspace: Option<String>,
    /// The value of TiKV's setting storage.enable-ttl, used only if TiKV is too old to tell. Make
    /// sure that it is right: a TiKV without TTLs crashes when it is asked for a key's TTL
    #[arg(long, value_name = "BOOL", conflicts_with_all = ["txn", "tikv_keyspace"])]
    pub tikv_enable_ttl: Option<bool>,
    /// Connect to TiKV over TLS, and trust this authority
    #[arg(long, value_name = "FILE")]
    pub tikv_cacert: Option<PathBuf>,
    /// The client certificate for TiKV
    #[arg(long, value_name = "FILE", requires_all = ["tikv_cacert", "tikv_key"])]
    pub tikv_cert: Option<PathBuf>,
    /// The private key of --tikv-cert
    #[arg(long, value_name = "FILE", requires = "tikv_cert")]
    pub tikv_key: Option<PathBuf>,
}
