//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::kind::Kind;
use crate::sickness::{Role, Sickness};

/// Inject faults into a real cluster under load, and check that its guarantees hold.
#[derive(Debug, Parser)]
#[command(name = "cribwork-chaos", version, args_conflicts_with_subcommands = true)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    #[command(flatten)]
    pub(crate) run: Run,
}

const AFTER_HELP: &str = "\
Starts real `cribwork` processes, each in its own network namespace and on its own file system where
possible. Runs the bank, register and append workloads, and injects one fault at a time, with time to
recover in between. The workloads then check their histories. The seed determines the faults but not the
timing, so a seed may not reproduce a violation.

Kinds that this machine does not support are listed on stderr (SKIP kind: reason) and in the report. Most
need root and some packages; `make chaos` lists them.

Examples:
  cribwork-chaos list                           all kinds, and which of them are possible here
  cribwork-chaos --duration 5m --seed 7
  cribwork-chaos --kinds kill-all,power-cut-all --duration 2m --output json
  cribwork-chaos power-cuts --count 10
  cribwork-chaos sick --faults syncs-hang,panic --roles placement-leader

Exit status: 0 all checks pass, 2 a violation was found, 1 the run failed or is inconclusive.";

/// Subcommands. Without one, the program runs the chaos test.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the kinds of faults, and probe which of them this machine supports
    List {
        /// Output format on stdout
        #[arg(long, value_enum, default_value_t = Format::Table)]
        output: Format,
    },
    /// Cut the power of all nodes repeatedly, and check for lost bank transfers each time
    PowerCuts(PowerCuts),
    /// Make one node of three hang or slow down, in each of its roles, and check that the cluster serves on
    Sick(Sick),
}

/// Options of the chaos test.
#[derive(Clone, Debug, Args)]
pub(crate) struct Run {
    /// Duration of the load; the last fault ends some seconds earlier
    #[arg(long, default_value = "10m", value_parser = humantime::parse_duration)]
    pub(crate) duration: Duration,
    /// Kinds of faults, as in `list` [default: all]
    #[arg(long, value_delimiter = ',', value_parser = kind, value_name = "KIND,...")]
    pub(crate) kinds: Vec<Kind>,
    /// Duration of every fault; at 6s or more, each one tests `cribwork health` [default: from the seed]
    #[arg(long, value_parser = humantime::parse_duration)]
    pub(crate) hold: Option<Duration>,
    /// Number of workers for each workload
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub(crate) workers: u32,
    #[command(flatten)]
    pub(crate) size: Size,
    #[command(flatten)]
    pub(crate) common: Common,
}

/// Options of `power-cuts`.
#[derive(Clone, Debug, Args)]
pub(crate) struct PowerCuts {
    /// Number of power cuts
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) count: u32,
    /// Make fsync a no-op on all nodes; the run must then find a violation, which validates the check
    #[arg(long)]
    pub(crate) lying_disk: bool,
    #[command(flatten)]
    pub(crate) size: Size,
    #[command(flatten)]
    pub(crate) common: Common,
}

/// Options of `sick`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Sick {
    /// Faults [default: all]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FAULT,...")]
    pub(crate) faults: Vec<Sickness>,
    /// Roles of the sick node [default: all]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "ROLE,...")]
    pub(crate) roles: Vec<Role>,
    /// Duration of each fault that affects all nodes
    #[arg(long, default_value = "5m", value_parser = humantime::parse_duration)]
    pub(crate) duration: Duration,
    /// Operations per second that each load offers; 0 means no limit
    #[arg(long, default_value_t = 10)]
    pub(crate) rate: u32,
    #[command(flatten)]
    pub(crate) common: Common,
}

/// The size of a cluster.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Size {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    pub(crate) nodes: u32,
    /// Initial number of ranges
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub(crate) ranges: u32,
}

/// Options of every command that starts nodes.
#[derive(Clone, Debug, Args)]
pub(crate) struct Common {
    /// The `cribwork` binary to test [default: the one in this program's directory]
    #[arg(long, value_name = "FILE")]
    pub(crate) binary: Option<PathBuf>,
    /// gRPC port of the first node; the nodes use this one and the next ones, ten for each node
    #[arg(long, default_value_t = 26_000, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub(crate) port: u16,
    /// Seed of the fault schedule and the workloads [default: random]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Directory for the report, logs, histories and data; must not exist [default: cribwork-chaos-TIME in the
    /// temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    /// Encrypt the stores, and have them rewritten under a new data key before each fault
    #[arg(long, value_enum, value_name = "WHEN")]
    pub(crate) encrypt: Option<Encrypt>,
    /// Keep the nodes' data even if every check passes
    #[arg(long)]
    pub(crate) keep_data: bool,
    /// Output format on stdout; json is one document on one line
    #[arg(long, value_enum, default_value_t = Format::Table)]
    pub(crate) output: Format,
}

/// When a node gets its master key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Encrypt {
    AtOnce,
    /// It then converts its plain store
    AtRestart,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Table,
    Json,
}

fn kind(name: &str) -> Result<Kind, String> {
    Kind::from_name(name)
        .ok_or_else(|| "unknown fault kind; `cribwork-chaos list` lists them".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_needs_no_subcommand_and_takes_kinds() {
        let cli = Cli::try_parse_from(["x", "--kinds", "pause,loss", "--duration", "90s"]).unwrap();
        assert!(cli.command.is_none());
        assert_eq!(cli.run.kinds, [Kind::Pause, Kind::Loss]);
        assert_eq!(cli.run.duration, Duration::from_secs(90));
        assert!(Cli::try_parse_from(["x", "--kinds", "flood"]).is_err());
        let cli = Cli::try_parse_from(["x", "power-cuts", "--count", "3", "--nodes", "5"]).unwrap();
        assert!(matches!(cli.command, Some(Command::PowerCuts(PowerCuts { count: 3, .. }))));
        let cli = Cli::try_parse_from(["x", "sick", "--faults", "panic,no-files"]).unwrap();
        let Some(Command::Sick(sick)) = cli.command else { panic!("another command") };
        assert_eq!(sick.faults, [Sickness::Panic, Sickness::NoFiles]);
    }
}
