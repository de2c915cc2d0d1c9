//! `export` and `import`.

use std::fs::File;
use std::io::Write;
use std::process::Command;
use std::time::Duration;

use cribwork_tests::{Cluster, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

#[test]
fn an_export_is_what_was_imported() {
    let cluster = Cluster::with_ranges(1, 4);
    let mut rows =
        String::from(r#"{"key":"\u0000\u0001","key_hex":"0001","value_hex":"ff00"}"#) + "\n";
    rows += "{\"key\":\"0x61\",\"value\":\"\"}\n";
    // More than one page of small rows, then more large ones than one answer may hold.
    for number in 0..1100 {
        rows += &format!("{{\"key\":\"k{number:04}\",\"value\":\"ä\\n{number}\"}}\n");
    }
    for number in 0..3 {
        rows += &format!("{{\"key\":\"l{number}\",\"value\":\"{}\"}}\n", "v".repeat(6 << 20));
    }
    rows += "{\"key_hex\":\"ff\",\"value\":\"last\"}\n";
    for api in ["kv", "txn"] {
        let import = [api, "import", "--output", "json", "--timeout", "60s"];
        assert_eq!(cluster.pipe(&import, rows.as_bytes()).json(), json!({ "rows": 1106 }));
        assert!(cluster.run(&[api, "export", "--timeout", "60s"]).ok() == rows, "{api}");
        assert_eq!(cluster.run(&[api, "export", "--prefix", "k00"]).ok().lines().count(), 100);
    }
}

#[test]
fn raw_rows_keep_their_ttl_and_family() {
    let cluster = Cluster::with_ranges(1, 1);
    let rows = br#"{"key":"a","value":"1","ttl":3600}
                   {"key":"b","value":"2"}
                   {"key":"a","value":"3","cf":"write"}"#;
    assert_eq!(cluster.pipe(&["kv", "import"], rows).ok(), "3 rows were written\n");
    assert_eq!(cluster.run(&["kv", "get", "a", "--cf", "write"]).ok(), "3\n");
    let export = cluster.run(&["kv", "export"]);
    let found: Vec<Value> = export.ok().lines().map(|line| line.parse().unwrap()).collect();
    assert!((3000..=3600).contains(&found[0]["ttl"].as_u64().unwrap()), "{found:?}");
    let others =
        [json!({ "key": "b", "value": "2" }), json!({ "key": "a", "value": "3", "cf": "write" })];
    assert_eq!(found[1..], others);
    assert_eq!(cluster.run(&["kv", "export", "--cf", "default"]).ok().lines().count(), 2);
    cluster.pipe(&["txn", "import"], rows).fails(1, &["line 1", "kv import", "0 rows"]);
}

#[test]
fn an_import_stops_at_the_first_bad_line() {
    let cluster = Cluster::with_ranges(1, 1);
    let good =
        "\u{feff}{\"key\":\"a\",\"value\":\"old\"}\r\n\r\n{\"key\":\"a\",\"value\":\"new\"}\r\n";
    for api in ["kv", "txn"] {
        let rows = format!("{good}{{\"key\":\"b\"\r\n{{\"key\":\"c\",\"value\":\"\"}}");
        let stopped = cluster.pipe(&[api, "import"], rows.as_bytes());
        stopped.fails(1, &["line 4", "2 rows were written", "CW-CLI-INPUT"]);
        assert_eq!(cluster.run(&[api, "export"]).ok(), "{\"key\":\"a\",\"value\":\"new\"}\n");
    }
    let endless = cluster.run(&["kv", "import", "/dev/zero"]);
    endless.fails(1, &["line 1", "longer than the limit", "0 rows were written"]);
}

#[test]
fn a_raw_import_outlasts_a_leader_that_stops_responding() {
    const LIMIT: Duration = Duration::from_secs(60);
    /// The rows of one batch.
    const BATCH: usize = 8192;
    let (mut cluster, directory) = (Cluster::with_ranges(3, 1), TempDir::new().unwrap());
    let pipe = directory.path().join("rows");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let mut import = cluster.spawn(&["kv", "import", pipe.to_str().unwrap(), "--timeout", "60s"]);
    let mut input = File::create(&pipe).unwrap();
    let rows: String = (0..BATCH).map(|number| format!("{number:04},first\n")).collect();
    write!(input, "key,value\n{rows}").unwrap();
    // A reader may look beyond the last row of a batch.
    writeln!(input, "late,old").unwrap();
    let count = |cluster: &Cluster| cluster.run(&["kv", "export"]).ok().lines().count();
    wait_until("the first batch is written", LIMIT, || match count(&cluster) {
        BATCH => Ok(()),
        count => Err(format!("{count} rows")),
    });

    let store = (1..=3).max_by_key(|store| cluster.led_by(*store)).unwrap();
    let leader = store as usize - 1;
    cluster.node(leader).signal("STOP");
    drop(input);
    assert_eq!(import.wait(LIMIT).ok(), "8193 rows were written\n");
    cluster.run(&["kv", "put", "late", "new"]).ok();
    // The old leader reads the first attempt only now.
    cluster.node(leader).signal("CONT");
    cluster.wait_ready();
    assert_eq!(cluster.run(&["kv", "get", "late"]).ok().trim(), "new");
}
