//! The `cribwork` command line, as a library so that it can be tested without starting a process.
//!
//! Data goes to stdout and everything else to stderr, so that output can be piped.
//!
//! Modules, lowest first. Each imports only from those before it:
//!
//! - `args/`: the grammar and the help text.
//! - `output/`: tables, JSON, logging, and the error type with its code and exit status.
//! - `context/`: what a running command needs: clients, its deadline, preflight checks and signals.
//! - `commands/`: one file or folder for each command or group of commands.
//! - `run`: parses the arguments and dispatches the command.

#![forbid(unsafe_code)]
// The print macros panic if the reader has gone. `output` has functions that do not.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]

mod args;
mod commands;
mod context;
mod output;
mod run;

pub use run::main;
