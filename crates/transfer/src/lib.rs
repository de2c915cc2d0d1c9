//! Moves data into and out of a cluster, as a client. The command line adds consent, progress bars and signals.
//!
//! The modules, lowest first:
//!
//! - `error`, `options`, `input`, `observer`: what the others share.
//! - `formats/`: reads and writes JSON, CSV and TSV. `destination`: stdout, or a file that is replaced atomically.
//! - `import`, `export`: between files and a cluster.
//! - `etcd/`: from etcd into a namespace.
//! - `tikv/`: between TiKV and a cluster.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]
#![doc(hidden)]

mod destination;
mod error;
pub mod etcd;
mod export;
mod formats;
mod import;
pub mod input;
mod observer;
mod options;
pub mod tikv;

pub use error::{Cause, TransferError};
pub use export::Export;
pub use import::Import;
pub use observer::Observer;
pub use options::{
    Api, Compression, ExportOptions, Family, FileFormat, ImportOptions, Spaces, SuspectRows, raw,
};
