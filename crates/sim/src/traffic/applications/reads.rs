//! Reads. Each is recorded with its timestamp, and checked at the end of the run.

use std::time::SystemTime;

use bytes::Bytes;
use cribwork_client::{Client, ClientError, Database, Txn};
use cribwork_proto::cribwork::coordinator::{self as pb, ReadRequest};
use cribwork_types::{KeyRange, Timestamp};

use super::keys::{self, HALVES};
use super::stored::{Row, Seen};
use crate::traffic::one_shot::commits::read_once;
use crate::traffic::{Shared, Worker};

fn is_single(span: &KeyRange) -> bool {
    *span == KeyRange::single(span.start.clone())
}

/// The keys and the other spans among `spans`.
pub(super) fn for_node(spans: &[KeyRange]) -> (Vec<Bytes>, Vec<pb::Span>) {
    let keys = spans.iter().filter(|it| is_single(it)).map(|it| it.start.clone());
    let others = spans.iter().filter(|it| !is_single(it)).cloned();
    (keys.collect(), others.map(|KeyRange { start, end }| pb::Span { start, end }).collect())
}

/// Reads `spans` with calls to any nodes, at `read_ts` unless that is 0. Returns the timestamp too.
pub(super) async fn at_nodes(
    worker: &mut Worker,
    read_ts: u64,
    spans: &[KeyRange],
) -> Option<(u64, Vec<Seen>)> {
    let (keys, scanned) = for_node(spans);
    let response = read_once(worker, ReadRequest { read_ts, keys, ..Default::default() }).await?;
    let read_ts = response.read_ts;
    let mut all: Vec<Seen> =
        response.keys.into_iter().map(|it| Seen::of_state("Read", it)).collect();
    for whole in scanned {
        let span = KeyRange::new(whole.start.clone(), whole.end.clone());
        let mut rows = Vec::new();
        let mut rest = Some(whole);
        let reverse = worker.random.chance(30);
        while rest.is_some() {
            let scans = vec![pb::Scan { span: rest, reverse, ..Default::default() }];
            let request = ReadRequest { read_ts, scans, ..Default::default() };
            let page = read_once(worker, request).await?.pages.remove(0);
            let row = |it: pb::Row| Row::dated(it.key, it.value, it.deadline_ms);
            rows.extend(page.rows.into_iter().map(row));
            rest = page.rest;
        }
        if reverse {
            rows.reverse();
        }
        all.push(Seen { by: "a scan of Read", span, rows });
    }
    let mut record = worker.shared.applications.lock();
    all.iter().for_each(|seen| record.saw(seen.clone(), read_ts..=read_ts));
    Some((read_ts, all))
}

fn millis(deadline: Option<SystemTime>) -> u64 {
    let since_epoch = deadline.and_then(|it| it.duration_since(SystemTime::UNIX_EPOCH).ok());
    since_epoch.map_or(0, |it| it.as_millis() as u64)
}

async fn in_snapshot(client: &Client, ts: Timestamp, span: &KeyRange) -> Result<Seen, ClientError> {
    let rows = if is_single(span) {
        let found = client.snapshot(ts).get_with_deadline(span.start.clone()).await?;
        let row = |(value, deadline)| Row::dated(span.start.clone(), value, millis(deadline));
        Vec::from_iter(found.map(row))
    } else {
        let pairs =
            Database::from(client.clone()).read_at(ts).scan(span.clone()).into_vec().await?;
        pairs.into_iter().map(|(key, value)| Row::undated(key, value)).collect()
    };
    let by = if ts == Timestamp::MAX { "a read of the newest value" } else { "a snapshot" };
    Ok(Seen { by, span: span.clone(), rows })
}

/// Reads `span` without a lock. The caller records the result.
pub(super) async fn in_transaction(txn: &Txn, span: &KeyRange) -> Result<Seen, ClientError> {
    let pairs = match is_single(span) {
        true => Vec::from_iter(txn.get(&span.start).await?.map(|it| (span.start.clone(), it))),
        false => txn.scan(span.clone()).into_vec().await?,
    };
    let rows = pairs.into_iter().map(|(key, value)| Row::undated(key, value)).collect();
    Ok(Seen { by: "a transaction", span: span.clone(), rows })
}

/// Reads `spans` at a new timestamp, and returns that too.
pub(super) async fn through_client(
    shared: &Shared,
    client: &Client,
    spans: &[KeyRange],
) -> Result<(u64, Vec<Seen>), ClientError> {
    let ts = client.timestamp().await?;
    let mut all = Vec::new();
    for span in spans {
        let seen = in_snapshot(client, ts, span).await?;
        shared.applications.lock().saw(seen.clone(), ts.get()..=ts.get());
        all.push(seen);
    }
    Ok((ts.get(), all))
}

/// Reads something in each half.
pub(super) async fn any(worker: &mut Worker) -> bool {
    let spans: Vec<KeyRange> = (0..HALVES).map(|half| keys::any_span(worker, half)).collect();
    match worker.random.chance(50) {
        true => at_nodes(worker, 0, &spans).await.is_some(),
        false => through_client(&worker.shared, &worker.client, &spans).await.is_ok(),
    }
}

/// Reads a key at a deadline that some worker has seen, and at the timestamp before that.
pub(super) async fn at_deadline(worker: &mut Worker) -> bool {
    let Ok(now) = worker.client.timestamp().await else { return false };
    let passed = worker.shared.applications.lock().take_passed_deadline(now);
    let Some((key, deadline)) = passed else { return true };
    let span = KeyRange::single(key);
    for ts in [deadline.prev(), deadline] {
        if worker.random.chance(50) {
            at_nodes(worker, ts.get(), std::slice::from_ref(&span)).await;
        } else if let Ok(seen) = in_snapshot(&worker.client, ts, &span).await {
            worker.shared.applications.lock().saw(seen, ts.get()..=ts.get());
        }
    }
    worker.shared.applications.lock().count("deadline-boundaries");
    true
}

/// Reads a key at [`Timestamp::MAX`]. That may pass a lock, so an ordinary read first decides all older commits.
pub(super) async fn newest(worker: &mut Worker) -> bool {
    let half = worker.random.below(HALVES);
    let spans = [KeyRange::single(keys::any_value(worker, half))];
    let read = async {
        let (before, _) = through_client(&worker.shared, &worker.client, &spans).await?;
        let seen = in_snapshot(&worker.client, Timestamp::MAX, &spans[0]).await?;
        let after = worker.client.timestamp().await?;
        worker.shared.applications.lock().saw(seen, before..=after.get());
        Ok::<_, ClientError>(())
    };
    read.await.is_ok()
}
