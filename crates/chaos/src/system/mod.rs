//! The operating system's resources that faults use. Each has an owner that removes it when dropped.
//!
//! - `process`, `shell`, `stop`: child processes, system commands, and interruption.
//! - `disk`, `eio`, `throttle`: a node's file system, I/O errors, and limits on I/O and CPU time.
//! - `sick`: calls that hang or take long, and the limit on open files.
//! - `http`: requests to a node.
//! - `network`, `nft`: network namespaces and packet filter rules.
//! - `clock`: a node's wall clock.
//! - `probe`: tests which of these the machine supports.

pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod eio;
pub(crate) mod http;
pub(crate) mod network;
pub(crate) mod nft;
pub(crate) mod probe;
pub(crate) mod process;
mod shell;
pub(crate) mod sick;
pub(crate) mod stop;
pub(crate) mod throttle;
