//! The arguments of the subcommands.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use cribwork_sim::{CheckerProof, FaultKind, Scenario};
use cribwork_types::seeded::Bug;

/// The default number of seeds for each checker.
pub(super) const CHECKER_SEEDS: u64 = 10;

#[derive(Args, Clone)]
pub(crate) struct Common {
    /// Simulated duration of the load with faults.
    #[arg(long, value_parser = duration, default_value = "60s")]
    pub(super) duration: Duration,
    /// Run this scenario, instead of the faults and workloads that the seed selects.
    #[arg(long, value_name = "NAME", value_parser = scenario)]
    pub(super) scenario: Option<&'static Scenario>,
    /// Enable this mutant (see `bugs`).
    #[arg(long, value_parser = bug)]
    pub(super) bug: Option<Bug>,
    /// The value of `CRIBWORK_MUTANT` in child processes.
    #[arg(skip)]
    pub(super) named_mutant: Option<&'static str>,
    /// Do not inject these kinds of faults.
    #[arg(long, value_delimiter = ',', value_parser = fault)]
    pub(super) without: Vec<FaultKind>,
    /// Stop a run when the first invariant is violated.
    #[arg(long)]
    pub(super) fail_fast: bool,
    /// Stop a run when all these checkers have reported a violation. Its history is then not checked.
    #[arg(long, value_name = "CHECKERS", value_delimiter = ',', value_parser = checker, conflicts_with = "fail_fast")]
    pub(super) until: Vec<&'static str>,
    /// The storage engine of the nodes.
    #[arg(long, value_enum, default_value = "memory")]
    pub(super) store: StoreArg,
    /// The output format.
    #[arg(long, value_enum, default_value = "human")]
    pub(super) output: Output,
}

impl Common {
    /// The defaults, with this duration.
    pub(super) fn new(duration: Duration) -> Self {
        Self {
            duration,
            scenario: None,
            bug: None,
            named_mutant: None,
            without: Vec::new(),
            fail_fast: false,
            until: Vec::new(),
            store: StoreArg::Memory,
            output: Output::Human,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Human-readable text.
    Human,
    /// One JSON value per line.
    Json,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum StoreArg {
    /// In memory; a power loss drops unsynced writes.
    Memory,
    /// RocksDB; simulates process crashes but not power loss.
    Rocks,
}

#[derive(Args)]
pub(crate) struct RunArgs {
    /// The seed.
    #[arg(long, conflicts_with = "seeds", required_unless_present = "seeds")]
    pub(super) seed: Option<u64>,
    /// Run the seeds from A (inclusive) to B (exclusive), each in its own process.
    #[arg(long, value_name = "A..B", value_parser = span)]
    pub(super) seeds: Option<(u64, u64)>,
    /// Number of parallel processes, with --seeds.
    #[arg(long, default_value_t = 1)]
    pub(super) jobs: usize,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Args)]
pub(crate) struct OneArgs {
    /// The seed.
    #[arg(long)]
    pub(super) seed: u64,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Args)]
pub(crate) struct MutantsArgs {
    /// Seeds to try before a mutant counts as not caught.
    #[arg(long, default_value_t = 50)]
    pub(super) max_seeds: u64,
    /// The first seed. A mutant of backups, feeds, tenants or etcd gets the corresponding seeds of that workload.
    #[arg(long, default_value_t = 1)]
    pub(super) first_seed: u64,
    /// Test only these mutants.
    #[arg(long, value_delimiter = ',', value_parser = bug)]
    pub(super) bugs: Vec<Bug>,
    /// A Markdown page with a table of seeds. They are tried first, and replaced by the seeds that catch each mutant.
    #[arg(long, value_name = "FILE", conflicts_with = "scenario")]
    pub(super) table: Option<PathBuf>,
    /// Whether every second seed runs a scenario.
    #[arg(skip)]
    pub(super) alternate: bool,
    /// Number of mutants to test in parallel.
    #[arg(long, default_value_t = 1)]
    pub(super) jobs: usize,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Args)]
pub(crate) struct CheckersArgs {
    /// Number of seeds for each checker.
    #[arg(long, default_value_t = CHECKER_SEEDS, value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) seeds: u64,
    /// The first seed. By default it comes from the clock.
    #[arg(long)]
    pub(super) first_seed: Option<u64>,
    /// Test only these checkers.
    #[arg(long, value_name = "CHECKERS", value_delimiter = ',', value_parser = checker)]
    pub(super) only: Vec<&'static str>,
    /// Number of parallel processes.
    #[arg(long, default_value_t = 1)]
    pub(super) jobs: usize,
}

