//! The arguments of `workload`.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand, ValueEnum};
use cribwork_checker::Options as CheckOptions;
use cribwork_client::{Isolation, Mode, TransactionOptions};
use cribwork_types::key_shape::KeyShape;
use cribwork_workload::{
    Api, AppendOptions, BankMethod, BankOptions, CommonOptions, CoreWorkload, Distribution,
    KeyLayout, KvOptions, RegisterOptions, SkewOptions, WorkloadError, YcsbOptions,
};

use crate::args::parse;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Workload {
    /// Transfer money between accounts in transactions, and check that none is lost or created
    #[command(after_help = "\
Each transfer writes a receipt in the same transaction. At the end, every acknowledged transfer
must have a receipt, no failed transfer may have one, and replaying all receipts must reproduce
the balances. During the run, a reader checks the total of all balances.

The exit status is 0 only if the report says `ok`. If a check fails, it is 2 and the evidence is printed.

Examples:
  cribwork workload bank --duration 30s
  cribwork workload bank --mode pessimistic --isolation serializable
  cribwork workload bank --mode one-shot --accounts 10 --workers 64
  cribwork workload bank --mode pessimistic --locking unordered --accounts 10")]
    Bank(Bank),
    /// Read, write, delete and compare-and-swap a few keys, and check linearizability
    #[command(after_help = "\
Uses the raw API, with all writes in atomic mode. At the end, every key is read once more. One checker then searches
for an order of the operations that is consistent with their results and with real time, and another looks for lost
acknowledged writes.

The exit status is 0 only if the report says `ok`. If a check fails, it is 2 and the evidence is printed.

Examples:
  cribwork workload register --duration 30s
  cribwork workload register --keys 4 --workers 32 --history register.jsonl")]
    Register(History),
    /// Append to a few lists in transactions, and check their isolation
    #[command(after_help = "\
Each transaction has one to five steps; a step reads a list, or reads it and appends to it. At the end, every list is
read once more. One checker then searches for dependency cycles that --isolation forbids, including real-time
dependencies, and another looks for lost acknowledged elements.

The exit status is 0 only if the report says `ok`. If a check fails, it is 2 and the evidence is printed.

Examples:
  cribwork workload append --duration 30s
  cribwork workload append --isolation serializable --mode pessimistic
  cribwork workload append --keys 4 --workers 32 --history append.jsonl")]
    Append(Append),
    /// Provoke the anomalies that snapshot isolation allows and serializability forbids
    #[command(after_help = "\
Three anomalies are counted under snapshot isolation and are violations under serializable isolation: write skew (two
transactions each read what the other writes), phantoms (two transactions each find a span empty and insert a key), and
the read-only anomaly (a reader sees a state that no serial order produces). Reads that disagree on the order of two
writes, and lost acknowledged writes, are violations at either level.

The exit status is 0 only if the report says `ok`. If a check fails, it is 2 and the evidence is printed.

Examples:
  cribwork workload skew        show what snapshot isolation allows
  cribwork workload skew --isolation serializable --workers 32")]
    Skew(Skew),
    /// Benchmark single-key reads and writes
    #[command(after_help = "\
Examples:
  cribwork workload kv --workers 64 --duration 30s
  cribwork workload kv --read-percent 95 --distribution zipfian --keys 1000000
  cribwork workload kv --key-prefix session: --key-shape uuid")]
    Kv(Kv),
    /// Run one of the six YCSB core workloads
    #[command(after_help = "\
Workloads:
  a  half reads, half updates
  b  95 % reads, 5 % updates
  c  reads only
  d  95 % reads of recent keys, 5 % inserts
  e  95 % scans of 1 to 100 keys, 5 % inserts
  f  half reads, half read-modify-writes

All keys are loaded first. Access is zipfian, so a few keys are hot; in d, the hot keys are the
latest inserts. A read-modify-write is atomic only with `--api txn`.

Examples:
  cribwork workload ycsb --workload a --workers 64 --duration 30s
  cribwork workload ycsb --workload f --api txn --keys 10000")]
    Ycsb(Ycsb),
    /// Measure how soon the change feed delivers a commit
    #[command(after_help = "\
One writer commits one transaction at a time, under the prefix wfeed/. The latency is the time from the answer to the
commit until a feed has delivered the transaction's last change.

Example:
  cribwork workload feed --ranges 2")]
    Feed(FeedLatency),
    /// Check a recorded history; needs no cluster
    #[command(after_help = "\
FILE holds one operation per line in JSON, as written by `--history`. Every applicable checker is run.

If a check fails, the exit status is 2 and the evidence is printed. It is 1 if the result is
inconclusive: there was nothing to check, or a checker ran out of --steps.

Examples:
  cribwork workload check append.jsonl --require append,acknowledged
  cribwork workload check bank.jsonl --bank-total 1000 --output json")]
    Check(Check),
}

