//! Writes fresh keys, disturbs their range, and then follows them from before the writes.
//!
//! The other workloads write all the time, so a store that forgets a commit soon has a newer one that hides the fault.
//! These keys stay quiet.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cribwork_client::feed::{Cursor, CursorOptions, FeedError, FeedEvent, FeedOptions, Position};
use cribwork_client::{ClientError, RangeLocation};
use cribwork_types::{KeyRange, StoreId, Timestamp, key};
use tokio::time::sleep;

use crate::traffic::{Phase, Worker};

/// Longer than any clock is wrong.
const MAX_LAG: Duration = Duration::from_secs(365 * 86_400);
/// How often an admin operation is polled, and the pause between two polls.
const POLLS: (u32, Duration) = (30, Duration::from_millis(100));

/// The commit timestamp, key and value of a change.
type Written = (Timestamp, Bytes, Option<Bytes>);

pub(in crate::traffic) async fn probe(mut worker: Worker) {
    let (shared, mut successes) = (worker.shared.clone(), 0);
    while successes == 0 {
        let is_calm = shared.phase() > Phase::Load;
        match once(&mut worker).await {
            Ok(()) => successes += u32::from(is_calm),
            Err(error) => shared.failed(&error),
        }
        sleep(worker.random.millis(10..100)).await;
    }
    worker.finish();
}

async fn once(worker: &mut Worker) -> Result<(), ClientError> {
    // Later keys sort after earlier ones. The record of destroyed history may also cover the keys between two
    // deletions, so only the probes of one worker destroy, and its keys are apart from the other's.
    let prefix = format!("probe{:09}", worker.unique());
    let span = KeyRange::new(prefix.clone(), format!("{prefix}~"));
    let action = if worker.shared.phase() == Phase::Load { worker.random.below(6) } else { 6 };
    let action = if action == 4 && worker.process.is_multiple_of(2) { 3 } else { action };
    if action == 1 {
        worker.client.split([span.start.clone()]).await?;
    }
    let cursor = match worker.random.chance(30) {
        true => Some(open_cursor(worker, &span).await?),
        false => None,
    };
    let after = match &cursor {
        Some(cursor) => cursor.position().ts,
        None => worker.client.timestamp().await?,
    };
    let mut expected = write(worker, &prefix).await?;
    expected.extend(write(worker, &prefix).await?);
    // The read resolves the locks, so no later write tells the range about these commits.
    let now = worker.client.timestamp().await?;
    worker.client.snapshot(now).scan(span.clone(), 100).await?;
    match action {
        0 => drop(worker.client.split([span.start.clone()]).await?),
        1 => merge_into_left(worker, &span).await?,
        2 => move_leader(worker, &span).await?,
        3 => sleep(worker.random.millis(1000..5000)).await,
        4 => worker.client.unsafe_destroy_range(span.clone()).await?,
        _ => {}
    }
    if action == 4 {
        match worker.random.below(3) {
            0 => drop(worker.client.split([span.start.clone()]).await?),
            1 => move_leader(worker, &span).await?,
            _ => {}
        }
    }
    if action == 5 && worker.random.chance(50) {
        return check_restore(worker, &span, after, cursor.as_ref()).await;
    }
    let followed = follow(worker, &span, after, &expected).await;
    let is_right = match (&followed, followed.as_ref().err().and_then(FeedError::of)) {
        (Ok(found), _) => action != 4 && *found == expected,
        (_, Some(FeedError::HistoryDestroyed)) => action == 4,
        (_, Some(FeedError::TooOld)) => cursor.is_none(),
        (Err(error), _) => return Err(error.clone()),
    };
    let shared = worker.shared.clone();
    shared.feed.lock().count("feed-probes");
    if !is_right {
        let what = format!("after action {action}, {prefix} has {followed:?}, not {expected:?}");
        shared.feed.lock().violation(what.chars().take(1000).collect());
    }
    match cursor {
        Some(cursor) => check_fencing(worker, cursor).await,
        None => Ok(()),
    }
}

/// Records a restore of `span`, which must end its open feed, its position `after` and its cursor. The feeds of other
/// keys go on meanwhile.
async fn check_restore(
    worker: &Worker,
    span: &KeyRange,
    after: Timestamp,
    cursor: Option<&Cursor>,
) -> Result<(), ClientError> {
    let (client, spans) = (&worker.client, vec![span.clone()]);
    let options = FeedOptions { spans, after: Some(Position::at(after)), unordered: false };
    let mut open = client.feed(options.clone()).await?;
    client.record_restore(&options.spans).await?;
    let recorded = client.timestamp().await?;
    let passes = async {
        while open.position().ts < recorded {
            open.next().await?;
        }
        Ok(())
    };
    let mut outcomes =
        vec![("an open feed", passes.await), ("a position", client.feed(options).await.map(drop))];
    if let Some(cursor) = cursor {
        let opened = client.open_cursor(&cursor.info().name, CursorOptions::default()).await;
        outcomes.push(("a cursor", opened.map(drop)));
    }
    for (what, outcome) in outcomes {
        match outcome {
            Ok(()) => worker.shared.feed.lock().violation(format!("{what} outlived a restore")),
            Err(error) if FeedError::of(&error).is_some() => {}
            Err(error) => return Err(error),
        }
    }
    worker.shared.feed.lock().count("feed-restores");
    match cursor {
        Some(cursor) => client.delete_cursor(&cursor.info().name).await.map(drop),
        None => Ok(()),
    }
}

