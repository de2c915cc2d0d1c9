//! Runs the repository checks as tests, so that `cargo test` finds what `make verify` finds.

use std::path::PathBuf;

use cribwork_xtask::{layering, seeded, tidy};

/// Reads the location at run time, because the test may have been built for another clone.
fn root() -> PathBuf {
    PathBuf::from(std::env::var("CARGO_MANIFEST_DIR").expect("cargo sets it")).join("../..")
}

#[test]
fn crates_use_only_what_their_layer_may_use() {
    let findings = layering::check_repository(&root()).expect("cargo metadata runs");
    assert!(findings.is_empty(), "\n{}\n", findings.join("\n"));
}

#[test]
fn only_the_simulator_enables_mutants() {
    let findings = seeded::check_repository(&root()).expect("cargo metadata runs");
    assert!(findings.is_empty(), "\n{}\n", findings.join("\n"));
}

#[test]
fn the_repository_is_tidy() {
    let findings = tidy::check_repository(&root()).expect("files can be listed and read");
    let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
    assert!(lines.is_empty(), "\n{}\n", lines.join("\n"));
}
