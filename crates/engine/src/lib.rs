//! A node's storage: an ordered key-value engine with column families, one write-ahead log and snapshots, and the
//! group-commit log writer on top of it.
//!
//! Only this crate uses RocksDB directly; the others use [`Engine`]. [`MemoryEngine`] is an equivalent in-memory
//! implementation for tests and the simulator, and can simulate a crash that loses unsynced writes.
//!
//! ```text
//!  appends of all groups --> LogWriter --one write, one sync--+
//!  apply task --> write buffer ---one unsynced write----------+--> Engine (one log) --> disk
//!  reads <------------------------snapshots, cursors----------+
//! ```
//!
//! Invariant: all writes go through the engine's single write-ahead log in order, so after a crash the store holds a
//! prefix of the writes that includes everything synced. Only ingested files are outside that order.
//!
//! Modules, lowest first:
//! - `summary/`: sizes and searches from the summaries of table files;
//! - `error`, `options`, `metrics`, `statistics`, `scratch`, `incoming`, `api`, `bounds`, `cache_only`, `identity`,
//!   `mutants`, `progress`, `sync`: the traits and shared types;
//! - `data_dir/`: the directory's lock, format version and corruption marker;
//! - `encryption/`: the data keys of a store, and its encrypted files;
//! - `memory/` and `rocks/`: the two engines;
//! - `watched`, `write_back/`, `log_writer` and [`testing`]: layers over any engine.

#![deny(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]

mod api;
mod bounds;
mod cache_only;
mod data_dir;
mod encryption;
mod error;
#[cfg(test)]
mod fuzz;
mod identity;
mod incoming;
mod log_writer;
mod memory;
mod metrics;
mod mutants;
mod options;
mod progress;
mod rocks;
mod scratch;
mod statistics;
#[doc(hidden)]
pub mod summary;
mod sync;
pub mod testing;
mod watched;
mod write_back;

#[doc(hidden)]
pub use api::{BlobGarbage, scan_sizes};
pub use api::{Cursor, DiskSpace, Engine, EngineSnapshot, KEY_STORED_BYTES_MAX, check_keys};
pub use cache_only::{cache_only, check_disk_read, has_missed_cache};
pub use data_dir::damage::{finish_set_aside, has_database, note_damage, noted_damage, set_aside};
pub use data_dir::format::FORMAT_VERSION;
#[doc(hidden)]
pub use encryption::keys_file::check_master_keys;
#[doc(hidden)]
pub use encryption::{Encryption, EncryptionGoal, EncryptionStatus, StoreKeys};
pub use error::EngineError;
pub use identity::{IDENTITY_KEY, StoreIdentity, identity, save_identity};
#[doc(hidden)]
pub use incoming::{Incoming, IncomingStep, Intercepted, RangeEnds};
pub use log_writer::{LogCallback, LogWrite, LogWriter, LogWriterOptions};
pub use memory::MemoryEngine;
pub use metrics::LogWriterMetrics;
pub use options::EngineOptions;
#[doc(hidden)]
pub use progress::{Progress, ProgressSample};
pub use rocks::RocksEngine;
pub use rocks::stopped::{StoppedStore, TableFile};
#[doc(hidden)]
pub use scratch::Scratch;
pub use statistics::{EngineStatistics, FamilyStatistics};
pub use watched::Watched;
#[doc(hidden)]
pub use write_back::WriteBack;
