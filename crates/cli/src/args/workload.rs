//! Workloads and their options.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use cribwork_checker::Options as CheckOptions;
use cribwork_client::{Isolation, Mode, TransactionOptions};
use cribwork_workload::{
    Api, AppendOptions, BankOptions, CommonOptions, CoreWorkload, Distribution, KvOptions,
    RegisterOptions, SkewOptions, YcsbOptions,
};

use crate::parse;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Workload {
    /// Move money between accounts in transactions and check every cent
    #[command(after_help = "\
Every transfer writes a receipt in its own transaction. At the end each acknowledged transfer must have
its receipt, no failed one may have one, and all receipts together must make the balances.

Exit status 0 only if `ok`; 2, with the evidence, if a check fails.

Examples:
  cribwork workload bank --duration 30s
  cribwork workload bank --mode pessimistic --isolation serializable")]
    Bank(Bank),
    /// Read, write, delete and swap few keys and prove that each is linearizable
    #[command(after_help = "\
The raw API; all writes ask to wait for swaps. At the end every key is read once more, then a checker
looks for an order of all operations that fits their answers and real time, and another one for
acknowledged writes that are gone.

Exit status 0 only if `ok`; 2, with the evidence, if a check fails.

Examples:
  cribwork workload register --duration 30s
  cribwork workload register --keys 4 --workers 32 --history register.jsonl")]
    Register(History),
    /// Append to few lists in transactions and prove that these are isolated from each other
    #[command(after_help = "\
Transactions of one to five steps: a list is read, or read and appended to. At the end every list is read
once more, then a checker looks for cycles of dependencies that --isolation forbids, in real time, and
another one for acknowledged elements that are gone.

Exit status 0 only if `ok`; 2, with the evidence, if a check fails.

Examples:
  cribwork workload append --duration 30s
  cribwork workload append --isolation serializable --mode pessimistic
  cribwork workload append --keys 4 --workers 32 --history append.jsonl")]
    Append(Append),
    /// Have transactions decide by what others are changing, which only serializability forbids
    #[command(after_help = "\
Each of these may happen with snapshot isolation, is counted, and must not happen with serializability: two
transactions that each read what the other writes (write skew), two that each find a span empty and write a
key into it (phantom), a reader that sees a state that never was. Beside that, reads that disagree about the
order of two writes, and acknowledged writes that are gone, are violations in any case.

Exit status 0 only if `ok`; 2, with the evidence, if a check fails.

Examples:
  cribwork workload skew        shows what snapshot isolation allows
  cribwork workload skew --isolation serializable --workers 32")]
    Skew(Skew),
    /// Read and write single keys as fast as possible
    #[command(after_help = "\
Examples:
  cribwork workload kv --workers 64 --duration 30s
  cribwork workload kv --read-percent 95 --distribution zipfian --keys 1000000")]
    Kv(Kv),
    /// Measure with one of the six core workloads of YCSB
    #[command(after_help = "\
Workloads:
  a  half reads, half updates
  b  95 % reads, 5 % updates
  c  reads only
  d  95 % reads of what is newest, 5 % inserts
  e  95 % scans of 1 to 100 keys, 5 % inserts
  f  half reads, half read-modify-writes

All keys are written first. Few keys are hot (zipfian); in d those that were inserted last.

Examples:
  cribwork workload ycsb --workload a --workers 64 --duration 30s
  cribwork workload ycsb --workload f --api txn --keys 10000")]
    Ycsb(Ycsb),
    /// Judge a recorded history; needs no cluster
    #[command(after_help = "\
FILE holds JSON lines, one an operation, as `--history` writes them. Every checker that applies is run.

Exit status 2, with the evidence, if a check fails; 1 if nothing is proved.

Examples:
  cribwork workload check append.jsonl --require append,acknowledged
  cribwork workload check bank.jsonl --bank-total 1000 --output json")]
    Check(Check),
}

impl Workload {
    /// Whether its client is to leave out what makes transactions serializable.
    pub(crate) fn without_refresh(&self) -> bool {
        match self {
            Workload::Bank(Bank { terms, .. })
            | Workload::Append(Append { terms, .. })
            | Workload::Skew(Skew { terms, .. }) => terms.without_refresh,
            Workload::Register(_) | Workload::Kv(_) | Workload::Ycsb(_) | Workload::Check(_) => {
                false
            }
        }
    }
}

/// Options of all workloads.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Load {
    /// Operations under way at the same time
    #[arg(long, default_value_t = 16)]
    workers: u32,
    /// Load time, without set-up and check
    #[arg(long, default_value = "10s", value_parser = parse::duration)]
    duration: Duration,
    /// Makes the same choices again [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Ranges that the workload's own keys are split into; 1 splits nothing
    #[arg(long, default_value_t = 16)]
    ranges: u32,
}

impl From<Load> for CommonOptions {
    fn from(load: Load) -> Self {
        let Load { workers, duration, seed, ranges } = load;
        Self { workers, duration, seed, ranges }
    }
}

/// Options of workloads with transactions.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Terms {
    /// How transactions meet conflicts
    #[arg(long, value_enum, default_value_t = ModeName::Optimistic)]
    mode: ModeName,
    /// What transactions see of each other
    #[arg(long, value_enum, default_value_t = IsolationName::Snapshot)]
    isolation: IsolationName,
    /// Leave out what makes transactions serializable, to see that the checkers notice
    #[arg(long, hide = true)]
    without_refresh: bool,
}

