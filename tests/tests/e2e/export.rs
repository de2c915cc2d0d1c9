//! `export` and `import`.

use cribwork_tests::Cluster;
use serde_json::{Value, json};

#[test]
fn an_export_is_what_was_imported() {
    let cluster = Cluster::with_ranges(1, 4);
    let mut rows = String::from("{\"key_hex\":\"0001\",\"value_hex\":\"ff00\"}\n");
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
