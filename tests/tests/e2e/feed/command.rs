//! `cribwork feed follow`: its output, and how it ends.

use bytes::Bytes;
use cribwork_tests::wait_until;
use serde_json::{Value, json};

use super::{LIMIT, Rig, json_lines, wait_for_checkpoint};

#[test]
fn it_prints_the_changes_between_two_timestamps() {
    let rig = Rig::start(1);
    let after = rig.put("a", "too early").commit_ts;
    let binary = Bytes::from_static(b"a\xff");
    let changes = rig.commit([("a".into(), None), (binary, Some("\x1b\n".into()))]);
    let (start_ts, until) = (changes[0].start_ts.get(), changes[0].commit_ts.get());
    rig.put("a", "too late");
    let bounds = ["--after", &after.to_string(), "--until", &until.to_string()];

    let mut lines = json_lines(rig.spawn_follow(&bounds).wait(LIMIT).ok());
    for line in lines.iter_mut().filter(|line| line["position"].is_string()) {
        let long = line.as_object_mut().unwrap().remove("history_position").unwrap();
        assert_eq!(long.as_str().unwrap().split('.').next(), line["position"].as_str());
    }
    let cluster = rig.wait(rig.client.cluster_id()).unwrap();
    let checkpoint = |ts: u64| {
        let position = format!("{ts}@{cluster}");
        json!({"checkpoint": ts, "checkpoint_str": ts.to_string(), "position": position})
    };
    assert_eq!(lines.first(), Some(&checkpoint(after.get())));
    assert_eq!(lines.last(), Some(&checkpoint(until)));
    let printed: Vec<Value> =
        lines.into_iter().filter(|line| line["checkpoint"].is_null()).collect();
    let expected = [
        json!({"key": "a", "key_hex": "61", "value": null, "value_hex": null,
            "deleted": true, "start_ts": start_ts, "commit_ts": until,
            "start_ts_str": start_ts.to_string(), "commit_ts_str": until.to_string(), "last": false}),
        json!({"key": null, "key_hex": "61ff", "value": "\x1b\n", "value_hex": "1b0a",
            "deleted": false, "start_ts": start_ts, "commit_ts": until,
            "start_ts_str": start_ts.to_string(), "commit_ts_str": until.to_string(), "last": true}),
    ];
    assert_eq!(printed, expected);

    let text = rig.cluster.run(&[&["feed", "follow"][..], &bounds].concat());
    let expected = format!("{until}\tdelete\ta\n{until}\tput\ta\\xff\t\\x1b\\n\n");
    assert!(text.ok().contains(&expected), "{text:?}");
    let snapshot = rig.cluster.run(&["txn", "export", "--at", &after.to_string()]);
    assert_eq!(snapshot.json(), json!({"key": "a", "value": "too early"}));
}

#[test]
fn it_outlasts_an_outage_and_its_timeout() {
    let mut rig = Rig::start(1);
    let mut follow = rig.spawn_follow(&["--cursor", "c", "--timeout", "2s"]);
    wait_for_checkpoint(&mut follow, rig.now());
    rig.put("a", "before");
    rig.cluster.node(0).kill9();
    wait_until("a warning", LIMIT, || {
        let said = follow.stderr();
        if said.contains("retrying") { Ok(()) } else { Err(said) }
    });
    rig.cluster.node(0).restart();
    rig.cluster.wait_ready();
    wait_for_checkpoint(&mut follow, rig.put("a", "after").commit_ts);
    follow.signal("INT");
    let lines = json_lines(follow.wait(LIMIT).ok());
    let values: Vec<_> = lines.iter().filter_map(|line| line["value"].as_str()).collect();
    assert_eq!(values, ["before", "after"]);
}

#[test]
fn the_workload_measures_the_latency() {
    let rig = Rig::start(1);
    let report = rig.cluster.json(&["workload", "feed", "--commits", "20", "--ranges", "2"]);
    let [p50, max] = ["p50_ms", "max_ms"].map(|field| report[field].as_f64().unwrap());
    assert!(0.0 < max && p50 <= max, "{report}");
}
