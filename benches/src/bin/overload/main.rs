//! `make overload`: floods three nodes with callers, and reports how much work they still do (benches/README.md).

#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a benchmark measures real time, and a row stops at its first error"
)]

mod client;
mod load;
mod report;
mod run;

use std::env;
use std::os::unix::process::CommandExt;
use std::panic::catch_unwind;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use clap::{Parser, ValueEnum};

/// The allocator of a node.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Names the binary that `cribwork_tests::Cluster` starts.
const BINARY_VARIABLE: &str = "CRIBWORK_TEST_BINARY";

/// Floods three nodes with 64, 512 and 8,192 callers, and prints one table.
#[derive(Parser)]
#[command(name = "overload")]
struct Options {
    /// The rows to measure; all by default.
    #[arg(value_enum)]
    rows: Vec<Row>,
    /// The cribwork binary that the nodes run.
    #[arg(long)]
    binary: PathBuf,
    /// How long each step runs before it is measured.
    #[arg(long, default_value = "4s", value_parser = humantime::parse_duration)]
    warm_up: Duration,
    /// How long each step is measured.
    #[arg(long, default_value = "8s", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// How long the row "ranges" is measured.
    #[arg(long, default_value = "10m", value_parser = humantime::parse_duration)]
    ranges_duration: Duration,
    /// The longest pause of a caller that is refused.
    #[arg(long, default_value = "2s", value_parser = humantime::parse_duration)]
    backoff_max: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Row {
    RawPuts,
    TxnPuts,
    LargePuts,
    EtcdPuts,
    EtcdLists,
    HotKey,
    Logins,
    Ranges,
}

impl Row {
    fn name(self) -> String {
        self.to_possible_value().unwrap().get_name().to_owned()
    }

    fn is_etcd(self) -> bool {
        matches!(self, Self::EtcdPuts | Self::EtcdLists | Self::Logins)
    }
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let binary = std::path::absolute(&options.binary)?;
    ensure!(binary.is_file(), "{} is not a file", binary.display());
    // Safe code cannot change its own environment, so the program starts again with the variable.
    if env::var_os(BINARY_VARIABLE).as_deref() != Some(binary.as_os_str()) {
        let mut again = Command::new(env::current_exe()?);
        return Err(again.args(env::args_os().skip(1)).env(BINARY_VARIABLE, binary).exec().into());
    }
    let rows = if options.rows.is_empty() { Row::value_variants() } else { &options.rows[..] };
    let (mut lines, mut failed) = (Vec::new(), Vec::new());
    for &row in rows {
        // A node that dies ends only its row.
        match catch_unwind(|| run::measure(row, &options)) {
            Ok(steps) => lines.push(report::line(&row.name(), &steps)),
            Err(_) => failed.push(row.name()),
        }
    }
    println!("\n{}\n{}", report::heading(), lines.join("\n"));
    ensure!(failed.is_empty(), "these rows did not finish: {}", failed.join(", "));
    Ok(())
}
