//! Checks on the repository itself, and tasks that cargo has no command for.
//!
//! - [`layering`]: which crate may use which, and no import cycle between the folders of a crate.
//! - [`seeded`]: mutants stay in the simulator.
//! - [`tidy`]: sizes, words and forms of the source files; links and cited tests in the documents.
//! - [`api`]: code written against a release's library crates still compiles.
//! - `runner`: runs the tests of all executables side by side.
//! - `mutants`: each mutant fails its test.
//! - [`fuzz`]: long runs of the fuzz targets.
//! - [`bench_table`]: the last benchmark run as one table.
//!
//! The first three also run as ordinary tests (`tests/repository.rs`), so that `cargo test` finds what
//! `make verify` finds. They share `files`, which reads the repository, and `source`, which parses a
//! crate. Nothing here writes outside cargo's target directory.

#![forbid(unsafe_code)]

pub mod api;
pub mod bench_table;
mod cargo;
mod files;
pub mod fuzz;
pub mod layering;
#[doc(hidden)]
pub mod mutants;
mod process;
#[doc(hidden)]
pub mod runner;
pub mod seeded;
mod source;
pub mod tidy;