impl Workload {
    /// How the keys begin.
    pub(crate) fn layout(&self) -> Result<KeyLayout, WorkloadError> {
        let Some(load) = self.load() else { return Ok(KeyLayout::default()) };
        KeyLayout::new(load.key_prefix.clone().unwrap_or_default(), load.key_shape)
    }

    /// The most operations per second, if there is a limit.
    pub(crate) fn rate(&self) -> Option<NonZeroU32> {
        self.load()?.rate
    }

    fn load(&self) -> Option<&LoadFlags> {
        match self {
            Workload::Bank(Bank { load, .. })
            | Workload::Register(History { load, .. })
            | Workload::Append(Append { history: History { load, .. }, .. })
            | Workload::Skew(Skew { load, .. })
            | Workload::Kv(Kv { load, .. })
            | Workload::Ycsb(Ycsb { load, .. }) => Some(load),
            Workload::Feed(_) | Workload::Check(_) => None,
        }
    }

    /// How the bank sends its transfers.
    pub(crate) fn bank_method(&self) -> Result<BankMethod, WorkloadError> {
        let Workload::Bank(bank) = self else { return Ok(BankMethod::default()) };
        match (bank.mode, bank.locking) {
            (BankMode::Pessimistic, Some(Locking::Unordered)) => Ok(BankMethod::UnorderedLocks),
            (BankMode::Pessimistic, _) | (BankMode::Optimistic, None) => {
                Ok(BankMethod::Interactive)
            }
            (BankMode::OneShot, None) => Ok(BankMethod::OneShot),
            (BankMode::Optimistic | BankMode::OneShot, Some(_)) => Err(WorkloadError::Invalid {
                what: "--locking",
                why: "needs --mode pessimistic".to_owned(),
            }),
        }
    }

    /// Whether the client should skip the read refresh that makes transactions serializable.
    pub(crate) fn without_refresh(&self) -> bool {
        match self {
            Workload::Bank(bank) => bank.isolation.without_refresh,
            Workload::Append(Append { transaction, .. })
            | Workload::Skew(Skew { transaction, .. }) => transaction.isolation.without_refresh,
            Workload::Register(_)
            | Workload::Kv(_)
            | Workload::Ycsb(_)
            | Workload::Feed(_)
            | Workload::Check(_) => false,
        }
    }
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct FeedLatency {
    /// Number of transactions to measure
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) commits: u32,
    /// Number of ranges that each transaction writes to
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(crate) ranges: u8,
}

/// Options of all workloads.
#[derive(Clone, Debug, Args)]
pub(crate) struct LoadFlags {
    /// Number of concurrent operations
    #[arg(long, default_value_t = 16)]
    workers: u32,
    /// Maximum number of operations per second, shared evenly by the workers [default: no limit]
    #[arg(long)]
    rate: Option<NonZeroU32>,
    /// How long to run the load, excluding setup and checking; Ctrl-C ends it early
    #[arg(long, default_value = "10s", value_parser = parse::duration)]
    duration: Duration,
    /// Random seed, to repeat the same choices [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Number of ranges to split the workload's keys into; 1 means no splitting
    #[arg(long, default_value_t = 16)]
    ranges: u32,
    /// Prefix of every key: text, a tuple, or 0x followed by hexadecimal digits [default: none]
    #[arg(long, value_name = "PREFIX", value_parser = parse::bound)]
    key_prefix: Option<Bytes>,
    /// Form of the unique part of each key: binary (four bytes), counter (twenty digits), time (RFC
    /// 3339) or uuid
    #[arg(long, value_name = "SHAPE", default_value = "binary")]
    key_shape: KeyShape,
}

impl From<&LoadFlags> for CommonOptions {
    fn from(load: &LoadFlags) -> Self {
        let LoadFlags { workers, duration, seed, ranges, .. } = *load;
        Self { workers, duration, seed, ranges }
    }
}

/// Options of transactional workloads.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct TransactionFlags {
    /// Concurrency control mode
    #[arg(long, value_enum, default_value_t = ModeName::Optimistic)]
    mode: ModeName,
    #[command(flatten)]
    isolation: IsolationFlags,
}

impl From<TransactionFlags> for TransactionOptions {
    fn from(transaction: TransactionFlags) -> Self {
        transaction.isolation.with_mode(match transaction.mode {
            ModeName::Optimistic => Mode::Optimistic,
            ModeName::Pessimistic => Mode::Pessimistic,
        })
    }
}

#[derive(Clone, Copy, Debug, Args)]
struct IsolationFlags {
    /// Isolation level
    #[arg(long, value_enum, default_value_t = IsolationName::Snapshot)]
    isolation: IsolationName,
    /// Skip the read refresh that makes transactions serializable, to test the checkers
    #[arg(long, hide = true)]
    without_refresh: bool,
}

