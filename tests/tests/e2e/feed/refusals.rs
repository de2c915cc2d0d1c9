//! Positions and keys without history get an error, never a silent gap.

use cribwork_client::feed::{FeedError, Position};
use cribwork_types::feed::{DESTROYED_CODE, TOO_OLD_CODE};
use cribwork_types::{KeyRange, Timestamp};

use super::{LIMIT, Rig, fails_with, json_lines, wait_for_checkpoint};

#[test]
fn a_position_below_the_safe_point_is_refused() {
    let rig = Rig::start(1);
    let old = rig.put("a", "1").commit_ts;
    rig.put("a", "2");
    let safe_point = rig.now();
    let change = rig.put("a", "3");
    rig.wait(rig.client.update_gc_safe_point(safe_point)).unwrap();
    rig.wait_until_collected(old);
    let after = old.to_string();
    for flags in [&["--after", &after][..], &["--after", &after, "--cursor", "c"]] {
        let message = fails_with(rig.spawn_follow(flags), TOO_OLD_CODE);
        assert!(message.contains(&safe_point.to_string()), "{message}");
    }
    rig.cluster.run(&["txn", "export", "--at", &after]).fails(64, &["safe point"]);
    assert_eq!(rig.read(&mut rig.follow(&[], Position::at(safe_point)), rig.now()), [change]);
}

#[test]
fn the_future_and_raw_keys_are_refused() {
    let rig = Rig::start(1);
    let future = Timestamp::new(rig.now().physical_ms() + 3_600_000, 0).to_string();
    for flags in [&["--after", &future][..], &["--after", &future, "--cursor", "c"]] {
        let ended = rig.spawn_follow(flags).wait(LIMIT);
        assert!(ended.code == Some(1) && ended.stderr.contains("future"), "{ended:?}");
        assert!(json_lines(&ended.stdout).len() <= 1, "{ended:?}");
    }
    assert!(rig.wait(rig.client.cursors()).unwrap().is_empty());
    rig.cluster.run(&["txn", "export", "--at", &future]).fails(64, &["future"]);
    rig.cluster.run(&["feed", "follow", "--raw"]).fails(64, &["raw keys have no history", "hint"]);
    rig.cluster.run(&["feed", "follow", "--until", "7"]).fails(64, &["before the start"]);
}

#[test]
fn destroyed_history_ends_the_feeds_of_those_keys_only() {
    let mut rig = Rig::start(3);
    let (destroyed, others) = ([KeyRange::new("a", "b")], [KeyRange::new("x", "")]);
    let start = rig.now();
    let mut running = rig.spawn_follow(&["--prefix", "a"]);
    let mut unaffected = rig.follow(&others, Position::at(start));
    wait_for_checkpoint(&mut running, rig.put("a1", "1").commit_ts);

    rig.wait(rig.client.unsafe_destroy_range(destroyed[0].clone())).unwrap();
    fails_with(running, DESTROYED_CODE);
    let later = rig.now();
    let (outside, inside) = (rig.put("x", "2"), rig.put("a2", "3"));
    assert_eq!(rig.read(&mut unaffected, rig.now()), [outside]);
    let destroyed_at = rig.cluster.json(&["feed", "status"])["destroyed_at"].as_u64().unwrap();
    assert!((start.get()..=later.get()).contains(&destroyed_at));

    // The record survives a split and a restart.
    rig.wait(rig.client.split(["a0"])).unwrap();
    rig.cluster.nodes().iter_mut().for_each(|node| node.kill9());
    rig.cluster.nodes().iter_mut().for_each(|node| node.restart());
    rig.cluster.wait_ready();
    let refused = rig.first_event(&[KeyRange::new("a1", "a2")], start).unwrap_err();
    assert_eq!(FeedError::of(&refused), Some(FeedError::HistoryDestroyed), "{refused}");
    assert_eq!(rig.read(&mut rig.follow(&destroyed, Position::at(later)), rig.now()), [inside]);
    rig.first_event(&others, start).unwrap();
}
