//! The entry point, and the main chaos test.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Parser;
use cribwork_checker::History;
use serde_json::{Value, json};

use crate::args::{Cli, Command, Format, Run};
use crate::cluster::stores::compare;
use crate::cluster::{Cluster, ClusterSpec, READY_LIMIT};
use crate::feed::Feed;
use crate::kind::{KINDS, Kind};
use crate::load::{Load, LoadResult, history_path, options};
use crate::nemesis::schedule::Schedule;
use crate::nemesis::{FaultRecord, run_fault, unix_ms};
use crate::power_cuts;
use crate::report::gaps::Timings;
use crate::report::html;
use crate::report::{Findings, Report};
use crate::setup::{keep_logs, probe_kinds, spec};
use crate::sick;
use crate::system::probe::Capabilities;
use crate::system::stop::Stop;
use crate::verdict::Verdict;

/// Load after the last fault, so that its recovery is seen.
const TAIL: Duration = Duration::from_secs(10);
/// Time allowed for injecting, healing and recovering from a fault, in addition to its duration.
const FAULT_OVERHEAD: Duration = Duration::from_secs(5);
const DURATION_MIN: Duration = Duration::from_secs(30);
/// Time limit for a workload to check its history after the load.
const CHECK_LIMIT: Duration = Duration::from_secs(240);