#[derive(Args)]
pub(crate) struct NetworkArgs {
    /// Number of seeds, which are divided among the scenarios.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) seeds: u64,
    /// The first seed. By default it comes from the clock.
    #[arg(long)]
    pub(super) first_seed: Option<u64>,
    /// Number of parallel processes.
    #[arg(long, default_value_t = 1)]
    pub(super) jobs: usize,
    /// Simulated duration of the load with faults.
    #[arg(long, value_parser = duration, default_value = "25s")]
    pub(super) duration: Duration,
}

#[derive(Args)]
pub(crate) struct NightlyArgs {
    /// Run the seeds from A (inclusive) to B (exclusive) without a mutant.
    #[arg(long, value_name = "A..B", value_parser = span, default_value = "1..3001")]
    pub(super) seeds: (u64, u64),
    /// Also run this many seeds of the scenarios without a mutant.
    #[arg(long, default_value_t = 320)]
    pub(super) scenarios: u64,
    /// Also run this many seeds with backups and restores, without a mutant.
    #[arg(long, default_value_t = 320)]
    pub(super) backups: u64,
    /// Also run this many seeds with change feeds, without a mutant.
    #[arg(long, default_value_t = 320)]
    pub(super) feeds: u64,
    /// Also run this many seeds with two tenants, without a mutant.
    #[arg(long, default_value_t = 320)]
    pub(super) tenants: u64,
    /// Also run this many seeds with etcd clients, and as many of their scenarios, without a mutant.
    #[arg(long, default_value_t = 320)]
    pub(super) etcd: u64,
    /// Also run this many fresh seeds with an operator, without a mutant.
    #[arg(long, default_value_t = 500)]
    pub(super) operator: u64,
    /// Also run this many fresh seeds of each scenario with expiry, waiting and logs, without a mutant.
    #[arg(long, default_value_t = 160)]
    pub(super) applications: u64,
    /// Also run this many seeds of the network scenarios, without a mutant.
    #[arg(long, default_value_t = 320)]
    pub(super) network: u64,
    /// Seeds to try before a mutant counts as not caught.
    #[arg(long, default_value_t = 200)]
    pub(super) max_seeds: u64,
    /// A Markdown page with a table of seeds, as for `mutants`.
    #[arg(long, value_name = "FILE")]
    pub(super) table: Option<PathBuf>,
    /// Number of parallel processes.
    #[arg(long, default_value_t = 2)]
    pub(super) jobs: usize,
    /// Simulated duration of the load with faults.
    #[arg(long, value_parser = duration, default_value = "30s")]
    pub(super) duration: Duration,
}

fn duration(text: &str) -> Result<Duration, String> {
    cribwork_server::parse_duration(text).map_err(|error| error.to_string())
}

fn bug(text: &str) -> Result<Bug, String> {
    let found = Bug::ALL.iter().find(|bug| bug.name() == text);
    found.copied().ok_or_else(|| "no such mutant: `cribwork-sim bugs` lists them".to_owned())
}

fn scenario(text: &str) -> Result<&'static Scenario, String> {
    Scenario::named(text).ok_or_else(|| {
        let names: Vec<_> = Scenario::all().map(Scenario::name).collect();
        format!("unknown scenario; expected one of {}", names.join(", "))
    })
}

fn checker(text: &str) -> Result<&'static str, String> {
    CheckerProof::checker_names().find(|name| *name == text).ok_or_else(|| {
        let names: Vec<_> = CheckerProof::checker_names().collect();
        format!("unknown checker; expected one of {}", names.join(", "))
    })
}

fn fault(text: &str) -> Result<FaultKind, String> {
    let named = |kind: &FaultKind| serde_json::to_value(kind).is_ok_and(|name| name == text);
    let names = || {
        let all = FaultKind::ALL.iter().filter_map(|kind| serde_json::to_value(kind).ok());
        all.map(|name| name.to_string()).collect::<Vec<_>>().join(", ")
    };
    let found = FaultKind::ALL.into_iter().find(named);
    found.ok_or_else(|| format!("unknown fault kind; expected one of {}", names()))
}

fn span(text: &str) -> Result<(u64, u64), String> {
    let parse = |part: &str| part.parse::<u64>().map_err(|error| format!("{part}: {error}"));
    let (from, to) = text.split_once("..").ok_or("expected A..B, such as 1..100")?;
    match (parse(from)?, parse(to)?) {
        (from, to) if from < to => Ok((from, to)),
        _ => Err("the second number must be larger".to_owned()),
    }
}
