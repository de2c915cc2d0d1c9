//! Repeated power cuts of all nodes, each under load and each checked separately.

use std::time::Duration;

use anyhow::ensure;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use serde_json::Value;

use crate::args::{Format, PowerCuts};
use crate::cluster::stores::{Comparison, compare};
use crate::cluster::{Cluster, READY_LIMIT};
use crate::kind::Kind;
use crate::load::{Load, options};
use crate::nemesis::{cut, unix_ms};
use crate::setup::{keep_logs, probe_kinds, spec};
use crate::system::eio::FailingDisk;
use crate::system::stop::Stop;
use crate::verdict::Verdict;

/// Duration of the load around one cut.
const LOAD: Duration = Duration::from_secs(8);
const WORKERS: u32 = 16;
/// When the cut comes, counted from the beginning of the load, milliseconds.
const CUT_MS: (u64, u64) = (500, 3500);
/// How long the power stays off, milliseconds.
const OFF_MS: (u64, u64) = (0, 1000);
const CHECK_LIMIT: Duration = Duration::from_secs(120);

/// One cut.
#[derive(Clone, Debug, Serialize)]
struct Cut {
    number: u32,
    /// Time from the restart until every range had a leader, milliseconds; null if that never happened.
    recovery_ms: Option<f64>,
    /// The exit status of the bank workload.
    exit: Option<i32>,
    /// The report of the bank workload.
    bank: Option<Value>,
    /// The comparison of the stores as the cut left them, before any node was restarted.
    stores: Comparison,
    /// Violations.
    problems: Vec<String>,
}

impl Cut {
    fn verdict(&self) -> Verdict {
        let bank = match self.exit {
            _ if !self.problems.is_empty() => Verdict::Violated,
            Some(0) => Verdict::Holds,
            Some(2) => Verdict::Violated,
            _ => Verdict::Unchecked,
        };
        bank.worse(self.stores.verdict())
    }
}

/// The result, as printed and as written to `report.json`.
#[derive(Clone, Debug, Serialize)]
struct Summary {
    ok: bool,
    verdict: Verdict,
    seed: u64,
    cuts: Vec<Cut>,
    /// The final comparison of the stores, after all nodes were stopped gracefully.
    stores: Option<Comparison>,
}

/// Cuts the power the requested number of times, or until a check fails.
pub(crate) fn run(args: &PowerCuts, stop: &Stop) -> anyhow::Result<Verdict> {
    let (out, spec) = spec(&args.common, args.size)?;
    let mut needed = vec![Kind::PowerCutAll];
    if args.lying_disk {
        // The lying disk uses the same library.
        needed.push(Kind::FailingDisk);
    }
    let (capabilities, kinds, skipped) = probe_kinds(&needed, &spec.directory);
    let why = skipped.first().map_or("", |skipped| &skipped.reason);
    ensure!(kinds == needed, "not possible on this machine: {why}");
    let seed = args.common.seed.unwrap_or_else(rand::random);
    eprintln!("seed {seed}, output in {}", out.display());
    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::start(&spec, &capabilities, stop)?;
    if args.lying_disk {
        cluster
            .nodes
            .iter()
            .filter_map(|node| node.failing.as_ref())
            .try_for_each(FailingDisk::lie)?;
    }
    let mut cuts = Vec::new();
    let mut verdict = Verdict::Holds;
    for number in 1..=args.count {
        cluster.rotate_keys();
        let more = options(LOAD, WORKERS, seed.wrapping_add(u64::from(number)));
        let mut load = Load::start(&cluster, &spec.binary, &out, "bank", &more)?;
        load.wait_begun(stop)?;
        stop.sleep(Duration::from_millis(random.random_range(CUT_MS.0..=CUT_MS.1)))?;
        let cut = cut_once(&mut cluster, number, random.random_range(OFF_MS.0..=OFF_MS.1), load)?;
        verdict = cut.verdict();
        eprintln!(
            "cut {number} of {}: {verdict:?}, recovered after {:.0} ms; {}",
            args.count,
            cut.recovery_ms.unwrap_or(f64::NAN),
            cut.stores.summary()
        );
        cuts.push(cut);
        if verdict != Verdict::Holds {
            break;
        }
        // Moves this workload's output aside, so that it is not mistaken for that of the next.
        for ending in ["out", "err"] {
            let path = out.join(format!("bank.{ending}"));
            std::fs::rename(&path, out.join(format!("bank-{number}.{ending}")))?;
        }
    }
    let mut stores = None;
    if verdict == Verdict::Holds {
        let problems = cluster.terminate();
        ensure!(problems.is_empty(), "{}", problems.join("; "));
        let compared = compare(&cluster)?;
        verdict = verdict.worse(compared.verdict());
        stores = Some(compared);
    }
    keep_logs(&spec.directory, &out);
    drop(cluster);
    let summary = Summary { ok: verdict == Verdict::Holds, verdict, seed, cuts, stores };
    std::fs::write(out.join("report.json"), serde_json::to_vec(&summary)?)?;
    if summary.ok && !args.common.keep_data {
        std::fs::remove_dir_all(&spec.directory)?;
    }
    print(&summary, args.common.output)?;
    Ok(verdict)
}

fn cut_once(cluster: &mut Cluster, number: u32, off_ms: u64, load: Load) -> anyhow::Result<Cut> {
    let all: Vec<_> = (0..cluster.nodes.len()).collect();
    cut(cluster, Duration::from_millis(off_ms), &all)?;
    let stores = compare(cluster)?;
    let restarted_ms = unix_ms();
    for node in &mut cluster.nodes {
        node.start()?;
    }
    let mut problems = Vec::new();
    let recovery_ms = match cluster.wait_ready(READY_LIMIT) {
        Ok(()) => Some((unix_ms() - restarted_ms).round()),
        Err(error) => {
            cluster.stop.check()?;
            problems.push(format!("{error:#}"));
            None
        }
    };
    let ended = load.finish(&cluster.stop, LOAD + CHECK_LIMIT)?;
    if !ended.message.is_empty() {
        eprintln!("{}", ended.message);
    }
    problems.extend(cluster.panics());
    if !stores.message.is_empty() {
        eprintln!("{}", stores.message);
    }
    Ok(Cut { number, recovery_ms, exit: ended.code, bank: ended.report, stores, problems })
}

fn print(summary: &Summary, format: Format) -> anyhow::Result<()> {
    if format == Format::Json {
        println!("{}", serde_json::to_string(summary)?);
        return Ok(());
    }
    println!(
        "verdict {:?}, seed {}, {} power cuts",
        summary.verdict,
        summary.seed,
        summary.cuts.len()
    );
    for cut in &summary.cuts {
        let field = |name: &str| cut.bank.as_ref().map_or(Value::Null, |bank| bank[name].clone());
        println!(
            "cut {}: committed {}, unknown {}, acknowledged_lost {}, ok {}",
            cut.number,
            field("committed"),
            field("unknown"),
            field("acknowledged_lost"),
            field("ok")
        );
        println!("cut {}: {}", cut.number, cut.stores.summary());
        for problem in &cut.problems {
            println!("PROBLEM {problem}");
        }
    }
    if let Some(stores) = &summary.stores {
        println!("final state: {}", stores.summary());
        if !stores.message.is_empty() {
            println!("PROBLEM {}", stores.message);
        }
    }
    Ok(())
}
