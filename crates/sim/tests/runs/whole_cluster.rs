//! End-to-end runs of the simulator's binary, each in its own process.

use std::path::PathBuf;
use std::process::{Command, Output};

use serde_json::Value;

/// The binary of the profile that this test was built in. Looked up when the test runs: a build may be
/// shared by several copies of the repository.
fn binary() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let profile = test.parent().and_then(|deps| deps.parent()).unwrap();
    profile.join("cribwork-sim")
}

fn sim(args: &[&str]) -> Output {
    Command::new(binary()).args(args).output().unwrap()
}

fn report(args: &[&str]) -> (Value, Option<i32>) {
    let output = sim(&[&["run", "--output", "json"], args].concat());
    let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| {
        panic!("{error}: {}", String::from_utf8_lossy(&output.stderr));
    });
    (report, output.status.code())
}

#[test]
fn the_same_seed_is_the_same_run_in_another_process() {
    let args = ["--seed", "7", "--duration", "10s"];
    let runs = [report(&args).0, report(&args).0];
    assert_eq!(runs[0]["trace_hash"], runs[1]["trace_hash"]);
    assert!(runs[0]["ops"].as_u64().unwrap() > 100, "{}", runs[0]);
    let (other, _) = report(&["--seed", "8", "--duration", "10s"]);
    assert_ne!(runs[0]["trace_hash"], other["trace_hash"]);
}

#[test]
fn clean_seeds_pass_and_exercise_every_checker() {
    let output = sim(&["run", "--seeds", "1..9", "--duration", "20s", "--output", "json"]);
    // The replay command of each seed that failed.
    let failed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(0), "\n{failed}");
    let text = String::from_utf8(output.stdout).unwrap();
    let reports: Vec<Value> =
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(reports.len(), 8);
    for checker in [
        "linearizable",
        "append",
        "bank",
        "long-fork",
        "acknowledged",
        "replay",
        "timestamps",
        "watermark",
        "fingerprints",
        "expiry",
    ] {
        let checked = |report: &Value| report["checked"][checker].as_u64().unwrap_or(0);
        assert!(reports.iter().map(checked).sum::<u64>() > 50, "{checker} checked almost nothing");
    }
    let sum = |name: &str| -> u64 {
        reports.iter().map(|report| report["coverage"][name].as_u64().unwrap_or(0)).sum()
    };
    for path in ["snapshots_installed", "read_index", "log_cuts", "campaigns"] {
        assert!(sum(&format!("cribwork_raft_{path}")) > 0, "no run covered {path}");
    }
    for path in [
        "two_phase_commits",
        "async_commits",
        "one_phase_commits",
        "fallbacks",
        "prewrite_rpc_errors",
        "async_recoveries",
        "deaths",
    ] {
        assert!(sum(&format!("client_go_{path}")) > 0, "the model of client-go counted no {path}");
    }
}

/// These seeds have the theme `Stores`.
#[test]
fn stores_join_and_leave_and_lose_their_disks() {
    let reports = ["14", "30", "46"].map(|seed| {
        let (report, code) = report(&["--seed", seed, "--duration", "40s"]);
        assert_eq!(code, Some(0), "seed {seed}: {}", report["violations"]);
        report
    });
    for kind in ["join-store", "leave-store", "lose-disk"] {
        let came = |report: &Value| report["faults"][kind].as_u64().unwrap_or(0);
        assert!(reports.iter().map(came).sum::<u64>() > 0, "no {kind} in any run");
    }
}

/// These seeds have the theme `OperatorErrors`.
#[test]
fn copies_of_disks_and_wrong_clocks_do_no_harm() {
    let reports = ["12", "28", "44", "60"].map(|seed| {
        let (report, code) = report(&["--seed", seed, "--duration", "30s"]);
        assert_eq!(code, Some(0), "seed {seed}: {}", report["violations"]);
        report
    });
    for kind in ["restore-copy", "duplicate-store", "boot-wrong-clock"] {
        let came = |report: &Value| report["faults"][kind].as_u64().unwrap_or(0);
        assert!(reports.iter().map(came).sum::<u64>() > 0, "no {kind} in any run");
    }
}

#[test]
fn backups_and_restores_survive_faults() {
    let reports = ["20000", "20005", "20010"].map(|seed| {
        let (report, code) = report(&["--seed", seed, "--duration", "20s"]);
        assert_eq!(code, Some(0), "seed {seed}: {}", report["violations"]);
        report
    });
    for event in [
        "backups",
        "backups-pruned",
        "increments-compared",
        "restores",
        "restores-resumed",
        "restores-fenced",
        "restores-to-a-time",
    ] {
        let count = |report: &Value| report["checked"][event].as_u64().unwrap_or(0);
        assert!(reports.iter().map(count).sum::<u64>() > 0, "no {event} in any run");
    }
}

