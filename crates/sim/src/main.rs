//! `cribwork-sim`: runs the simulated cluster from a seed.

#![allow(clippy::disallowed_methods, reason = "one process waits for the others")]

mod cli;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::cli::args::{CheckersArgs, MutantsArgs, NetworkArgs, NightlyArgs, OneArgs, RunArgs};
use crate::cli::checkers::checkers_command;
use crate::cli::mutants::{bugs_command, mutants_command};
use crate::cli::network::network_command;
use crate::cli::nightly::nightly_command;
use crate::cli::runs::{minimize_command, run_command};

/// jemalloc, because a run takes about 8 % less time with it than with glibc's allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Exit code of a run that found a violation.
const VIOLATION: u8 = 2;

/// Runs a whole cluster in one process, injects faults from a seed, and checks what its clients observed.
///
/// The same seed and the same build give the same run. Exits with 2 if there is a violation.
#[derive(Parser)]
#[command(name = "cribwork-sim", version)]
struct Cli {
    #[command(subcommand)]
    command: Subcommands,
}

#[derive(Subcommand)]
enum Subcommands {
    /// Run one seed, or many.
    Run(RunArgs),
    /// Search for fewer faults and a shorter run that still reproduce a seed's violation.
    Minimize(OneArgs),
    /// Enable each mutant in turn, and count the seeds that it takes to catch it.
    Mutants(MutantsArgs),
    /// Check that each checker finds its mutant on at least 8 of 10 fresh seeds.
    Checkers(CheckersArgs),
    /// Run fresh seeds with slow, long and cut links, slow name lookups and planned restarts.
    Network(NetworkArgs),
    /// Run many seeds and `checkers`, then report how many seeds each mutant takes.
    Nightly(NightlyArgs),
    /// List the mutants (deliberate bugs) that --bug can enable.
    Bugs,
}

fn main() -> ExitCode {
    let done = match Cli::parse().command {
        Subcommands::Run(args) => run_command(&args),
        Subcommands::Minimize(args) => minimize_command(&args),
        Subcommands::Mutants(args) => mutants_command(&args),
        Subcommands::Checkers(args) => checkers_command(&args),
        Subcommands::Network(args) => network_command(&args),
        Subcommands::Nightly(args) => nightly_command(&args),
        Subcommands::Bugs => bugs_command(),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(VIOLATION),
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
