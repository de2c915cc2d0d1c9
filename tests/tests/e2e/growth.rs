//! Automatic splits, and the reasons why a range is unsplittable.

use std::time::Duration;

use cribwork_tests::{Cluster, Workload, wait_until};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(60);

fn ids(cluster: &Cluster) -> Vec<u64> {
    let ranges = cluster.json(&["ranges"]);
    let ranges = ranges.as_array().expect("a list of ranges");
    ranges.iter().filter_map(|range| range["id"].as_u64()).collect()
}

fn says(explained: &Value, scheduler: &str, words: &str) -> bool {
    let decisions = explained["decisions"].as_array().expect("a list of decisions");
    decisions.iter().any(|it| {
        it["scheduler"] == scheduler && it["summary"].as_str().is_some_and(|it| it.contains(words))
    })
}

#[test]
fn a_range_that_grows_is_split_while_it_is_written_to() {
    let cluster = Cluster::with_ranges(3, 1);
    cluster.run(&["config", "set", "split_size", "1MiB"]).ok();
    let before = ids(&cluster).len();
    let args = "kv --ranges 1 --read-percent 10 --workers 16 --keys 4000 --value-size 4KiB";
    let load = Workload::start(&cluster, args.split(' '));
    wait_until("the ranges to be split", LIMIT, || match ids(&cluster).len() {
        count if count >= before + 5 => Ok(()),
        count => Err(format!("{count} ranges, {before} before")),
    });
    let report = load.finish();
    assert_eq!(report["errors"], 0, "{report}");
    cluster.wait_for_leaders();
}

#[test]
fn a_range_that_serves_too_much_is_split_unless_that_would_not_help() {
    let cluster = Cluster::with_ranges(3, 1);
    // The lowest threshold, which reads exceed on a busy machine too.
    cluster.run(&["config", "set", "split_load", "100"]).ok();
    let before = ids(&cluster);
    let load = |keys| {
        Workload::start(&cluster, ["kv", "--ranges", "1", "--read-percent", "95", "--keys", keys])
    };
    // All requests are for one key.
    let one_key = load("1");
    wait_until("the reason to be reported", LIMIT, || {
        let explain = |id: &u64| cluster.json(&["explain", "range", &id.to_string()]);
        let explained: Vec<Value> = before.iter().map(explain).collect();
        match explained.iter().any(|it| says(it, "load-split", "for one key")) {
            true => Ok(()),
            false => Err(format!("{explained:?}")),
        }
    });
    assert_eq!(ids(&cluster), before, "nothing was split");
    assert_eq!(one_key.finish()["errors"], 0);
    let many_keys = load("4000");
    wait_until("the range to be split", LIMIT, || match ids(&cluster).len() {
        count if count > before.len() => Ok(()),
        count => Err(format!("{count} ranges")),
    });
    let report = many_keys.finish();
    assert_eq!(report["errors"], 0, "{report}");
}

#[test]
fn a_range_that_cannot_be_divided_says_so() {
    let cluster = Cluster::with_ranges(1, 1);
    cluster.run(&["config", "set", "split_size", "1MiB"]).ok();
    let value = "v".repeat(100_000);
    for _ in 0..14 {
        cluster.run(&["txn", "put", "versions", &value]).ok();
    }
    let before = ids(&cluster);
    wait_until("the reason to be reported", LIMIT, || {
        let explained: Vec<Value> = ids(&cluster)
            .iter()
            .map(|id| cluster.json(&["explain", "range", &id.to_string()]))
            .collect();
        match explained.iter().any(|it| says(it, "split", "unsplittable: prefix")) {
            true => Ok(()),
            false => Err(format!("{explained:?}")),
        }
    });
    assert_eq!(ids(&cluster), before, "nothing was split");
    // Raw keys can be told apart, although they share a prefix.
    for number in 0..28 {
        cluster.run(&["kv", "put", &format!("versions-of-{number:02}"), &value]).ok();
    }
    wait_until("the range to be split", LIMIT, || match ids(&cluster).len() {
        count if count > before.len() => Ok(()),
        count => Err(format!("{count} ranges")),
    });
}
