//! Runs the tests of all executables side by side, and prints one line of totals (decision 0104).
//!
//! Each test has a process of its own, so tests share neither a limit on open files nor global state. A test that
//! fails is never run again.

use std::collections::VecDeque;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;

use crate::{cargo, process};

/// Only a test that hangs runs for so long.
const RUN_LIMIT: Duration = Duration::from_secs(900);
/// The tests of real processes. They mostly wait for timers, while the others mostly compute.
const PROCESS_TESTS: &str = "cribwork-tests::";
const DOCTESTS: &str = "doctests";
/// Lines of each failure that the summary repeats.
const PANIC_LINES_SHOWN: usize = 3;

/// Tests that have a command of their own.
pub struct Suite {
    /// Cargo's flags for the targets that have the tests.
    targets: &'static [&'static str],
    /// The name of each test starts with one of these.
    prefixes: &'static [&'static str],
}

/// The tests of the programs in `benches/`, which `make test` does not build.
pub const BENCHES: Suite = Suite {
    targets: &["--lib", "--bin=ab", "--bin=overload", "--bin=etcd-load", "--test=ab"],
    prefixes: &["cribwork-benches::", "cribwork-peers::"],
};

/// The tests of the simulator, which `make test` does not build.
pub const SIMULATOR: Suite =
    Suite { targets: &["--lib", "--test=runs", "--test=switches"], prefixes: &["cribwork-sim::"] };

struct Test {
    name: String,
    command: Command,
}

/// Runs the tests whose names contain one of `filters`, or those of `make test`. Returns true if all have passed.
///
/// # Errors
/// When the tests cannot be built, or no name matches.
pub fn test_repository(root: &Path, filters: &[String]) -> anyhow::Result<bool> {
    let mut tests = list(&cargo::build_tests(root)?)?;
    // Only doctests have a file in their names. `--doc` would also build the libraries that have none.
    let mut doctests = cargo::command();
    doctests.args(["test", "--locked", "--workspace", "--", ".rs - "]).current_dir(root);
    tests.push(Test { name: DOCTESTS.to_owned(), command: doctests });
    let own = std::env::current_exe()?;
    let mut examples = Command::new(root.join("examples/run.sh"));
    examples.args([own.with_file_name("cribwork"), own.with_file_name("")]);
    tests.push(Test { name: "examples".to_owned(), command: examples });
    run_and_report(matching(tests, filters))
}

/// Runs the tests of `suite` whose names contain one of `filters`, or all of them. Returns true if all have passed.
///
/// # Errors
/// When the tests cannot be built, or no name matches.
pub fn test_suite(root: &Path, suite: &Suite, filters: &[String]) -> anyhow::Result<bool> {
    let mut executables = cargo::build_tests_of(root, suite.targets)?;
    executables.retain(|it| suite.prefixes.iter().any(|prefix| it.prefix.starts_with(prefix)));
    run_and_report(matching(list(&executables)?, filters))
}

/// Builds only the tests of `crates/NAME`, and runs those whose names contain one of `filters`, or all of them. Returns
/// true if all have passed.
///
/// # Errors
/// When there is no such crate, its tests cannot be built, or no name matches.
pub fn test_crate(root: &Path, name: &str, filters: &[String]) -> anyhow::Result<bool> {
    run_and_report(matching(list(&cargo::build_tests_of_crate(root, name)?)?, filters))
}

fn matching(mut tests: Vec<Test>, filters: &[String]) -> Vec<Test> {
    tests.retain(|test| filters.is_empty() || filters.iter().any(|it| test.name.contains(it)));
    tests
}

fn list(executables: &[cargo::TestExecutable]) -> anyhow::Result<Vec<Test>> {
    let mut tests = Vec::new();
    for executable in executables {
        tests.extend(executable.list()?.iter().map(|path| Test {
            name: format!("{}{path}", executable.prefix),
            command: executable.command(path),
        }));
    }
    Ok(tests)
}

