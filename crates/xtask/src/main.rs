//! Command line of the repository checks: `cargo run -p cribwork-xtask -- COMMAND`.
//!
//! Findings go to stderr. Exit codes: 0 clean, 1 findings or failure, 64 wrong usage.

#![forbid(unsafe_code)]

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use cribwork_xtask::{api, bench_table, fuzz, layering, mutants, runner, seeded, tidy};

const USAGE: &str = "\
usage: cargo run -p cribwork-xtask -- COMMAND

  test         run the tests that `make test-build` has built: test [PART OF A NAME...]
  unit         build and run the tests of one directory of crates/: unit CRATE [PART OF A NAME...]
  test-sim     run the tests of the simulator: test-sim [PART OF A NAME...]
  test-benches run the tests of the benchmarks
  layering     check the dependencies between crates, and between the folders of each
  seeded       check that only the simulator enables mutants
  mutants      check that each mutant fails its test in tests/mutants.txt: mutants [NAME...]
  tidy         check sizes, banned forms and words, module documentation, links and cited tests
  api          check that code written against a release still compiles: api COMMIT [PACKAGE...]
  additions    check that each public item since the last release is intended, and can be extended
  bench-table  print the last benchmark run as a table
  fuzz         run the fuzz targets for longer than `make test` does:
               --duration 10m (each)  --target NAME  --input HEX  --seed N  --jobs N (at a time)";

/// The runner prints its own findings, so that its totals are the last line.
fn exit_code(passed: anyhow::Result<bool>) -> ExitCode {
    let passed = passed.inspect_err(|error| eprintln!("test: {error:#}")).unwrap_or(false);
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn test_crate(root: &Path, arguments: &[String]) -> ExitCode {
    let Some((name, filters)) = arguments.split_first() else {
        eprintln!("unit needs a crate\n\n{USAGE}");
        return ExitCode::from(64);
    };
    exit_code(runner::test_crate(root, name, filters))
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (command, rest) = match arguments.as_slice() {
        [command] => (command, &[][..]),
        [command, rest @ ..]
            if ["api", "fuzz", "mutants", "test", "test-sim", "unit"].contains(&&**command) =>
        {
            (command, rest)
        }
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(64);
        }
    };
    // Read at run time, not at build time: clones share a target directory, so cargo may run a binary
    // that it built for another clone.
    let Some(own) = std::env::var_os("CARGO_MANIFEST_DIR") else {
        eprintln!(
            "CARGO_MANIFEST_DIR is not set; run this through cargo: cargo run -p cribwork-xtask"
        );
        return ExitCode::from(64);
    };
    let root = PathBuf::from(own).join("../..");
    let outcome = match command.as_str() {
        "test" => return exit_code(runner::test_repository(&root, rest)),
        "unit" => return test_crate(&root, rest),
        "test-sim" => return exit_code(runner::test_suite(&root, &runner::SIMULATOR, rest)),
        "test-benches" => return exit_code(runner::test_suite(&root, &runner::BENCHES, rest)),
        "layering" => layering::check_repository(&root),
        "additions" => api::additions::check_repository(&root),
        "mutants" => mutants::prove_repository(&root, rest),
        "seeded" => seeded::check_repository(&root),
        "tidy" => tidy::check_repository(&root)
            .map(|findings| findings.iter().map(ToString::to_string).collect()),
        "api" => {
            let Some((commit, packages)) = rest.split_first() else {
                eprintln!("api needs a commit\n\n{USAGE}");
                return ExitCode::from(64);
            };
            api::check_repository(&root, commit, packages)
        }
        "bench-table" => bench_table::render_repository(&root).map(|table| {
            print!("{table}");
            Vec::new()
        }),
        "fuzz" => {
            fuzz::Options::parse(rest).and_then(|options| fuzz::run_repository(&root, &options))
        }
        _ => {
            eprintln!("unknown command {command:?}\n\n{USAGE}");
            return ExitCode::from(64);
        }
    };
    match outcome {
        Ok(findings) if findings.is_empty() => ExitCode::SUCCESS,
        Ok(findings) => {
            findings.iter().for_each(|finding| eprintln!("{finding}"));
            eprintln!("{command}: {} finding(s)", findings.len());
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("{command}: {error:#}");
            ExitCode::FAILURE
        }
    }
}
