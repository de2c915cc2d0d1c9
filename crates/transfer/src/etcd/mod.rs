//! Imports from etcd.
//!
//! - `dial`: connects to the members of a running etcd. `source` reads it, and `copy` writes it into a namespace.
//! - `file`: the same for a snapshot file.

mod copy;
pub(crate) mod dial;
pub mod file;
mod source;

use std::path::PathBuf;

pub use self::copy::copy;
pub use self::source::{COMPACTED_CODE, Head, Source};

// The fields are flags, and their comments are the help.
#[derive(Debug, clap::Args)]
pub struct SourceOptions {
    /// Client URLs of the source's members, separated by commas
    #[arg(long, value_name = "URL", value_delimiter = ',', required_unless_present_any = ["cancel", "file"])]
    pub from: Vec<String>,
    /// The authority of the source's certificates, in PEM; required for https
    #[arg(long, value_name = "FILE")]
    pub from_cacert: Option<PathBuf>,
    /// The host that the source's certificate must be for [default: the host of --from]
    #[arg(long, value_name = "HOST", requires = "from_cacert")]
    pub from_server_name: Option<String>,
    /// The client certificate for the source, in PEM
    #[arg(long, value_name = "FILE", requires_all = ["from_key", "from_cacert"])]
    pub from_cert: Option<PathBuf>,
    /// The private key of --from-cert, in PEM
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    pub from_key: Option<PathBuf>,
    /// A user of the source who may read all keys; without PASSWORD, it is read from CRIBWORK_FROM_PASSWORD
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    pub from_user: Option<String>,
}