#[test]
fn a_misbehaving_tenant_does_the_other_no_harm() {
    let (report, code) = report(&["--seed", "40000", "--duration", "20s"]);
    assert_eq!(code, Some(0), "{}", report["violations"]);
    for event in ["transfers", "reads", "totals", "responses", "refusals", "lies"] {
        let count = report["checked"][format!("tenant-{event}")].as_u64().unwrap_or(0);
        assert!(count > 0, "no tenant-{event}: {}", report["checked"]);
    }
}

#[test]
fn etcd_clients_keep_their_guarantees_under_faults() {
    let reports = ["50000", "50001", "50007"].map(|seed| {
        let (report, code) = report(&["--seed", seed, "--duration", "20s"]);
        assert_eq!(code, Some(0), "seed {seed}: {}", report["violations"]);
        report
    });
    let sum = |group: &str, name: String| -> u64 {
        reports.iter().map(|report| report[group][&name].as_u64().unwrap_or(0)).sum()
    };
    for checker in ["watches", "order", "responses", "compaction", "leases", "revisions"] {
        assert!(sum("checked", format!("etcd-{checker}")) > 50, "{checker} checked almost nothing");
    }
    for event in [
        "continued-lists",
        "resumed-watchers",
        "compacted-watchers",
        "progress-responses",
        "unknown-outcomes",
    ] {
        assert!(sum("checked", format!("etcd-{event}")) > 0, "no {event} in any run");
    }
    for path in ["segments", "purged_versions", "expired_leases", "log_pages"] {
        assert!(sum("coverage", format!("cribwork_etcd_{path}")) > 0, "no run covered {path}");
    }
}

/// In this seed, a read of an empty namespace stalls until the first segment has split off.
#[test]
fn a_stalled_read_does_not_take_its_head_for_lost() {
    let (report, code) = report(&["--seed", "50209", "--duration", "10s"]);
    assert_eq!(code, Some(0), "{}", report["violations"]);
}

#[test]
fn a_bug_is_found_and_the_exit_code_says_so() {
    let args = ["run", "--seed", "1", "--duration", "20s", "--bug", "skip-apply"];
    let output = sim(&[&args[..], &["--without", "split", "--output", "json"]].concat());
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((output.status.code(), &report["ok"]), (Some(2), &Value::Bool(false)), "{report}");
    assert!(!report["violations"].as_array().unwrap().is_empty());
    // The nodes' own error output precedes the replay line.
    let stderr = String::from_utf8(output.stderr).unwrap();
    let replay: Vec<&str> = stderr.lines().filter(|line| line.starts_with("replay: ")).collect();
    let wanted = format!("replay: cribwork-sim {} --without split  # ", args.join(" "));
    assert!(replay.len() == 1 && replay[0].starts_with(&wanted), "{stderr}");
}

#[test]
fn fail_fast_reports_the_same_first_violation_sooner() {
    let args = ["--seed", "1", "--duration", "10s", "--bug", "members-not-written"];
    let (whole, _) = report(&args);
    let (short, code) = report(&[&args[..], &["--fail-fast"]].concat());
    assert_eq!(code, Some(2), "{short}");
    assert_eq!(short["violations"][0], whole["violations"][0]);
    assert!(short["simulated_s"].as_f64().unwrap() < whole["simulated_s"].as_f64().unwrap());
}

#[test]
fn mutants_reports_how_many_seeds_each_took() {
    let bugs = ["--bugs", "skip-apply,no-latches", "--max-seeds", "10", "--duration", "20s"];
    let output = sim(&[&["mutants", "--output", "json"], &bugs[..]].concat());
    let mutants: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(0), "{mutants}");
    let mutants = mutants.as_array().unwrap();
    assert_eq!(mutants.len(), 2);
    assert!(mutants.iter().all(|mutant| mutant["caught"] == true), "{mutants:?}");
}

/// The search starts at the seeds in docs/mutants.md, and goes on if a change to the server has outdated them.
#[test]
fn the_model_of_client_go_finds_the_bugs_that_our_client_cannot() {
    let directory = tempfile::tempdir().unwrap();
    let table = directory.path().join("mutants.md");
    std::fs::write(&table, include_str!("../../../../docs/mutants.md")).unwrap();
    let bugs =
        "optimistic-unchecked,undetermined-as-abort,async-repeat-falls-back,checked-key-locked";
    let search = ["--max-seeds", "300", "--duration", "30s", "--table", table.to_str().unwrap()];
    let output = sim(&[&["mutants", "--bugs", bugs], &search[..]].concat());
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.ends_with("4 of 4 caught\n"), "{printed}");
}

#[test]
fn wrong_arguments_say_what_would_be_right() {
    for (args, hint) in [
        (&["run"][..], "--seed"),
        (&["run", "--seeds", "9..3"][..], "must be larger"),
        (&["run", "--seed", "1", "--bug", "none"][..], "lists them"),
        (&["run", "--seed", "1", "--without", "rain"][..], "power-loss"),
    ] {
        let output = sim(args);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(2), "{args:?}: {text}");
        assert!(text.contains(hint), "{args:?}: {text}");
    }
}
