//! Proves each mutant with its test in `tests/mutants.txt`. The test must pass without the mutant. With it, the test
//! must reach the mutant's site, and fail in test code with the listed message.

mod table;
mod verdict;

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};

use self::table::{Proof, TABLE};
use crate::cargo::{self, TestExecutable};
use crate::source::Sources;
use crate::{files, process};

/// Time limit of one run of a test.
const RUN_LIMIT: Duration = Duration::from_secs(180);

/// Proves the mutants with these `names`, or all of them, and returns one message per failure.
///
/// # Errors
/// When the table is malformed, a name is unknown, or the tests cannot be built.
pub fn prove_repository(root: &Path, names: &[String]) -> anyhow::Result<Vec<String>> {
    let sources = files::read(root, &files::list(root)?)?;
    let mut proofs = table::parse(&sources)?;
    let mut findings =
        if names.is_empty() { table::check_sites(&proofs, &sources) } else { Vec::new() };
    for name in names {
        ensure!(proofs.iter().any(|it| it.mutant == name), "{TABLE} has no mutant {name:?}");
    }
    proofs.retain(|proof| names.is_empty() || names.iter().any(|name| name == proof.mutant));
    let (executables, next) = (cargo::build_tests(root)?, AtomicUsize::new(0));
    let work = || -> Vec<String> {
        let share = std::iter::from_fn(|| proofs.get(next.fetch_add(1, Ordering::Relaxed)));
        let failure = |proof: &Proof<'_>| {
            let error = prove(proof, &executables, &sources).err()?;
            Some(format!("{}: {}: {error:#}", proof.mutant, proof.test))
        };
        share.filter_map(failure).collect()
    };
    let failures: Vec<String> = thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|it| it.join().expect("a worker returns its errors")).collect()
    });
    println!("mutants: {} passed, {} failed", proofs.len() - failures.len(), failures.len());
    findings.extend(failures);
    Ok(findings)
}

fn prove(
    proof: &Proof<'_>,
    executables: &[TestExecutable],
    sources: &Sources,
) -> anyhow::Result<()> {
    let candidates =
        executables.iter().filter_map(|it| Some((it, proof.test.strip_prefix(&it.prefix)?)));
    let (executable, test) =
        candidates.min_by_key(|(_, test)| test.len()).context("no such package")?;
    verdict::check_passed(&run(executable, test, "")?)?;
    verdict::check_failed(&run(executable, test, proof.mutant)?, proof, sources)
}

/// Runs one test, and returns all that it prints.
fn run(executable: &TestExecutable, test: &str, mutant: &str) -> anyhow::Result<String> {
    let mut command = executable.command(test);
    command.envs([("CRIBWORK_MUTANT", mutant), ("RUST_BACKTRACE", "0")]);
    Ok(process::run(command, RUN_LIMIT)?.output)
}