fn run_and_report(tests: Vec<Test>) -> anyhow::Result<bool> {
    ensure!(
        !tests.is_empty(),
        "no test has such a name; a name looks like cribwork-kv::tests::raw"
    );
    let count = tests.len();
    // Cargo may link the executables again, so it must not run beside them.
    let (doctests, others) = tests.into_iter().partition(|test| test.name == DOCTESTS);
    let failures = [run_all(doctests), run_all(others)].concat();
    failures.iter().for_each(|(name, output)| println!("\n---- {name} ----\n{output}"));
    failures.iter().for_each(|(name, output)| println!("failed: {name}{}", first_panic(output)));
    println!("{} passed, {} failed", count - failures.len(), failures.len());
    Ok(failures.is_empty())
}

/// The start of the first panic message in a test's output, which may end with thousands of lines of logs.
fn first_panic(output: &str) -> String {
    let lines = output.lines().skip_while(|line| !line.contains("panicked at"));
    lines.take(PANIC_LINES_SHOWN).flat_map(|line| ["\n    ", line]).collect()
}

/// Returns the name and the output of each test that fails.
///
/// The process tests are at the front of one queue, and workers take tests from both ends. So the other tests use the
/// CPU time that process tests leave.
fn run_all(mut tests: Vec<Test>) -> Vec<(String, String)> {
    tests.sort_by_cached_key(|test| (!test.name.starts_with(PROCESS_TESTS), test.name.clone()));
    let queue = Mutex::new(VecDeque::from(tests));
    let work = |take: fn(&mut VecDeque<Test>) -> Option<Test>| -> Vec<_> {
        let next = || take(&mut queue.lock().expect("no worker panics"));
        std::iter::from_fn(next).filter_map(run).collect()
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let front = (0..cores / 2 + 2).map(|_| scope.spawn(|| work(VecDeque::pop_front)));
        let back = (0..cores / 2 + 1).map(|_| scope.spawn(|| work(VecDeque::pop_back)));
        let workers: Vec<_> = front.chain(back).collect();
        workers.into_iter().flat_map(|it| it.join().expect("no worker panics")).collect()
    })
}

/// Returns the test's name and output if it fails.
#[expect(clippy::disallowed_methods, reason = "it times real processes")]
fn run(Test { name, command }: Test) -> Option<(String, String)> {
    let begun = Instant::now();
    let failure = match process::run(command, RUN_LIMIT) {
        Ok(finished) => (!finished.succeeded).then_some(finished.output),
        Err(error) => Some(format!("{error:#}")),
    };
    let verdict = if failure.is_some() { "FAILED" } else { "ok" };
    println!("{verdict:6} {:6.1} s  {name}", begun.elapsed().as_secs_f64());
    Some((name, failure?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Test {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Test { name: script.to_owned(), command }
    }

    #[test]
    fn every_failure_and_crash_is_reported_with_its_output() {
        let (fails, crashes) = ("echo out; echo err >&2; exit 1", "kill -KILL $$");
        let mut failures = run_all(["true", fails, "true", crashes].map(shell).into());
        failures.sort();
        assert_eq!(
            failures,
            [(fails.into(), "out\nerr\n".into()), (crashes.into(), String::new())]
        );
        assert!(!run_and_report(vec![shell("true"), shell("false")]).unwrap());
    }

    #[test]
    fn the_summary_repeats_where_and_why_a_test_failed() {
        let output = "running\nthread 'a' panicked at a.rs:1:\nwhy\nmore\nlog\npanicked at b.rs";
        assert_eq!(first_panic(output), "\n    thread 'a' panicked at a.rs:1:\n    why\n    more");
        assert_eq!(first_panic("killed"), "");
    }

    #[test]
    fn a_run_without_tests_and_a_test_that_hangs_are_errors() {
        assert!(run_and_report(Vec::new()).is_err());
        let hangs = shell("exec tail -f /dev/null").command;
        assert!(process::run(hangs, Duration::from_millis(10)).is_err());
    }
}