impl From<Terms> for TransactionOptions {
    fn from(terms: Terms) -> Self {
        Self {
            mode: match terms.mode {
                ModeName::Optimistic => Mode::Optimistic,
                ModeName::Pessimistic => Mode::Pessimistic,
            },
            isolation: match terms.isolation {
                IsolationName::Snapshot => Isolation::Snapshot,
                IsolationName::Serializable => Isolation::Serializable,
            },
            ..Self::default()
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ModeName {
    /// Conflicts show at commit; the loser runs again
    Optimistic,
    /// Keys are locked as they are read for a write; others wait
    Pessimistic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum IsolationName {
    /// A transaction reads what was committed before it began
    Snapshot,
    /// Transactions have the effect of one running after the other
    Serializable,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Bank {
    #[command(flatten)]
    terms: Terms,
    /// Whether transfers write receipts; without them only the total is checked
    #[arg(long, value_enum, default_value_t = Switch::On)]
    receipts: Switch,
    /// Number of accounts
    #[arg(long, default_value_t = 1000)]
    accounts: u32,
    #[command(flatten)]
    load: Load,
}

impl From<Bank> for BankOptions {
    fn from(bank: Bank) -> Self {
        Self {
            common: bank.load.into(),
            accounts: bank.accounts,
            receipts: bank.receipts == Switch::On,
            transaction: bank.terms.into(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Switch {
    On,
    Off,
}

/// Options of workloads on few keys that write a history.
#[derive(Clone, Debug, Args)]
pub(crate) struct History {
    /// Number of keys; fewer make more contention
    #[arg(long, default_value_t = 32)]
    keys: u32,
    /// Where the history goes: JSON lines, one an operation
    #[arg(long = "history", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    load: Load,
}

impl From<&History> for RegisterOptions {
    fn from(flags: &History) -> Self {
        Self { common: flags.load.into(), keys: flags.keys }
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Append {
    #[command(flatten)]
    terms: Terms,
    #[command(flatten)]
    pub(crate) history: History,
}

impl From<&Append> for AppendOptions {
    fn from(flags: &Append) -> Self {
        let History { keys, load, .. } = flags.history;
        Self { common: load.into(), keys, transaction: flags.terms.into() }
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Skew {
    #[command(flatten)]
    terms: Terms,
    /// Where the history goes: JSON lines, one an operation
    #[arg(long, value_name = "FILE")]
    pub(crate) history: Option<PathBuf>,
    #[command(flatten)]
    load: Load,
}

impl From<&Skew> for SkewOptions {
    fn from(flags: &Skew) -> Self {
        Self { common: flags.load.into(), transaction: flags.terms.into() }
    }
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Kv {
    /// Single keys without transactions, or one transaction an operation
    #[arg(long, value_enum, default_value_t = ApiName::Raw)]
    api: ApiName,
    /// Operations that read, of 100; over 0, all keys are written first
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=100))]
    read_percent: u32,
    /// Size of a key, at least 16B
    #[arg(long, default_value = "16B", value_parser = parse::size)]
    key_size: u32,
    /// Size of a value
    #[arg(long, default_value = "128B", value_parser = parse::size)]
    value_size: u32,
    /// Number of keys
    #[arg(long, default_value_t = 100_000)]
    keys: u32,
    /// How keys are chosen
    #[arg(long, value_enum, default_value_t = DistributionName::Uniform)]
    distribution: DistributionName,
    #[command(flatten)]
    load: Load,
}

impl From<Kv> for KvOptions {
    fn from(kv: Kv) -> Self {
        Self {
            common: kv.load.into(),
            api: kv.api.into(),
            read_percent: kv.read_percent,
            key_bytes: kv.key_size,
            value_bytes: kv.value_size,
            keys: kv.keys,
            distribution: match kv.distribution {
                DistributionName::Uniform => Distribution::Uniform,
                DistributionName::Zipfian => Distribution::Zipfian,
            },
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ApiName {
    Raw,
    Txn,
}

impl From<ApiName> for Api {
    fn from(name: ApiName) -> Self {
        match name {
            ApiName::Raw => Api::Raw,
            ApiName::Txn => Api::Txn,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum DistributionName {
    Uniform,
    Zipfian,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Ycsb {
    /// Which of the six
    #[arg(long, value_enum)]
    workload: CoreName,
    /// Single keys without transactions, or one transaction an operation
    #[arg(long, value_enum, default_value_t = ApiName::Raw)]
    api: ApiName,
    /// Size of a value
    #[arg(long, default_value = "1000B", value_parser = parse::size)]
    value_size: u32,
    /// Number of keys before the load
    #[arg(long, default_value_t = 100_000)]
    keys: u32,
    #[command(flatten)]
    load: Load,
}

impl From<Ycsb> for YcsbOptions {
    fn from(flags: Ycsb) -> Self {
        let Ycsb { workload, api, value_size, keys, load } = flags;
        Self {
            common: load.into(),
            workload: match workload {
                CoreName::A => CoreWorkload::A,
                CoreName::B => CoreWorkload::B,
                CoreName::C => CoreWorkload::C,
                CoreName::D => CoreWorkload::D,
                CoreName::E => CoreWorkload::E,
                CoreName::F => CoreWorkload::F,
            },
            api: api.into(),
            value_bytes: value_size,
            keys,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum CoreName {
    A,
    B,
    C,
    D,
    E,
    F,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Check {
    /// The history
    pub(crate) file: PathBuf,
    /// Checkers that must have judged something
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    require: Vec<String>,
    /// What all balances add up to [default: the sum in the first read]
    #[arg(long, value_name = "N")]
    bank_total: Option<i64>,
    /// Search steps after which a checker gives up
    #[arg(long, value_name = "N", default_value_t = CheckOptions::default().steps_max)]
    steps: u64,
}

impl From<&Check> for CheckOptions {
    fn from(flags: &Check) -> Self {
        Self {
            required: flags.require.iter().cloned().collect(),
            bank_total: flags.bank_total,
            steps_max: flags.steps,
            ..Self::default()
        }
    }
}
