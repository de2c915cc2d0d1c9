//! One-shot transactions through a crash, as their callers, a feed and a restored backup see them.

use std::sync::{Arc, Mutex};

use cribwork_client::feed::Position;
use cribwork_client::{Applied, Client, OneShot};
use cribwork_tests::Pulse;
use cribwork_types::{KeyRange, Timestamp};
use tempfile::TempDir;

use super::{LIMIT, Rig};

/// What the callers were told.
type Replies = Arc<Mutex<Vec<Applied>>>;

/// Counts in `a` and `z`, which lie in different ranges. The receipt lets it repeat a call after any error.
async fn count(client: Client, worker: u32, replies: Replies, pulse: Pulse) {
    for number in (0_u64..).take_while(|_| pulse.goes_on()) {
        let receipt = format!("receipt/{worker}/{number}");
        let one_shot = OneShot::new().add("a", 1).add("z", 1).receipt(receipt);
        let applied = loop {
            match client.apply(&one_shot).await {
                Ok(outcome) => break outcome.unwrap(),
                Err(error) => eprintln!("worker {worker} repeats a call: {error}"),
            }
        };
        replies.lock().unwrap().push(applied);
        pulse.beat();
    }
}

#[test]
fn one_shots_across_ranges_apply_once_through_a_crash() {
    let (mut rig, directory) = (Rig::start(3), TempDir::new().unwrap());
    let (url, replies) = (directory.path().to_str().unwrap(), Replies::default());
    rig.cluster.json(&["backup", "create", url]);
    let spans = [KeyRange::new("a", "b"), KeyRange::new("z", "zz")];
    let mut feed = rig.follow(&spans, Position::at(rig.now()));
    for worker in 0..4 {
        rig.tasks.spawn(|pulse| count(rig.client.clone(), worker, replies.clone(), pulse));
    }
    rig.tasks.wait_for(30, LIMIT);
    // Whichever nodes lead, they die with transactions in flight.
    rig.cluster.nodes().iter_mut().for_each(|node| node.kill9());
    rig.cluster.nodes().iter_mut().for_each(|node| node.restart());
    rig.cluster.wait_ready();
    rig.tasks.wait_for(30, LIMIT);
    rig.tasks.finish();

    // The nth commit has counted to n.
    let mut replies = replies.lock().unwrap().clone();
    replies.sort_by_key(|applied| applied.commit_ts);
    let commits: Vec<(i64, Timestamp)> = (1..).zip(replies.iter().map(|it| it.commit_ts)).collect();
    for (count, applied) in (1..).zip(&replies).filter(|(_, applied)| !applied.repeated) {
        assert_eq!((applied.integer("a"), applied.integer("z")), (Some(count), Some(count)));
    }

    let changes = rig.read(&mut feed, rig.now());
    let found = changes.into_iter().map(|it| (it.key[0], it.value, it.commit_ts, it.last));
    let expected = commits.iter().flat_map(|&(count, ts)| {
        b"az".map(|key| (key, Some(count.to_string().into()), ts, key == b'z'))
    });
    assert_eq!(found.collect::<Vec<_>>(), expected.collect::<Vec<_>>());

    rig.cluster.json(&["backup", "create", url]);
    let target = rig.cluster.beside(1);
    target.init(1).ok();
    target.wait_ready();
    let (count, ts) = commits[49];
    target.json(&["restore", url, "--to", &ts.get().to_string()]);
    let rows = rig.wait(async {
        let client = Client::connect_to(target.endpoints()).await.unwrap();
        let snapshot = client.snapshot(client.timestamp().await.unwrap());
        snapshot.scan(KeyRange::all(), 100).await.unwrap()
    });
    let (counters, receipts): (Vec<_>, Vec<_>) = rows.into_iter().partition(|row| row.0.len() == 1);
    assert_eq!(counters, ["a", "z"].map(|key| (key.into(), count.to_string().into())));
    assert_eq!(receipts.len() as i64, count);
}
