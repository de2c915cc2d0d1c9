//! `run` and `minimize`, and the child processes in which all subcommands run their seeds.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use cribwork_sim::{
    FaultKind, Found, Plan, Report, StoreKind, minimize, run_until_reported, run_until_violation,
};
use tracing_subscriber::fmt::format::Writer;

use super::args::{Common, OneArgs, Output, RunArgs, StoreArg};

fn plan(seed: u64, common: &Common) -> Plan {
    let plan = match common.scenario {
        Some(scenario) => scenario.plan(seed, common.duration),
        None => Plan::new(seed, common.duration),
    };
    let plan = plan.with_bug(common.bug);
    let plan = match common.store {
        StoreArg::Memory => plan,
        StoreArg::Rocks => plan.with_store(StoreKind::Rocks),
    };
    common.without.iter().fold(plan, |plan, kind| plan.without(*kind))
}

pub(crate) fn run_command(args: &RunArgs) -> anyhow::Result<bool> {
    match (args.seed, args.seeds) {
        (Some(seed), _) => run_one(seed, &args.common),
        (None, Some(seeds)) => run_many(seeds, args.jobs, &args.common),
        (None, None) => bail!("--seed or --seeds is required"),
    }
}

fn run_one(seed: u64, common: &Common) -> anyhow::Result<bool> {
    log_to_stderr();
    let plan = plan(seed, common);
    let report = match common.fail_fast {
        true => run_until_violation(&plan)?,
        false => run_until_reported(&plan, &common.until)?,
    };
    match common.output {
        Output::Json => println!("{}", serde_json::to_string(&report)?),
        Output::Human => println!("{}", serde_json::to_string_pretty(&report)?),
    }
    if let Some(worst) = report.worst() {
        eprintln!("{}  # {worst}", replay(seed, common)?);
    }
    Ok(report.ok)
}

/// A seed from the clock, because `getrandom` returns the same numbers in every process of this program.
pub(super) fn fresh_seed() -> anyhow::Result<u64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64)
}

/// The arguments that reproduce the run of `seed`.
fn run_args(seed: u64, common: &Common) -> anyhow::Result<Vec<String>> {
    let millis = common.duration.as_millis();
    let duration = match millis % 1000 {
        0 => format!("{}s", millis / 1000),
        _ => format!("{millis}ms"),
    };
    let mut args = vec!["--seed".to_owned(), seed.to_string(), "--duration".to_owned(), duration];
    if let Some(scenario) = common.scenario {
        args.extend(["--scenario".to_owned(), scenario.name().to_owned()]);
    }
    if let Some(bug) = common.bug {
        args.extend(["--bug".to_owned(), bug.name().to_owned()]);
    }
    if common.fail_fast {
        args.push("--fail-fast".to_owned());
    }
    if !common.until.is_empty() {
        args.extend(["--until".to_owned(), common.until.join(",")]);
    }
    for kind in &common.without {
        let name = serde_json::to_value(kind)?;
        args.extend(["--without".to_owned(), name.as_str().unwrap_or_default().to_owned()]);
    }
    if common.store == StoreArg::Rocks {
        args.extend(["--store".to_owned(), "rocks".to_owned()]);
    }
    Ok(args)
}

/// The command that reproduces the run of `seed`.
pub(super) fn replay(seed: u64, common: &Common) -> anyhow::Result<String> {
    let mutant = common.named_mutant.map(|name| format!("CRIBWORK_MUTANT={name} "));
    Ok(format!(
        "replay: {}cribwork-sim run {}",
        mutant.unwrap_or_default(),
        run_args(seed, common)?.join(" ")
    ))
}

