//! Tuple keys in the arguments and the output of the command line.

use cribwork_tests::Cluster;

const KEY: &str = r#"("user", 48)"#;
const KEY_HEX: &str = "0275736572001530";

#[test]
fn people_get_tuples_and_scripts_get_bytes() {
    let cluster = Cluster::with_ranges(1, 1);
    assert!(cluster.run(&["split", KEY]).ok().contains(KEY));
    for api in ["kv", "txn"] {
        cluster.run(&[api, "get", KEY]).fails(1, &[&format!("key {KEY} does not exist")]);
        for key in [KEY, r#"("users", 1)"#] {
            cluster.run(&[api, "put", key, "Ada"]).ok();
        }
        let scan =
            |more: &[&str]| cluster.run(&[&[api, "scan", "--prefix", "('user',)"], more].concat());
        let table = scan(&[]);
        assert!(table.ok().contains(KEY) && table.stderr.is_empty(), "{table:?}");
        assert_eq!(scan(&["--keys-only"]).ok(), format!("0x{KEY_HEX}\n"));
        let row = format!(
            r#"{{"key":"\u0002user\u0000\u00150","value":"Ada","key_hex":"{KEY_HEX}","value_hex":"416461"}}"#
        );
        assert_eq!(scan(&["--output", "json"]).ok(), format!("[{row}]\n"));
    }
    let at = cluster.json(&["txn", "apply", "delete", KEY])["commit_ts"].as_u64().unwrap();
    let feed = cluster.run(&[
        "feed",
        "follow",
        "--after",
        &(at - 1).to_string(),
        "--until",
        &at.to_string(),
    ]);
    assert!(feed.ok().contains(&format!("\tdelete\t{KEY}\n")), "{feed:?}");
}

#[test]
fn a_text_prefix_that_misses_tuples_gets_a_hint() {
    let cluster = Cluster::with_ranges(1, 1);
    cluster.run(&["txn", "put", KEY, "Ada"]).ok();
    let has_hint = |command: &str, prefix: &str| {
        let finished = cluster.run(&["txn", command, "--prefix", prefix]);
        finished.ok();
        finished.stderr.contains(r#"--prefix '("user",)'"#)
    };
    for command in ["scan", "export", "delete"] {
        assert!(has_hint(command, "user") && has_hint(command, "us"), "{command}");
        assert!(!has_hint(command, "other"), "{command}");
    }
    cluster.run(&["txn", "put", "user/1", "Bob"]).ok();
    assert!(!has_hint("scan", "user") && !has_hint("delete", "user"));
}

#[test]
fn text_that_looks_like_a_tuple_stays_reachable() {
    let cluster = Cluster::with_ranges(1, 1);
    cluster.run(&["txn", "put", "0x28312c29", "text"]).ok();
    cluster.run(&["txn", "get", "(1,)"]).fails(1, &["pass 0x28312c29"]);
    assert_eq!(cluster.run(&["txn", "scan", "--keys-only"]).ok(), "0x28312c29\n");
    let nearly = cluster.run(&["txn", "put", r#"("user")"#, "text"]);
    assert!(nearly.ok().is_empty() && nearly.stderr.contains("needs a comma"), "{nearly:?}");
}
