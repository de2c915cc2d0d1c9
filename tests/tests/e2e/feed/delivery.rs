//! What a feed delivers, and in which order.

use bytes::Bytes;
use cribwork_client::TransactOptions;
use cribwork_client::feed::{Change, FeedOptions, Position};
use cribwork_types::KeyRange;

use super::{LIMIT, Rig};

/// The values of the tests that exceed a feed's window of 16 MiB.
const LARGE_VALUE_BYTES: usize = 128 << 10;

fn put(key: &'static str, value: impl Into<Bytes>) -> (Bytes, Option<Bytes>) {
    (key.into(), Some(value.into()))
}

/// `mib` MiB of distinct values, half of them in each range.
fn large_writes(mib: usize, round: u8) -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
    let count = (mib << 20) / LARGE_VALUE_BYTES;
    (0..count).map(move |number| {
        let key = format!("{}{number:04}", if number < count / 2 { 'a' } else { 'z' });
        (key.into(), Some([round, number as u8].repeat(LARGE_VALUE_BYTES / 2).into()))
    })
}

/// Like `assert_eq!`, but does not print the values.
#[track_caller]
fn assert_same(found: &[Change], expected: &[Change]) {
    let outline = |changes: &[Change]| -> Vec<_> {
        changes.iter().map(|change| (change.position(), change.last)).collect()
    };
    assert_eq!(outline(found), outline(expected));
    assert!(found == expected, "the values differ");
}

#[test]
fn puts_and_deletions_come_in_whole_transactions() {
    let rig = Rig::start(3);
    rig.put("before", "the feed");
    let mut all = rig.wait(rig.client.feed(FeedOptions::default())).unwrap();
    let start = all.position().clone();
    let mut some = rig.follow(&[KeyRange::new("a", "b"), KeyRange::new("m", "n")], start.clone());

    // Values above 255 bytes are stored apart from their commit records.
    let mut expected = rig.commit([put("a", ""), put("m", vec![1; 255]), put("z", vec![2; 256])]);
    let abandoned = rig.wait(rig.client.begin()).unwrap();
    abandoned.put("a", "never").unwrap();
    abandoned.rollback();
    rig.wait(rig.client.raw().put("a", "raw")).unwrap();
    expected.extend(rig.commit([put("a", vec![3; 70_000]), ("z".into(), None)]));
    expected.push(rig.put("z", "again"));
    let end = rig.now();
    assert_same(&rig.read(&mut all, end), &expected);

    // `last` refers to the changes within the feed's spans.
    let within = [(0, false), (1, true), (3, true)]
        .map(|(at, last)| Change { last, ..expected[at].clone() });
    assert_same(&rig.read(&mut some, end), &within);

    let positions = std::iter::once(start).chain(expected.iter().map(Change::position));
    for (delivered, position) in positions.enumerate() {
        assert_same(&rig.read(&mut rig.follow(&[], position), end), &expected[delivered..]);
    }
}

#[test]
fn concurrent_transactions_come_once_and_in_order_through_a_crash() {
    let mut rig = Rig::start(3);
    let start = Position::at(rig.now());
    let mut live = rig.follow(&[], start.clone());
    for _ in 0..4 {
        let client = rig.client.clone();
        rig.tasks.spawn(|pulse| async move {
            while pulse.goes_on() {
                let counted =
                    client.transact(TransactOptions::default(), |transaction| async move {
                        let count = transaction.get("a").await?.map_or(0, |value| number(&value));
                        transaction.put("a", (count + 1).to_string())?;
                        transaction.put("z", (count + 1).to_string())
                    });
                if counted.await.is_ok() {
                    pulse.beat();
                }
            }
        });
    }
    rig.tasks.wait_for(50, LIMIT);
    let mut changes = rig.read(&mut live, rig.now());
    // The first endpoint serves the feed.
    rig.cluster.node(0).kill9();
    rig.tasks.wait_for(50, LIMIT);
    changes.extend(rig.read(&mut live, rig.now()));
    rig.tasks.finish();
    let end = rig.now();
    changes.extend(rig.read(&mut live, end));

    let total = number(&rig.wait(rig.client.snapshot(end).get("a")).unwrap().unwrap());
    let expected = (1..=total).flat_map(|count| [(b'a', count, false), (b'z', count, true)]);
    let found = changes.iter().map(|it| (it.key[0], number(it.value.as_ref().unwrap()), it.last));
    assert_eq!(found.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
    assert_same(&rig.read(&mut rig.follow(&[], start), end), &changes);
}

fn number(value: &[u8]) -> u64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

#[test]
fn a_transaction_may_be_larger_than_the_window() {
    let rig = Rig::start(1);
    let start = Position::at(rig.now());
    let mut live = rig.follow(&[], start);
    let mut expected = vec![rig.put("b", "before")];
    expected.extend(rig.commit(large_writes(40, 0)));
    expected.push(rig.put("b", "after"));
    let end = rig.now();
    assert_same(&rig.read(&mut live, end), &expected);
    assert_same(&rig.read(&mut rig.follow(&[], expected[100].position()), end), &expected[101..]);
}

#[test]
fn a_feed_catches_up_from_disk() {
    let mut rig = Rig::start(1);
    let start = Position::at(rig.now());
    // Every transaction overwrites the same keys, so key order and commit order differ.
    let mut expected: Vec<_> =
        (0..20).flat_map(|round| rig.commit(large_writes(2, round))).collect();
    expected.extend(rig.commit([("a0000".into(), None)]));
    rig.wait(rig.client.split(["a0004"])).unwrap();
    // A restart empties the journals.
    rig.cluster.node(0).kill9();
    rig.cluster.node(0).restart();
    rig.cluster.wait_ready();
    let mut feed = rig.follow(&[], start);
    assert_same(&rig.read(&mut feed, rig.now()), &expected);
    let next = rig.put("b", "live");
    assert_eq!(rig.read(&mut feed, next.commit_ts), [next]);
}

#[test]
fn a_consumer_that_does_not_read_delays_no_other_and_loses_nothing() {
    let rig = Rig::start(1);
    let start = Position::at(rig.now());
    let (mut stalled, mut reading) = (rig.follow(&[], start.clone()), rig.follow(&[], start));
    let mut expected = Vec::new();
    for round in 0..24 {
        let changes = rig.commit(large_writes(4, round));
        assert_same(&rig.read(&mut reading, changes[0].commit_ts), &changes);
        expected.extend(changes);
    }
    assert_same(&rig.read(&mut stalled, rig.now()), &expected);
}
