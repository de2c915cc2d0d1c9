//! `mutants` and `bugs`: the search for seeds that catch each mutant, and the list of mutants.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;
use cribwork_sim::{Mutant, ScoreTable, mutants, scenario_seed, workload_seed};
use cribwork_types::seeded::Bug;

use super::args::{Common, MutantsArgs, Output};
use super::runs::{child, in_parallel};

pub(crate) fn mutants_command(args: &MutantsArgs) -> anyhow::Result<bool> {
    let bugs: &[Bug] = if args.bugs.is_empty() { Bug::ALL } else { &args.bugs };
    let all = score(bugs, args, |mutant| {
        let how = if mutant.caught { "caught" } else { "NOT caught" };
        eprintln!("{}: {how}, {} seeds, {}", mutant.bug, mutant.seeds, mutant.checker);
    })?;
    let caught = all.iter().filter(|mutant| mutant.caught).count();
    match args.common.output {
        Output::Json => println!("{}", serde_json::to_string(&all)?),
        Output::Human => {
            let mut out = std::io::stdout().lock();
            for Mutant { bug, caught, seeds, checker, .. } in &all {
                let seeds = if *caught { seeds.to_string() } else { format!("> {seeds}") };
                writeln!(out, "{bug:<28} {seeds:>6}  {checker}")?;
            }
            writeln!(out, "{caught} of {} caught", all.len())?;
        }
    }
    Ok(caught == all.len())
}

/// Tests each mutant and returns the results in order. Calls `done` as soon as each result is known.
pub(super) fn score(
    bugs: &[Bug],
    args: &MutantsArgs,
    done: impl Fn(&Mutant) + Sync,
) -> anyhow::Result<Vec<Mutant>> {
    let next = AtomicU64::new(0);
    let results: Mutex<Vec<(usize, anyhow::Result<Mutant>)>> = Mutex::default();
    let table = args.table.as_deref().map(TableFile::open).transpose()?;
    in_parallel(args.jobs, || {
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed) as usize;
            let Some(bug) = bugs.get(at).copied() else { return };
            let result = find(bug, args, table.as_ref());
            if let Ok(mutant) = &result {
                done(mutant);
            }
            results.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).push((at, result));
        }
    });
    let mut results = results.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner());
    results.sort_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}

/// The file of `--table`.
struct TableFile {
    path: PathBuf,
    table: parking_lot::Mutex<ScoreTable>,
}

impl TableFile {
    fn open(path: &Path) -> anyhow::Result<Self> {
        let page = std::fs::read_to_string(path).map_err(anyhow::Error::from);
        let table = page.and_then(|page| ScoreTable::parse(&page));
        let table = table.with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Self { path: path.to_owned(), table: table.into() })
    }

    /// Saves each result at once, so that an interrupted search loses nothing.
    fn record(&self, bug: Bug, seed: u64, checker: &str) -> anyhow::Result<()> {
        let mut table = self.table.lock();
        table.record(bug, seed, checker);
        std::fs::write(&self.path, table.render())
            .with_context(|| format!("cannot write {}", self.path.display()))
    }
}

/// The seed of attempt number `at` in a search without a table.
fn seed_at(at: u64, bug: Bug, args: &MutantsArgs) -> u64 {
    let nth = |number| args.first_seed.wrapping_add(number);
    if args.common.scenario.is_some() {
        return nth(at);
    }
    match scenario_seed(bug, nth(at / 2)).filter(|_| args.alternate) {
        Some(_) if at.is_multiple_of(2) => workload_seed(bug, nth(at / 2)),
        Some(seed) => seed,
        None => workload_seed(bug, nth(at)),
    }
}

/// Runs seeds with `bug` until one catches it.
fn find(bug: Bug, args: &MutantsArgs, file: Option<&TableFile>) -> anyhow::Result<Mutant> {
    let common =
        Common { bug: Some(bug), fail_fast: args.common.until.is_empty(), ..args.common.clone() };
    let Some(file) = file else {
        return mutants(bug, 0, args.max_seeds, |at, _| child(seed_at(at, bug, args), &common));
    };
    let order = file.table.lock().search_order(bug, args.first_seed, args.max_seeds);
    let mutant = mutants(bug, 0, order.len() as u64, |at, _| child(order[at as usize], &common))?;
    if mutant.caught {
        file.record(bug, order[mutant.seeds as usize - 1], &mutant.checker)?;
    }
    Ok(mutant)
}

pub(crate) fn bugs_command() -> anyhow::Result<bool> {
    let mut out = std::io::stdout().lock();
    for bug in Bug::ALL {
        writeln!(out, "{:<28} {}", bug.name(), bug.what())?;
    }
    Ok(true)
}
