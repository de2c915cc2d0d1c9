//! Transfers between accounts in PostgreSQL, for comparison with `cribwork workload bank --isolation serializable
//! --receipts off`.
//!
//! Each of N workers has its own connection and keeps one SERIALIZABLE transaction in flight for the given time.
//! Conflicts are retried with the same backoff as in Cribwork's bank workload. The result is one JSON line on stdout,
//! with the field names of that workload's report; all other output goes to stderr.

#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_methods,
    reason = "a load generator measures real time, and no simulator ever runs it"
)]

mod ledger;
mod load;
mod teller;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tokio_postgres::Config;

/// Moves money between accounts in PostgreSQL; prints one JSON line.
#[derive(Parser)]
#[command(name = "pg-bank")]
struct Options {
    /// The server, as libpq keywords or a URL. Its table `cribwork_bank` is dropped and recreated.
    #[arg(long, default_value = "host=127.0.0.1 user=postgres")]
    connect: Config,
    /// Concurrent transfers, each on its own connection.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=4096))]
    workers: u32,
    /// Load time, without set-up and check.
    #[arg(long, default_value = "10s", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// Number of accounts.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(i32).range(2..=1_000_000))]
    accounts: i32,
}

#[tokio::main]
async fn main() -> ExitCode {
    match run(&Options::parse()).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => {
            eprintln!("pg-bank: the total is wrong, or nothing was committed");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("pg-bank: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Prints the report; whether what it checked holds.
async fn run(options: &Options) -> anyhow::Result<bool> {
    let report = load::run(options).await?;
    println!("{}", serde_json::to_string(&report)?);
    Ok(report.ok)
}
