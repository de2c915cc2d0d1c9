//! A consumer that rebuilds the data from a snapshot and a feed. At every checkpoint the bank's total must be right, and
//! at some the whole state must equal a snapshot.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cribwork_client::ClientError;
use cribwork_client::feed::{Feed, FeedError, FeedEvent, FeedOptions, Position};
use cribwork_types::{KeyRange, SpanSet, Timestamp};
use tokio::time::{sleep, timeout};

use super::probed_keys;
use crate::traffic::{BANK_TOTAL, Phase, Worker, applications, bank};

type Rows = BTreeMap<Bytes, Bytes>;

/// More rows than the workloads have.
const ROWS_MAX: u32 = 4096;

struct Consumer {
    worker: Worker,
    spans: Vec<KeyRange>,
    /// The state, and the position that it has reached; `None` before a snapshot is read.
    state: Option<(Rows, Position)>,
    /// A timestamp from after the faults were healed, which the feed must reach.
    goal: Option<Timestamp>,
}

pub(in crate::traffic) async fn consume(worker: Worker) {
    let all = SpanSet::from_iter([KeyRange::all()]);
    let spans = all.without(&SpanSet::from_iter([probed_keys()])).spans().to_vec();
    let mut consumer = Consumer { worker, spans, state: None, goal: None };
    while !consumer.is_done() {
        if let Err(error) = consumer.session().await {
            consumer.worker.shared.failed(&error);
            match FeedError::of(&error) {
                // This consumer has no cursor.
                Some(FeedError::TooOld) => consumer.state = None,
                Some(_) => consumer.violation(format!("the feed failed: {error}")),
                None => {}
            }
        }
        let is_away =
            consumer.worker.shared.phase() == Phase::Load && consumer.worker.random.chance(20);
        sleep(consumer.worker.random.millis(1..if is_away { 2000 } else { 20 })).await;
    }
    consumer.worker.finish();
}

impl Consumer {
    fn is_done(&self) -> bool {
        let position = self.state.as_ref().map(|(_, position)| position.complete_ts());
        self.goal.is_some() && position >= self.goal
    }

    fn violation(&self, what: String) {
        self.worker.shared.feed.lock().violation(what);
    }

    async fn snapshot(&self, ts: Timestamp) -> Result<Rows, ClientError> {
        let mut rows = Rows::new();
        for span in &self.spans {
            let pairs = self.worker.client.snapshot(ts).scan(span.clone(), ROWS_MAX).await?;
            rows.extend(pairs);
        }
        Ok(rows)
    }

    /// Opens a feed, and reads a random number of events.
    async fn session(&mut self) -> Result<(), ClientError> {
        let after = self.state.as_ref().map(|(_, position)| position.clone());
        let options = FeedOptions { spans: self.spans.clone(), after, unordered: false };
        let client = &self.worker.client;
        let mut feed = match self.worker.random.chance(50) {
            true => client.resume_feed(client.cluster_id().await?, options).await?,
            false => client.feed(options).await?,
        };
        if self.state.is_none() {
            let ts = feed.position().ts;
            self.state = Some((self.snapshot(ts).await?, Position::at(ts)));
            self.worker.shared.feed.lock().start(ts);
        }
        let mut checkpoint = None;
        for _ in 0..self.worker.random.within(1..200) {
            if self.goal.is_none() && self.worker.shared.phase() > Phase::Load {
                self.goal = Some(self.worker.client.timestamp().await?);
            }
            if self.is_done() {
                break;
            }
            // The timeout cancels `next` at any point.
            let patience = self.worker.random.millis(1..6000).max(Duration::from_millis(5));
            if let Ok(event) = timeout(patience, feed.next()).await {
                let reached = self.apply(&event?, &feed);
                checkpoint = checkpoint.or(reached);
            }
        }
        drop(feed);
        // The first checkpoint of the session: a read at the newest one would keep a late commit from going below it.
        let Some((ts, mut rows)) = checkpoint else { return Ok(()) };
        let mut stored = self.snapshot(ts).await?;
        // A feed shows an expiry only later, as a deletion. These keys are compared version by version, at the end.
        let expiring = applications::keys::span();
        [&mut rows, &mut stored]
            .into_iter()
            .for_each(|it| it.retain(|key, _| !expiring.contains(key)));
        self.worker.shared.feed.lock().count("feed-snapshots");
        if stored != rows {
            let differs = |key: &&Bytes| stored.get(*key) != rows.get(*key);
            let key = stored.keys().chain(rows.keys()).find(differs);
            self.violation(format!("at checkpoint {ts}, key {key:?} differs from the snapshot"));
        }
        Ok(())
    }

    /// Applies an event. For a checkpoint, returns the state.
    fn apply(&mut self, event: &FeedEvent, feed: &Feed) -> Option<(Timestamp, Rows)> {
        let mut delivered = self.worker.shared.feed.lock();
        let (rows, position) = self.state.as_mut()?;
        delivered.add(event);
        *position = feed.position().clone();
        match event {
            FeedEvent::Change(change) => {
                if let Some(deadline_ms) = feed.deadline_ms() {
                    delivered.add_deadline(change, deadline_ms);
                }
                match &change.value {
                    Some(value) => rows.insert(change.key.clone(), value.clone()),
                    None => rows.remove(&change.key),
                };
                None
            }
            FeedEvent::Checkpoint(ts) => {
                let total: i64 = bank::keys().map(|key| bank::amount(rows.get(&key))).sum();
                if total != BANK_TOTAL {
                    delivered.violation(format!("at checkpoint {ts}, the bank's total is {total}"));
                }
                Some((*ts, rows.clone()))
            }
        }
    }
}
