//! End-to-end runs of the simulator's binary, each in its own process.
//!
//! The seeds are arbitrary. A test that needs an event runs a scenario that causes it, or sums over several runs.

use std::path::PathBuf;
use std::process::{Command, Output};

use serde_json::Value;

/// The binary of the profile that this test was built in. Looked up when the test runs: a build may be
/// shared by several copies of the repository.
fn binary() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let profile = test.ancestors().find(|it| it.join(".cargo-lock").exists()).unwrap();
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

/// Runs a scenario, which must have no violation.
fn clean(scenario: &str, duration: &str, more: &[&str]) -> Value {
    let args = [&["--seed", "1", "--scenario", scenario, "--duration", duration], more].concat();
    let (report, code) = report(&args);
    assert_eq!(code, Some(0), "{args:?}: {}", report["violations"]);
    report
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
        "one-shot",
    ] {
        let checked = |report: &Value| report["checked"][checker].as_u64().unwrap_or(0);
        assert!(reports.iter().map(checked).sum::<u64>() > 50, "{checker} checked almost nothing");
    }
    let sum = |name: &str| -> u64 {
        reports.iter().map(|report| report["coverage"][name].as_u64().unwrap_or(0)).sum()
    };
    for path in ["snapshots_installed", "read_index", "log_cuts", "campaigns", "gone_cold"] {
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

#[test]
fn keyspaces_come_and_go_beside_v1_keys() {
    let checked = &clean("keyspaces", "8s", &[])["checked"];
    assert!(checked["keyspaces-deleted"].as_u64() > Some(0), "{checked}");
    assert!(checked["keyspaces-restored"].as_u64() > Some(0), "{checked}");
}

#[test]
fn no_transaction_passes_a_destruction_of_its_keys() {
    let checked = &clean("destructions", "8s", &[])["checked"];
    assert!(checked["destructions"].as_u64() > Some(0), "{checked}");
}

#[test]
fn ranges_split_and_merge_inside_a_long_prefix() {
    let (asked, grown) = (clean("prefix-splits", "8s", &[]), clean("prefix-growth", "8s", &[]));
    for event in ["raw-rows", "raw-reads", "raw-reads-by-client-go", "raw-splits"] {
        assert!(asked["checked"][event].as_u64() > Some(0), "no {event}: {}", asked["checked"]);
    }
    for (report, path) in [(&asked, "placement_merges_done"), (&grown, "autosplit_splits")] {
        let count = report["coverage"][format!("cribwork_{path}")].as_u64();
        assert!(count > Some(0), "no {path}: {}", report["coverage"]);
    }
}

#[test]
fn one_shot_transactions_and_lock_queues_survive_faults() {
    let reports = [clean("one-shot-faults", "6s", &[]), clean("lock-queues", "2s", &[])];
    let sum = |group: &str, name: String| -> u64 {
        reports.iter().map(|report| report[group][&name].as_u64().unwrap_or(0)).sum()
    };
    for event in ["applied", "applied-by-nodes", "unmet", "unknown", "deaths", "late-requests"] {
        assert!(sum("checked", format!("one-shot-{event}")) > 0, "no {event} in any run");
    }
    for path in ["one_shot_groups", "lock_waits", "parked_writes"] {
        assert!(sum("coverage", format!("cribwork_kv_{path}")) > 0, "no run covered {path}");
    }
}

#[test]
fn write_skew_across_ranges_is_refused_in_one_round() {
    let report = clean("write-skew", "6s", &[]);
    let count =
        |path: &str| report["coverage"][format!("cribwork_kv_{path}")].as_u64().unwrap_or(0);
    assert!(count("one_round_checks") > count("one_round_declines"), "{}", report["coverage"]);
    for path in ["one_round_declines", "refresh_conflicts", "reservation_waits"] {
        assert!(count(path) > 0, "no run covered {path}");
    }
}

#[test]
fn the_one_shot_checker_finds_the_mutants_of_the_leader() {
    for mutant in
        ["one-shot-applied-twice", "one-shot-failure-unrecorded", "one-shot-through-locks"]
    {
        // About one seed in four finds the second. The search ends at the first seed that does.
        let is_found = (1..=30).any(|seed| {
            let mut run = Command::new(binary());
            run.args(["run", "--scenario", "one-shots", "--duration", "2s", "--output", "json"]);
            run.args(["--seed", &seed.to_string()]).env("CRIBWORK_MUTANT", mutant);
            let report: Value = serde_json::from_slice(&run.output().unwrap().stdout).unwrap();
            report["violations"].as_array().unwrap().iter().any(|it| it["checker"] == "one-shot")
        });
        assert!(is_found, "no seed found {mutant}");
    }
}

#[test]
fn values_expire_logs_grow_and_waiters_wake_under_faults() {
    let checked = &clean("applications", "10s", &[])["checked"];
    for event in [
        "deadlines",
        "deadline-boundaries",
        "expiries",
        "expired-deletions",
        "logs",
        "log-repeats",
        "waiters",
        "waits-woken-at-nodes",
        "waits-woken-in-clients",
        "application-backups",
        "feed-versions",
    ] {
        assert!(checked[event].as_u64() > Some(0), "no {event}: {checked}");
    }
}

#[test]
fn an_expired_value_a_gap_in_a_log_and_a_missed_wake_up_are_found() {
    for (mutant, scenario, checker) in [
        ("expired-value-read", "applications", "deadlines"),
        ("log-skips-an-entry", "applications", "logs"),
        ("waiter-not-woken", "waiters", "waiters"),
    ] {
        let is_found = (1..=5).any(|seed| {
            let mut run = Command::new(binary());
            run.args(["run", "--scenario", scenario, "--duration", "2s", "--output", "json"]);
            run.args(["--seed", &seed.to_string(), "--until", checker]);
            let output = run.env("CRIBWORK_MUTANT", mutant).output().unwrap();
            let report: Value = serde_json::from_slice(&output.stdout).unwrap();
            report["violations"].as_array().unwrap().iter().any(|it| it["checker"] == checker)
        });
        assert!(is_found, "no seed found {mutant}");
    }
}

#[test]
fn stores_join_and_leave_and_lose_their_disks() {
    let reports = [clean("store-changes", "40s", &[]), clean("lost-disks", "10s", &[])];
    for kind in ["join-store", "leave-store", "lose-disk"] {
        let came = |report: &Value| report["faults"][kind].as_u64().unwrap_or(0);
        assert!(reports.iter().map(came).sum::<u64>() > 0, "no {kind} in any run");
    }
}

#[test]
fn copies_of_disks_and_wrong_clocks_do_no_harm() {
    let kinds = ["restore-copy", "duplicate-store", "boot-wrong-clock"];
    for kind in kinds {
        let others: Vec<_> = kinds.into_iter().filter(|other| *other != kind).collect();
        let report = clean("operator-errors", "20s", &["--without", &others.join(",")]);
        assert!(report["faults"][kind].as_u64() > Some(0), "no {kind} in the run");
    }
}

#[test]
fn an_operator_does_no_harm_and_leaves_nothing_behind() {
    let output = sim(&["run", "--seeds", "70000..70012", "--duration", "25s", "--output", "json"]);
    assert_eq!(output.status.code(), Some(0), "\n{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    let reports: Vec<Value> =
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let sum = |event: &str| -> u64 {
        let count = |report: &Value| report["checked"][format!("operator-{event}")].as_u64();
        reports.iter().filter_map(count).sum()
    };
    assert_eq!((sum("reviews"), sum("audits")), (12, 12));
    for event in [
        "setting",
        "rule",
        "drain",
        "decommission",
        "join",
        "stop",
        "keyspace",
        "namespace",
        "cursor",
    ] {
        assert!(sum(event) > 0, "no command of the kind {event} has succeeded");
    }
}

#[test]
fn backups_and_restores_survive_faults() {
    let report = clean("backups", "90s", &[]);
    for event in [
        "backups",
        "backups-pruned",
        "increments-compared",
        "restores",
        "restores-resumed",
        "restores-fenced",
        "restores-to-a-time",
    ] {
        assert!(report["checked"][event].as_u64() > Some(0), "no {event}: {}", report["checked"]);
    }
}

#[test]
fn a_misbehaving_tenant_does_the_other_no_harm() {
    let report = clean("tenants", "20s", &[]);
    for event in
        ["transfers", "reads", "totals", "responses", "refusals", "lies", "misled-resolutions"]
    {
        let count = report["checked"][format!("tenant-{event}")].as_u64().unwrap_or(0);
        assert!(count > 0, "no tenant-{event}: {}", report["checked"]);
    }
}

#[test]
fn etcd_clients_keep_their_guarantees_under_faults() {
    let reports = ["etcd-small-pages", "etcd-deaf-leader", "etcd-missed-revisions"]
        .map(|scenario| clean(scenario, "20s", &[]));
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

#[test]
fn every_kind_of_call_goes_on_while_a_link_is_cut() {
    let checked = &clean("cut-links", "18s", &[])["checked"];
    for kind in ["raw", "transaction", "snapshot", "timestamp", "feed", "backup", "etcd", "connect"]
    {
        assert!(checked[format!("progress-{kind}")].as_u64() > Some(1), "no {kind}: {checked}");
    }
    let is_found = (1..=5).any(|seed| {
        let mut run = Command::new(binary());
        run.args(["run", "--scenario", "cut-links", "--until", "progress"]);
        run.args(["--seed", &seed.to_string()]).env("CRIBWORK_MUTANT", "no-tunnels");
        String::from_utf8_lossy(&run.output().unwrap().stderr).contains("# progress: ")
    });
    assert!(is_found, "no seed stalled without tunnels");
}

#[test]
fn every_kind_of_call_goes_on_while_a_node_is_stuck() {
    let checked = &clean("stuck-nodes", "18s", &[])["checked"];
    for kind in ["raw", "transaction", "timestamp", "feed", "backup", "etcd", "connect"] {
        assert!(checked[format!("progress-{kind}")].as_u64() > Some(1), "no {kind}: {checked}");
    }
}

#[test]
fn a_bug_is_found_and_the_exit_code_says_so() {
    let args = [
        "run",
        "--seed",
        "1",
        "--duration",
        "1s",
        "--scenario",
        "quiet",
        "--bug",
        "split-not-written",
    ];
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
    let args = [
        "--seed",
        "1",
        "--duration",
        "2s",
        "--scenario",
        "splits",
        "--bug",
        "inspection-is-activity",
    ];
    let (whole, _) = report(&args);
    let (short, code) = report(&[&args[..], &["--fail-fast"]].concat());
    assert_eq!(code, Some(2), "{short}");
    assert_eq!(short["violations"][0], whole["violations"][0]);
    assert!(short["simulated_s"].as_f64().unwrap() < whole["simulated_s"].as_f64().unwrap());
}

#[test]
fn mutants_reports_how_many_seeds_each_took() {
    let bugs = [
        "--bugs",
        "inspection-is-activity,split-not-written",
        "--scenario",
        "quiet",
        "--duration",
        "1s",
    ];
    let output = sim(&[&["mutants", "--output", "json"], &bugs[..]].concat());
    let mutants: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(0), "{mutants}");
    let mutants = mutants.as_array().unwrap();
    assert_eq!(mutants.len(), 2);
    assert!(
        mutants.iter().all(|mutant| mutant["caught"] == true && mutant["seeds"] == 1),
        "{mutants:?}"
    );
}

#[test]
fn checkers_prints_its_seeds_and_the_detection_rates() {
    let output = sim(&["checkers", "--only", "inspection", "--seeds", "2", "--first-seed", "5"]);
    let printed = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{printed}");
    for part in ["--first-seed 5", "2 of 2  ok", "1 of 1 checkers", "1 of 1 scenarios are clean"] {
        assert!(printed.contains(part), "{printed}");
    }
}

#[test]
fn until_stops_a_run_and_leaves_its_history_unchecked() {
    let args =
        ["--seed", "1", "--scenario", "quiet", "--bug", "expired-shown", "--until", "expiry"];
    let (report, code) = report(&args);
    assert_eq!(code, Some(2), "{report}");
    assert_eq!(report["violations"][0]["checker"], "expiry");
    assert!(report["simulated_s"].as_f64().unwrap() < 60.0, "{report}");
    assert!(report["checked"].as_object().unwrap().is_empty(), "{report}");
}

#[test]
fn wrong_arguments_say_what_would_be_right() {
    for (args, hint) in [
        (&["run"][..], "--seed"),
        (&["run", "--seeds", "9..3"][..], "must be larger"),
        (&["run", "--seed", "1", "--bug", "none"][..], "lists them"),
        (&["run", "--seed", "1", "--without", "rain"][..], "power-loss"),
        (&["run", "--seed", "1", "--scenario", "rain"][..], "late-acks"),
        (&["checkers", "--only", "panic"][..], "durability"),
        (&["checkers", "--seeds", "0"][..], "--seeds"),
    ] {
        let output = sim(args);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(2), "{args:?}: {text}");
        assert!(text.contains(hint), "{args:?}: {text}");
    }
}