/// Runs the command that the process's arguments specify.
pub fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            // Printing fails only if the reader has closed the pipe.
            let _ = error.print();
            return if error.use_stderr() { 64.into() } else { ExitCode::SUCCESS };
        }
    };
    let ended = Stop::listen().and_then(|stop| match cli.command {
        None => run(&cli.run, &stop),
        Some(Command::List { output }) => list(output).map(|()| Verdict::Holds),
        Some(Command::PowerCuts(options)) => power_cuts::run(&options, &stop),
        Some(Command::Sick(options)) => sick::run(&options, &stop),
    });
    match ended {
        Ok(Verdict::Holds) => ExitCode::SUCCESS,
        Ok(Verdict::Violated) => 2.into(),
        Ok(Verdict::Unchecked) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Prints the kinds of faults and the probe results.
fn list(output: Format) -> anyhow::Result<()> {
    let scratch = Scratch::new()?;
    let capabilities = Capabilities::probe(&KINDS, &scratch.0);
    let rows = KINDS.map(|kind| (kind, capabilities.of(kind)));
    match output {
        Format::Json => {
            let row = |(kind, capabilities): (Kind, Result<(), String>)| json!({"kind": kind, "what": kind.what(), "skip": capabilities.err()});
            println!("{}", Value::from(rows.map(row).to_vec()));
        }
        Format::Table => {
            for (kind, capabilities) in rows {
                println!("{:18} {}", kind.name(), kind.what());
                if let Err(reason) = capabilities {
                    println!("{:18} SKIP: {reason}", "");
                }
            }
        }
    }
    Ok(())
}

/// A temporary directory that is removed when dropped.
struct Scratch(PathBuf);

impl Scratch {
    fn new() -> anyhow::Result<Self> {
        let path = std::env::temp_dir().join(format!("cribwork-chaos-{}", std::process::id()));
        std::fs::create_dir(&path)?;
        Ok(Self(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn run(options: &Run, stop: &Stop) -> anyhow::Result<Verdict> {
    let duration = options.duration;
    ensure!(duration >= DURATION_MIN, "--duration must be at least {DURATION_MIN:?}");
    let (out, spec) = spec(&options.common, options.size)?;
    let kinds = if options.kinds.is_empty() { KINDS.to_vec() } else { options.kinds.clone() };
    let (capabilities, kinds, skipped) = probe_kinds(&kinds, &spec.directory);
    ensure!(!kinds.is_empty(), "none of the kinds is possible on this machine");
    let seed = options.common.seed.unwrap_or_else(rand::random);
    eprintln!("seed {seed}, {} kinds of faults, output in {}", kinds.len(), out.display());
    let mut cluster = Cluster::start(&spec, &capabilities, stop)?;
    eprintln!("{} nodes are ready: {}", spec.nodes, cluster.endpoints());

    let mut findings = Findings { seed, nodes: spec.nodes, skipped, kinds, ..Findings::default() };
    let feed = Feed::start(&cluster, &out).context("the feed")?;
    let mut loads = start_loads(&cluster, &spec, &out, options, seed)?;
    for load in &mut loads {
        load.wait_begun(stop)?;
    }
    findings.begun_unix_ms = unix_ms();
    findings.duration_s = duration.as_secs_f64();
    let recovered = inject_faults(&mut cluster, &mut findings, &mut loads, options)?;
    if recovered && let Err(error) = cluster.wait_ready(READY_LIMIT) {
        findings.problems.push(format!("after the last fault: {error:#}"));
    }
    eprintln!("no more faults; waiting for the workloads to finish and check their histories");
    let limit = duration + CHECK_LIMIT;
    let ended: anyhow::Result<Vec<LoadResult>> =
        loads.into_iter().map(|load| load.finish(stop, limit)).collect();
    findings.loads = ended?;
    match feed.finish(&cluster) {
        Ok(count) => eprintln!("the feed has all {count} transfers, and always the right total"),
        Err(error) => findings.problems.push(format!("the feed: {error:#}")),
    }
    findings.problems.extend(cluster.terminate());
    stop.check()?;
    compare_stores(&cluster, &mut findings);
    findings.problems.extend(cluster.panics());
    keep_logs(&spec.directory, &out);
    drop(cluster);

    let report = conclude(findings, &out)?;
    if report.ok && !options.common.keep_data {
        std::fs::remove_dir_all(&spec.directory)?;
    }
    print(&report, &out, options.common.output);
    Ok(report.verdict)
}

/// Compares the stores of the nodes, which must all have stopped.
fn compare_stores(cluster: &Cluster, findings: &mut Findings) {
    match compare(cluster) {
        Ok(compared) => {
            eprintln!("{}", compared.summary());
            findings.stores = Some(compared);
        }
        Err(error) => findings.problems.push(format!("the stores cannot be compared: {error:#}")),
    }
}

fn start_loads(
    cluster: &Cluster,
    spec: &ClusterSpec,
    out: &Path,
    run: &Run,
    seed: u64,
) -> anyhow::Result<[Load; 3]> {
    let common = options(run.duration, run.workers, seed);
    let history = |name| ["--history".to_owned(), history_path(out, name).display().to_string()];
    let start = |name, more: &[String]| {
        Load::start(cluster, &spec.binary, out, name, &[&common, more].concat())
    };
    Ok([
        start("bank", &[])?,
        start("register", &history("register"))?,
        start("append", &history("append"))?,
    ])
}

/// Injects faults until the time is nearly up. Returns false if the cluster did not recover from one.
fn inject_faults(
    cluster: &mut Cluster,
    findings: &mut Findings,
    loads: &mut [Load],
    run: &Run,
) -> anyhow::Result<bool> {
    let begun = std::time::Instant::now();
    for mut fault in Schedule::new(findings.seed, &findings.kinds) {
        fault.hold = run.hold.unwrap_or(fault.hold);
        if begun.elapsed() + fault.pause + fault.hold + FAULT_OVERHEAD + TAIL > run.duration {
            break;
        }
        cluster.rotate_keys();
        cluster.stop.sleep(fault.pause)?;
        if !loads.iter_mut().all(Load::is_running) {
            findings.problems.push("a workload exited early".to_owned());
            break;
        }
        let done = run_fault(cluster, &fault)?;
        print_fault(&done, findings.begun_unix_ms);
        let recovered = done.recovered;
        findings.done.push(done);
        if !recovered {
            return Ok(false);
        }
    }
    Ok(true)
}

fn print_fault(done: &FaultRecord, begun_unix_ms: f64) {
    eprintln!(
        "{:6.1} s  {} {}: {:.1} s, recovered {:.1} s later",
        (done.begun_ms - begun_unix_ms) / 1e3,
        done.kind.name(),
        done.target,
        (done.healed_ms - done.begun_ms) / 1e3,
        (done.ready_ms - done.healed_ms) / 1e3
    );
    eprintln!("          health: {}", done.health.summary());
    for note in &done.notes {
        eprintln!("          {note}");
    }
    for problem in &done.problems {
        eprintln!("          PROBLEM: {problem}");
    }
}

/// Computes the availability figures for each fault, and writes the report.
fn conclude(mut findings: Findings, out: &Path) -> anyhow::Result<Report> {
    let timings = match timings(&findings, out) {
        Ok(timings) => timings,
        Err(error) => {
            findings.problems.push(format!("no history: {error:#}"));
            Timings::default()
        }
    };
    let report = Report::new(findings, &timings);
    std::fs::write(out.join("report.json"), serde_json::to_vec(&report)?)?;
    std::fs::write(out.join("report.html"), html::page(&report))?;
    Ok(report)
}

fn timings(findings: &Findings, out: &Path) -> anyhow::Result<Timings> {
    let register = findings.loads.iter().find(|load| load.name == "register");
    let report = register.and_then(|load| load.report.as_ref()).context("no register report")?;
    let zero = report["clock_zero_unix_ms"].as_f64().context("no clock_zero_unix_ms")?;
    let path = history_path(out, "register");
    let file = std::fs::File::open(&path).with_context(|| format!("{}", path.display()))?;
    let history = History::read(std::io::BufReader::new(file))?;
    Ok(Timings::new(&history, zero, findings.begun_unix_ms))
}

fn print(report: &Report, out: &Path, format: Format) {
    let page = out.join("report.html");
    match format {
        Format::Json => {
            let mut summary = report.summary();
            summary["report"] = json!(page);
            println!("{summary}");
        }
        Format::Table => {
            println!(
                "verdict {:?}, seed {}, {} faults",
                report.verdict,
                report.seed,
                report.faults.len()
            );
            for row in &report.kinds {
                println!(
                    "{:18} {:3} faults, longest gap {:6.0} ms, slowest operation {:6.0} ms, recovery {:6.0} ms, health {}",
                    row.kind.name(),
                    row.runs,
                    row.gap_ms_max,
                    row.slowest_ms_max,
                    row.recovery_ms_max,
                    row.health.summary()
                );
            }
            for skipped in &report.skipped {
                println!("{:18} SKIP: {}", skipped.kind.name(), skipped.reason);
            }
            if let Some(stores) = &report.stores {
                println!("{}", stores.summary());
            }
            let unequal = report.stores.iter().map(|stores| &stores.message);
            let unequal = unequal.filter(|message| !message.is_empty());
            for problem in report.problems.iter().chain(unequal) {
                println!("PROBLEM {problem}");
            }
            println!("report {}", page.display());
        }
    }
    for load in report.loads.iter().filter(|load| load.exit != Some(0)) {
        eprintln!("workload {}: {}", load.name, load.message);
    }
}
