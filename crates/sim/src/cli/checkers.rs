//! `checkers`: measures how often each checker finds its mutant.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use cribwork_sim::{CheckerProof, ProofMutant, Report, Scenario};
use parking_lot::Mutex;

use super::args::{CheckersArgs, Common};
use super::runs::{for_each_seed, fresh_seed, replay};

/// The share of the seeds on which a checker must find its mutant, percent.
const DETECTED_PERCENT_MIN: u64 = 80;

pub(crate) fn checkers_command(args: &CheckersArgs) -> anyhow::Result<bool> {
    let first = args.first_seed.map_or_else(fresh_seed, Ok)?;
    let seeds = (first, first.checked_add(args.seeds).context("--first-seed is too large")?);
    println!("{} seeds, from --first-seed {first}", args.seeds);
    let is_wanted = |checker: &&str| args.only.is_empty() || args.only.contains(checker);
    let mut scenarios: BTreeMap<&str, Duration> = BTreeMap::new();
    let (mut passed, mut total) = (0, 0);
    for proof in CheckerProof::ALL {
        let until: Vec<_> = proof.checkers.iter().copied().filter(is_wanted).collect();
        if !until.is_empty() {
            total += until.len();
            passed += measure(proof, until, seeds, args.jobs)?;
            let longest = scenarios.entry(proof.scenario).or_default();
            *longest = proof.duration.max(*longest);
        }
    }
    for (checker, why) in CheckerProof::UNPROVED.iter().filter(|(checker, _)| is_wanted(checker)) {
        println!("{checker:<20} no mutant: {why}");
    }
    let mut clean = 0;
    for (scenario, duration) in &scenarios {
        clean += usize::from(is_clean(first, &options(scenario, *duration)?));
    }
    println!("{passed} of {total} checkers find their mutants");
    println!("{clean} of {} scenarios are clean without a mutant", scenarios.len());
    Ok(passed == total && clean == scenarios.len())
}

fn options(scenario: &str, duration: Duration) -> anyhow::Result<Common> {
    let scenario = Scenario::named(scenario).with_context(|| format!("no scenario {scenario}"))?;
    Ok(Common { scenario: Some(scenario), ..Common::new(duration) })
}

/// Prints the detection rate of each checker in `until`. Returns how many of them pass.
fn measure(
    proof: &CheckerProof,
    until: Vec<&'static str>,
    seeds: (u64, u64),
    jobs: usize,
) -> anyhow::Result<usize> {
    let mut common = Common { until, ..options(proof.scenario, proof.duration)? };
    match proof.mutant {
        ProofMutant::Bug(bug) => common.bug = Some(bug),
        ProofMutant::Named(name) => common.named_mutant = Some(name),
    }
    let (timed_out, reports): (Vec<_>, Vec<_>) =
        run_seeds(seeds, jobs, &common).into_iter().partition(|it| is_timed_out(it, &common));
    for report in timed_out {
        eprintln!("{}  # timed out, so it is left out", replay(report.seed, &common)?);
    }
    let count = seeds.1 - seeds.0;
    let mut passed = 0;
    for checker in &common.until {
        let (hits, misses): (Vec<_>, Vec<_>) =
            reports.iter().partition(|report| CheckerProof::is_detected(checker, report));
        let (hits, bug, scenario) = (hits.len() as u64, proof.mutant.name(), proof.scenario);
        let passes = hits * 100 >= count * DETECTED_PERCENT_MIN;
        let verdict = if passes { "ok" } else { "FAILED" };
        println!("{checker:<20} {hits:>3} of {count}  {verdict:<6}  {bug} in {scenario}");
        for miss in misses {
            let instead = miss.violations.first().map_or("nothing", |found| &found.checker);
            eprintln!("{}  # missed by {checker}; found {instead}", replay(miss.seed, &common)?);
        }
        passed += usize::from(passes);
    }
    Ok(passed)
}

fn is_timed_out(report: &Report, common: &Common) -> bool {
    common.until.iter().all(|checker| CheckerProof::is_timed_out(checker, report))
}

/// Runs `seeds`, and one more seed for each run that times out. It runs at most twice as many seeds in all.
fn run_seeds(seeds: (u64, u64), jobs: usize, common: &Common) -> Vec<Report> {
    let count = seeds.1 - seeds.0;
    let spares_end = seeds.1.saturating_add(count);
    let reports = Mutex::new(Vec::new());
    let mut next = seeds;
    while next.0 < next.1 {
        for_each_seed(next, jobs, common, |report| {
            reports.lock().push(report.clone());
            Ok(())
        });
        let counted = reports.lock().iter().filter(|it| !is_timed_out(it, common)).count();
        next = (next.1, next.1.saturating_add(count - counted as u64).min(spares_end));
    }
    reports.into_inner()
}

/// Runs `seed`, and prints its violation if it has one.
fn is_clean(seed: u64, common: &Common) -> bool {
    for_each_seed((seed, seed + 1), 1, common, |report| {
        if let Some(worst) = report.worst() {
            println!("{}  # {worst}", replay(seed, common)?);
        }
        Ok(())
    })
}