impl IsolationFlags {
    fn with_mode(self, mode: Mode) -> TransactionOptions {
        let isolation = match self.isolation {
            IsolationName::Snapshot => Isolation::Snapshot,
            IsolationName::Serializable => Isolation::Serializable,
        };
        TransactionOptions { mode, isolation, ..TransactionOptions::default() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ModeName {
    /// Detect conflicts at commit, and retry the losing transaction
    Optimistic,
    /// Lock keys when they are read for update; other transactions wait
    Pessimistic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum IsolationName {
    /// A transaction reads the data that was committed before it started
    Snapshot,
    /// Transactions behave as if they ran one at a time
    Serializable,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Bank {
    /// Concurrency control mode
    #[arg(long, value_enum, default_value_t = BankMode::Optimistic)]
    mode: BankMode,
    /// The order in which a pessimistic transfer locks its accounts [default: ordered]
    #[arg(long, value_enum)]
    locking: Option<Locking>,
    #[command(flatten)]
    isolation: IsolationFlags,
    /// Whether transfers write receipts; without them only the total is checked
    #[arg(long, value_enum, default_value_t = Switch::On)]
    receipts: Switch,
    /// Number of accounts
    #[arg(long, default_value_t = 1000)]
    accounts: u32,
    #[command(flatten)]
    load: LoadFlags,
}

impl From<Bank> for BankOptions {
    fn from(bank: Bank) -> Self {
        Self {
            common: (&bank.load).into(),
            accounts: bank.accounts,
            receipts: bank.receipts == Switch::On,
            transaction: bank.isolation.with_mode(match bank.mode {
                BankMode::Optimistic | BankMode::OneShot => Mode::Optimistic,
                BankMode::Pessimistic => Mode::Pessimistic,
            }),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BankMode {
    /// Detect conflicts at commit, and retry the losing transaction
    Optimistic,
    /// Lock keys when they are read for update; other transactions wait
    Pessimistic,
    /// Send a condition and the changes in one call, without a read; always serializable
    OneShot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Locking {
    /// Both accounts in one call, in key order
    Ordered,
    /// The payer, then the payee; this causes deadlocks, to test their detection
    Unordered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Switch {
    On,
    Off,
}

/// Options of the workloads that record a history on a few keys.
#[derive(Clone, Debug, Args)]
pub(crate) struct History {
    /// Number of keys; fewer keys mean more contention
    #[arg(long, default_value_t = 32)]
    keys: u32,
    /// Write the history to this file, as one JSON line per operation
    #[arg(long = "history", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    load: LoadFlags,
}

impl From<&History> for RegisterOptions {
    fn from(flags: &History) -> Self {
        Self { common: (&flags.load).into(), keys: flags.keys }
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Append {
    #[command(flatten)]
    transaction: TransactionFlags,
    #[command(flatten)]
    pub(crate) history: History,
}

impl From<&Append> for AppendOptions {
    fn from(flags: &Append) -> Self {
        let History { keys, ref load, .. } = flags.history;
        Self { common: load.into(), keys, transaction: flags.transaction.into() }
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Skew {
    #[command(flatten)]
    transaction: TransactionFlags,
    /// Write the history to this file, as one JSON line per operation
    #[arg(long, value_name = "FILE")]
    pub(crate) history: Option<PathBuf>,
    #[command(flatten)]
    load: LoadFlags,
}

impl From<&Skew> for SkewOptions {
    fn from(flags: &Skew) -> Self {
        Self { common: (&flags.load).into(), transaction: flags.transaction.into() }
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Kv {
    /// Use the raw API, or one transaction per operation
    #[arg(long, value_enum, default_value_t = ApiName::Raw)]
    api: ApiName,
    /// Percentage of operations that are reads; if above 0, all keys are loaded first
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=100))]
    read_percent: u32,
    /// Size to which shorter keys are padded, at least 16B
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
    load: LoadFlags,
}

impl From<Kv> for KvOptions {
    fn from(kv: Kv) -> Self {
        Self {
            common: (&kv.load).into(),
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

#[derive(Clone, Debug, Args)]
pub(crate) struct Ycsb {
    /// The core workload to run
    #[arg(long, value_enum)]
    workload: CoreName,
    /// Use the raw API, or one transaction per operation
    #[arg(long, value_enum, default_value_t = ApiName::Raw)]
    api: ApiName,
    /// Size of a value
    #[arg(long, default_value = "1000B", value_parser = parse::size)]
    value_size: u32,
    /// Number of keys to load first
    #[arg(long, default_value_t = 100_000)]
    keys: u32,
    #[command(flatten)]
    load: LoadFlags,
}

impl From<Ycsb> for YcsbOptions {
    fn from(flags: Ycsb) -> Self {
        let Ycsb { workload, api, value_size, keys, ref load } = flags;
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
    /// The history file
    pub(crate) file: PathBuf,
    /// Fail unless these checkers find something to check: any of linearizable, append, bank,
    /// long-fork, acknowledged, timestamps, watermark and fingerprints
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    require: Vec<String>,
    /// Expected sum of all balances [default: the sum in the first read]
    #[arg(long, value_name = "N")]
    bank_total: Option<i64>,
    /// Maximum number of search steps before a checker gives up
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