/// Every probe has a cursor of its own, which a delayed request of an earlier one cannot move.
async fn open_cursor(worker: &mut Worker, span: &KeyRange) -> Result<Cursor, ClientError> {
    let own = format!("probe-{}-", worker.process);
    for old in worker.client.cursors().await?.iter().filter(|it| it.name.starts_with(&own)) {
        worker.client.delete_cursor(&old.name).await?;
    }
    let options =
        CursorOptions { spans: vec![span.clone()], max_lag: Some(MAX_LAG), ..Default::default() };
    let name = format!("{own}{}", worker.unique());
    worker.client.open_cursor(&name, options).await
}

/// Opens the cursor again, which must fence `first`, and deletes it.
async fn check_fencing(worker: &Worker, mut first: Cursor) -> Result<(), ClientError> {
    let (client, name) = (&worker.client, first.info().name.clone());
    let position = Position::at(client.timestamp().await?);
    first.commit(&position).await?;
    let second = client.open_cursor(&name, CursorOptions::default()).await?;
    if *second.position() != position {
        let what =
            format!("the cursor was committed at {position}, and is at {}", second.position());
        worker.shared.feed.lock().violation(what);
    }
    if first.commit(&Position::at(client.timestamp().await?)).await.is_ok() {
        worker.shared.feed.lock().violation("a replaced consumer has committed".to_owned());
    }
    client.delete_cursor(&name).await.map(drop)
}

/// Commits one transaction, which is sometimes larger than a small window.
async fn write(worker: &mut Worker, prefix: &str) -> Result<BTreeSet<Written>, ClientError> {
    let options = worker.mode().options;
    let (transaction, mut writes) = (worker.client.begin_with(options).await?, Vec::new());
    for number in 0..*worker.random.pick(&[1, 2, 4, 7, 16]) {
        let key = Bytes::from(format!("{prefix}/{number:02}"));
        let length = *worker.random.pick(&[None, Some(1), Some(8), Some(300)]);
        let value = length.map(|length| Bytes::from(vec![worker.random.next() as u8; length]));
        match &value {
            Some(value) => transaction.put(key.clone(), value.clone())?,
            None => transaction.delete(key.clone())?,
        }
        writes.push((key, value));
    }
    let commit_ts = transaction.commit().await?;
    Ok(writes.into_iter().map(|(key, value)| (commit_ts, key, value)).collect())
}

/// Returns the changes of `span` after `after`, up to a checkpoint at or above the last expected one.
async fn follow(
    worker: &mut Worker,
    span: &KeyRange,
    after: Timestamp,
    expected: &BTreeSet<Written>,
) -> Result<BTreeSet<Written>, ClientError> {
    let (after, unordered) = (Some(Position::at(after)), worker.random.chance(30));
    let options = FeedOptions { spans: vec![span.clone()], after, unordered };
    let (mut feed, mut found) = (worker.client.feed(options).await?, BTreeSet::new());
    while expected.last().is_some_and(|last| feed.position().complete_ts() < last.0) {
        if let FeedEvent::Change(change) = feed.next().await? {
            found.insert((change.commit_ts, change.key, change.value));
        }
    }
    Ok(found)
}

/// The range that contains the start of `span`, and its left neighbour.
async fn locate(
    worker: &Worker,
    span: &KeyRange,
) -> Result<Option<(RangeLocation, Option<RangeLocation>)>, ClientError> {
    let (ranges, start) =
        (worker.client.ranges(KeyRange::all(), 0).await?, key::encode(&span.start));
    let at = ranges.iter().position(|it| it.range.span.contains(&start));
    Ok(at.map(|at| (ranges[at].clone(), ranges[..at].last().cloned())))
}

async fn merge_into_left(worker: &Worker, span: &KeyRange) -> Result<(), ClientError> {
    let Some((own, Some(left))) = locate(worker, span).await? else { return Ok(()) };
    worker.client.admin().merge(left.range.id, None).await?;
    for _ in 0..POLLS.0 {
        if locate(worker, span).await?.is_some_and(|(now, _)| now.range.id != own.range.id) {
            break;
        }
        sleep(POLLS.1).await;
    }
    Ok(())
}

/// Makes a random store the leader. If that store has no replica, it gets the data in a snapshot.
async fn move_leader(worker: &mut Worker, span: &KeyRange) -> Result<(), ClientError> {
    let Some((own, _)) = locate(worker, span).await? else { return Ok(()) };
    let (admin, range) = (worker.client.admin(), own.range);
    let to = StoreId(worker.random.below(worker.shared.nodes as u64) + 1);
    if range.replica_on(to).is_none() {
        let from = worker.random.pick(&range.replicas).store;
        for poll in 0..POLLS.0 {
            if admin.move_replica(range.id, from, to, poll > 0).await?.done {
                break;
            }
            sleep(POLLS.1).await;
        }
    }
    admin.transfer_leader(range.id, to).await
}