/// Prints the nodes' logs with the simulated time, as filtered by `RUST_LOG`.
fn log_to_stderr() {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    let logs = tracing_subscriber::fmt().with_writer(std::io::stderr).with_env_filter(filter);
    let time: fn(&mut Writer<'_>) -> std::fmt::Result =
        |out| turmoil::sim_elapsed().map_or(Ok(()), |now| write!(out, "{now:.3?}"));
    logs.with_timer(time).init();
}

/// Runs one seed in a child process. A child that exits without a report counts as a violation.
pub(super) fn child(seed: u64, common: &Common) -> anyhow::Result<Report> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["run", "--output", "json"]).args(run_args(seed, common)?);
    command.envs(common.named_mutant.map(|name| ("CRIBWORK_MUTANT", name)));
    let output = command.output().context("cannot run a seed")?;
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
        let errors = String::from_utf8_lossy(&output.stderr);
        let panic = errors.lines().skip_while(|line| !line.contains("panicked at"));
        let panic: Vec<&str> = panic.take(2).collect();
        let what = format!("{}: {}", output.status, panic.join(" "));
        let violations = vec![Found { checker: "process".to_owned(), what }];
        Report { seed, violations, ..Report::default() }
    }))
}

fn run_many(seeds: (u64, u64), jobs: usize, common: &Common) -> anyhow::Result<bool> {
    Ok(for_each_seed(seeds, jobs, common, |report| {
        let line = match common.output {
            Output::Json => serde_json::to_string(report)?,
            Output::Human => summary(report),
        };
        println!("{line}");
        if let Some(worst) = report.worst() {
            eprintln!("{}  # {worst}", replay(report.seed, common)?);
        }
        Ok(())
    }))
}

/// Runs each seed in its own process and passes its report to `done`. Returns whether all were clean.
pub(super) fn for_each_seed(
    seeds: (u64, u64),
    jobs: usize,
    common: &Common,
    done: impl Fn(&Report) -> anyhow::Result<()> + Sync,
) -> bool {
    let next = AtomicU64::new(seeds.0);
    let clean = AtomicBool::new(true);
    in_parallel(jobs, || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.1 {
                return;
            }
            let done = child(seed, common).and_then(|report| {
                clean.fetch_and(report.ok, Ordering::Relaxed);
                done(&report)
            });
            if let Err(error) = done {
                clean.store(false, Ordering::Relaxed);
                eprintln!("seed {seed}: {error:#}");
            }
        }
    });
    clean.into_inner()
}

fn summary(report: &Report) -> String {
    let Report { seed, trace_hash, ops, unknown, elections, ranges, .. } = report;
    let verdict = if report.ok { "ok" } else { "VIOLATION" };
    let speed = report.simulated_s / report.wall_s.max(0.001);
    let mut line = format!(
        "seed {seed}: {verdict}, trace {trace_hash}, {ops} operations, {unknown} unknown, \
         {elections} elections, {ranges} ranges, {speed:.1}x"
    );
    for Found { checker, what } in &report.violations {
        line.push_str(&format!("\n  {checker}: {what}"));
    }
    line
}

pub(super) fn in_parallel(jobs: usize, work: impl Fn() + Sync) {
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(&work);
        }
    });
}

pub(crate) fn minimize_command(args: &OneArgs) -> anyhow::Result<bool> {
    let all: BTreeSet<FaultKind> = FaultKind::ALL.into();
    let smallest = minimize(&plan(args.seed, &args.common), |plan| {
        let kept = plan.faults.iter().map(|(kind, _)| *kind).collect();
        let without = all.difference(&kept).copied().collect();
        let common = Common { without, duration: plan.duration, ..args.common.clone() };
        eprintln!("{} kinds of faults, {:?}", plan.faults.len(), plan.duration);
        child(plan.seed, &common)
    })?;
    match &smallest {
        None => println!("seed {} shows no violation", args.seed),
        Some(found) => match args.common.output {
            Output::Json => println!("{}", serde_json::to_string(found)?),
            Output::Human => println!("{}", serde_json::to_string_pretty(found)?),
        },
    }
    Ok(smallest.is_none())
}
