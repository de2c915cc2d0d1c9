//! `make ab`: runs this build in turns with a saved one, and compares their speed and their work (benches/README.md).
//!
//! `ab compare` starts both builds as `ab serve`. Each runs a cluster and a client, reads numbers of operations from
//! stdin, and answers each with a line of [`Totals`].

#![forbid(unsafe_code)]

mod case;
mod compare;
mod keys;
mod report;
mod serve;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

/// The allocator of a node.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Times and counts by name, so that two builds need not have the same ones.
type Totals = BTreeMap<String, f64>;
/// The time during which operations ran.
const SECONDS: &str = "seconds";
/// The CPU time of the whole process, including the compactions between its turns.
const CPU: &str = "CPU µs";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let done = match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", case] => case.parse().and_then(serve::run),
        ["compare", baseline, cases @ ..] if !cases.is_empty() => {
            compare::run(Path::new(baseline), cases)
        }
        _ => {
            eprintln!("usage: ab compare BASELINE CASE...");
            return ExitCode::from(64);
        }
    };
    done.inspect_err(|error| eprintln!("ab: {error:#}"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
