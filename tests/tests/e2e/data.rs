//! The everyday commands of `kv` and `txn`.

use std::time::Duration;

use cribwork_tests::{Cluster, Finished, run, wait_until};
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(30);

/// Runs a command line whose words are separated by spaces.
#[track_caller]
fn ask(cluster: &Cluster, line: &str) -> Finished {
    cluster.run(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn keys_are_listed_counted_and_removed_by_prefix() {
    let cluster = Cluster::with_ranges(1, 1);
    let split = cluster.json(&["split", "u/2"]);
    for api in ["kv", "txn"] {
        let ask = |line: &str| ask(&cluster, &format!("{api} {line}"));
        for key in ["u", "u/1", "u/2", "u/3", "u0", "0xff01"] {
            ask(&format!("put {key} v")).ok();
        }
        assert_eq!(ask("scan --prefix u/ --keys-only").ok(), "u/1\nu/2\nu/3\n");
        assert_eq!(ask("get u/ --prefix --keys-only --reverse").ok(), "u/3\nu/2\nu/1\n");
        assert_eq!(ask("scan --prefix 0xff --keys-only").ok(), "0xff01\n");
        assert_eq!(ask("scan --count").ok(), "6\n");
        assert_eq!(ask("scan u/ u0 --count --output json").json(), json!({ "count": 3 }));

        let cut = ask("scan --prefix u/ --limit 2 --keys-only");
        assert_eq!(cut.ok(), "u/1\nu/2\n");
        assert!(cut.stderr.contains("limit of 2") && cut.stderr.contains("u/3"), "{cut:?}");
        assert_eq!(ask("scan --prefix u/ --limit 3").stderr, "", "nothing was left out");

        assert_eq!(ask("locate u/1 --output json").json()["id"], split["left"]["id"]);
        assert_eq!(ask("locate u/3 --output json").json()["id"], split["right"]["id"]);
        // As a raw key it is below its own encoding, which is the bound.
        let side = if api == "kv" { "left" } else { "right" };
        assert_eq!(ask("locate u/2 --output json").json()["id"], split[side]["id"]);

        cluster.run(&[api, "delete", "--prefix", ""]).fails(64, &["--all"]);
        cluster.run(&[api, "delete", "", "--end", "u0"]).fails(64, &["KEY is empty"]);
        cluster.run(&[api, "delete", "", "--from-key"]).fails(64, &["KEY is empty"]);
        cluster.run(&[api, "delete", "u", "--end", ""]).fails(64, &["--from-key"]);
        ask("delete --prefix u/").ok();
        assert_eq!(ask("scan --keys-only").ok(), "u\nu0\n0xff01\n");
        ask("delete u --end u0").ok();
        assert_eq!(ask("scan --keys-only").ok(), "u0\n0xff01\n");
        ask("delete v --from-key").ok();
        assert_eq!(ask("scan --keys-only").ok(), "u0\n");
        ask("delete --all").ok();
        assert_eq!(ask("scan --count").ok(), "0\n");
    }
}

#[test]
fn all_families_are_cleared_unless_one_is_named() {
    let cluster = Cluster::with_ranges(1, 1);
    let kv = |line: &str| ask(&cluster, &format!("kv {line}"));
    for family in ["default", "lock", "write"] {
        kv(&format!("put k v --cf {family}")).ok();
    }
    kv("delete --all --cf lock").ok();
    assert_eq!(kv("export").ok().lines().count(), 2);
    kv("delete --all").ok();
    assert_eq!(kv("export").ok(), "");
}

#[test]
fn a_script_that_reads_too_much_writes_nothing() {
    let cluster = Cluster::with_ranges(1, 1);
    let script = format!("put k {}\n{}", "v".repeat(1 << 20), "get k\n".repeat(64));
    let refused = cluster.pipe(&["txn", "apply"], script.as_bytes());
    refused.fails(1, &["the get operations read more than", "CW-CLI-INPUT"]);
    assert_eq!(ask(&cluster, "txn scan --count").ok(), "0\n");
}

#[test]
fn values_are_bytes() {
    let cluster = Cluster::with_ranges(1, 1);
    let all: Vec<u8> = (0..=255).collect();
    for api in ["kv", "txn"] {
        let ask = |line: &str| ask(&cluster, &format!("{api} {line}"));
        cluster.pipe(&[api, "put", "k"], &all).ok();
        ask("put k").fails(64, &["the value is missing"]);
        let mut get = cluster.spawn(&[api, "get", "k", "--raw"]);
        get.wait(LIMIT).ok();
        assert_eq!(get.stdout_bytes(), all);

        ask("put k --file -").ok();
        assert_eq!(ask("get k").ok(), "\n");
        ask("put k --file /no/such/file").fails(1, &["/no/such/file", "CW-CLI-INPUT"]);
        ask("put k --file /dev/zero").fails(64, &["larger than the limit"]);
        ask("put k 1b5b324a0a --hex").ok();
        assert_eq!(ask("get k --hex").ok(), "1b5b324a0a\n");
        assert!(ask("scan").ok().contains(r"\x1b[2J\n"), "tables escape control characters");
    }
}

#[test]
fn raw_keys_expire_and_are_swapped() {
    let cluster = Cluster::with_ranges(1, 1);
    let kv = |line: &str| ask(&cluster, &format!("kv {line}"));
    kv("put short v --ttl 1s").ok();
    kv("cas k 1 --expect 0").fails(1, &["does not exist", "CW-CLI-MISMATCH"]);
    kv("cas k 1 --absent").ok();
    assert_eq!(kv("ttl k").ok(), "0\n");
    kv("cas k 2 --absent").fails(1, &["has the value \"1\""]);
    kv("cas k 2 --expect 1 --ttl 1h").ok();
    assert_eq!(kv("get k").ok(), "2\n");
    assert!((3000..=3600).contains(&kv("ttl k").ok().trim().parse::<u32>().unwrap()));
    kv("get k --cf lock").fails(1, &["CW-CLI-ABSENT"]);
    wait_until("the key expires", LIMIT, || match kv("get short") {
        got if got.stderr.contains("CW-CLI-ABSENT") => Ok(()),
        got => Err(format!("{got:?}")),
    });
}

#[test]
fn operations_are_applied_together_or_not_at_all() {
    let cluster = Cluster::with_ranges(1, 4);
    let txn = |line: &str| ask(&cluster, &format!("txn {line}"));
    assert_eq!(txn("apply absent a put a 10 put 0xf0 x").ok(), "");
    txn("apply put b 3 delete 0xf0 expect a 9").fails(1, &["\"10\"", "CW-CLI-MISMATCH"]);
    cluster.pipe(&["txn", "apply"], b"put b 3\nput c\n").fails(1, &["line 2", "CW-CLI-INPUT"]);
    assert_eq!(txn("scan --keys-only").ok(), "a\n0xf0\n");

    let script = b"expect a 10\nput b 'two words'\ndelete 0xf0\nget b\nget 0xf0\n";
    let done = cluster.pipe(&["txn", "apply", "--output", "json"], script).json();
    assert_eq!(done["reads"][0]["value"], "two words");
    assert_eq!(done["reads"][1]["value_hex"], json!(null));
    assert_eq!(txn("scan --keys-only").ok(), "a\nb\n");
}

#[test]
fn integers_versions_and_receipts_make_a_one_shot_transaction() {
    let cluster = Cluster::with_ranges(1, 4);
    let apply = |line: &str| ask(&cluster, &format!("txn apply {line}"));
    let made = apply("add a 10 max 0xf0 -4 put t text --output json").json();
    assert_eq!(made["reads"][1]["value"], "-4");
    let version = made["reads"][0]["version_str"].as_str().unwrap();
    assert_eq!(made["commit_ts_str"], version);
    assert!(apply("--one-shot get t").ok().contains(version));

    apply("at-least a 11 add a -11 add 0xf0 11").fails(1, &["at least 11", "CW-CLI-MISMATCH"]);
    apply("expect-version a 7 delete a").fails(1, &[version, "CW-CLI-MISMATCH"]);
    apply("add 0xf0 1 add t 1").fails(1, &["key t", "CW-ONESHOT-NOT-INTEGER"]);
    apply(&format!("add a {}", i64::MAX)).fails(1, &["key a", "CW-ONESHOT-OVERFLOW"]);
    apply("add a 1 at-most a 99").fails(64, &["condition after a change"]);
    let many: String = (0..257).map(|key| format!("add {key} 1\n")).collect();
    cluster.pipe(&["txn", "apply"], many.as_bytes()).fails(64, &["257 keys; the maximum is 256"]);

    let transfer =
        format!("expect-version a {version} add a -3 add 0xf0 3 --receipt r --output json");
    let [first, again] = [(); 2].map(|()| apply(&transfer).json());
    assert_eq!([&first["repeated"], &again["repeated"]], [false, true]);
    assert_eq!(first["commit_ts_str"], again["commit_ts_str"]);
    assert_eq!(
        ["a", "0xf0"].map(|key| ask(&cluster, &format!("txn get {key}")).ok().to_owned()),
        ["7\n", "-1\n"]
    );
}

#[test]
fn shells_get_completion() {
    for shell in ["bash", "zsh", "fish"] {
        assert!(run(&["completion", shell], LIMIT).ok().contains("keys-only"), "{shell}");
    }
}
