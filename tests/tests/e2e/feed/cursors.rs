//! Named cursors: resuming, fencing, and garbage collection.

use std::time::Duration;

use cribwork_client::feed::{CursorOptions, FeedError, Position};
use cribwork_tests::{http_get, wait_until};
use cribwork_types::Timestamp;
use cribwork_types::feed::{FENCED_CODE, NO_CURSOR_CODE, TOO_OLD_CODE};
use serde_json::{Value, json};

use super::{LIMIT, Rig, fails_with, json_lines, wait_for_checkpoint};

const LAG_METRIC: &str = "cribwork_cursor_lag_seconds";

/// The only cursor, as `feed cursors` lists it.
fn listed(rig: &Rig) -> Value {
    let cursors = rig.cluster.json(&["feed", "cursors"]);
    assert_eq!(cursors.as_array().unwrap().len(), 1, "{cursors}");
    cursors[0].clone()
}

fn safe_point(rig: &Rig) -> Timestamp {
    rig.wait(rig.client.gc_safe_point()).unwrap()
}

#[test]
fn the_command_resumes_at_its_cursor() {
    let rig = Rig::start(3);
    let mut first = rig.spawn_follow(&["--cursor", "c", "--prefix", "a", "--max-lag", "2h"]);
    wait_for_checkpoint(&mut first, Timestamp::ZERO);
    let printed = rig.put("a", "1").commit_ts;
    wait_until("the cursor moves while the command runs", LIMIT, || {
        let cursor = listed(&rig);
        if cursor["checkpoint"].as_u64() >= Some(printed.get()) {
            Ok(())
        } else {
            Err(cursor.to_string())
        }
    });
    wait_for_checkpoint(&mut first, rig.put("a", "2").commit_ts);
    first.signal("TERM");
    let last = json_lines(first.wait(LIMIT).ok()).pop().unwrap();
    let cursor = listed(&rig);
    assert_eq!(
        cursor["checkpoint"], last["checkpoint"],
        "a clean exit commits the last checkpoint"
    );
    assert_eq!(cursor["spans"], json!([{"start_hex": "61", "end_hex": "62"}]));
    assert_eq!((&cursor["max_lag_ms"], &cursor["state"]), (&json!(7_200_000), &json!("holding")));

    rig.put("a", "3");
    let end = rig.put("b", "outside the cursor's keys").commit_ts;
    let values = |flags: &[&str]| -> Vec<Value> {
        let until = end.to_string();
        let ended =
            rig.spawn_follow(&[&["--cursor", "c", "--until", &until], flags].concat()).wait(LIMIT);
        json_lines(ended.ok()).iter().filter_map(|line| line.get("value").cloned()).collect()
    };
    assert_eq!(values(&[]), ["3"]);
    assert_eq!(listed(&rig)["checkpoint"], end.get());
    let after = printed.to_string();
    assert_eq!(values(&["--after", &after]), [""; 0]);
    assert_eq!(values(&["--after", &after, "--prefix", "a", "--reset"]), ["2", "3"]);

    rig.cluster.run(&["feed", "follow", "--cursor", "c", "--prefix", "b"]).fails(1, &["cursor"]);
    rig.cluster.run(&["feed", "follow", "--cursor", "no spaces"]).fails(1, &["name"]);
    rig.cluster.run(&["feed", "delete-cursor", "c"]).ok();
    rig.cluster.run(&["feed", "delete-cursor", "c"]).fails(1, &[NO_CURSOR_CODE]);
    assert_eq!(rig.cluster.json(&["feed", "cursors"]), json!([]));
}

#[test]
fn a_new_consumer_fences_the_previous_one() {
    let rig = Rig::start(1);
    let mut command = rig.spawn_follow(&["--cursor", "c"]);
    wait_for_checkpoint(&mut command, Timestamp::ZERO);
    let open = || rig.wait(rig.client.open_cursor("c", CursorOptions::default())).unwrap();
    let mut old = open();
    fails_with(command, FENCED_CODE);

    let (mut new, earlier, later) = (open(), Position::at(rig.now()), Position::at(rig.now()));
    let refusal = |outcome: Result<(), _>| FeedError::of(&outcome.unwrap_err());
    assert_eq!(refusal(rig.wait(old.commit(&later))), Some(FeedError::Fenced));
    assert_eq!(listed(&rig)["checkpoint"], new.position().ts.get());
    rig.wait(new.commit(&later)).unwrap();
    rig.wait(new.commit(&earlier)).unwrap();
    assert_eq!(listed(&rig)["checkpoint"], later.ts.get(), "a cursor only moves forward");

    assert!(rig.wait(rig.client.delete_cursor("c")).unwrap());
    assert_eq!(refusal(rig.wait(new.commit(&later))), Some(FeedError::CursorNotFound));
    // A cursor of the same name must not accept the consumers of the deleted one.
    for _ in 0..3 {
        open();
        assert_eq!(refusal(rig.wait(old.commit(&later))), Some(FeedError::Fenced));
    }
}

#[test]
fn a_cursor_holds_back_garbage_collection_until_it_lags_too_far() {
    let mut rig = Rig::start(1);
    let start =
        rig.wait(rig.client.open_cursor("c", CursorOptions::default())).unwrap().position().clone();
    let expected = [rig.put("a", "1"), rig.put("a", "2")];
    rig.cluster.run(&["config", "set", "gc_life_time", "1s"]).ok();
    rig.cluster.node(0).kill9();
    rig.cluster.node(0).restart();
    wait_until("the safe point reaches the cursor", LIMIT, || match safe_point(&rig) {
        reached if reached >= start.ts.prev() => Ok(()),
        reached => Err(reached.to_string()),
    });
    let http = rig.cluster.node(0).flags().http.clone();
    wait_until("the metric shows a lag above gc_life_time", LIMIT, || {
        let (_, metrics) = http_get(&http, "/metrics")?;
        let line = metrics.lines().find(|line| line.starts_with(LAG_METRIC)).unwrap_or_default();
        let lag = line.rsplit(' ').next().and_then(|lag| lag.parse::<f64>().ok());
        if lag >= Some(3.0) { Ok(()) } else { Err(format!("{LAG_METRIC}: {lag:?}")) }
    });
    rig.wait(rig.client.update_gc_safe_point(rig.now())).unwrap();
    assert!(safe_point(&rig) <= start.ts);
    assert!(listed(&rig)["lag_ms"].as_u64() >= Some(3000));
    assert_eq!(rig.read(&mut rig.follow(&[], start.clone()), rig.now()), expected);

    let options = CursorOptions { max_lag: Some(Duration::from_secs(1)), ..Default::default() };
    rig.wait(rig.client.open_cursor("c", options)).unwrap();
    rig.wait_until_collected(start.ts);
    assert_eq!(listed(&rig)["state"], "expired");
    fails_with(rig.spawn_follow(&["--cursor", "c"]), TOO_OLD_CODE);
    let mut reset = rig.spawn_follow(&["--cursor", "c", "--reset"]);
    wait_for_checkpoint(&mut reset, rig.now());
    assert_eq!(listed(&rig)["state"], "holding");
}
