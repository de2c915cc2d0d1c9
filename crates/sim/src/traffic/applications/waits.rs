//! A waiter, and a witness that times it.
//!
//! The waiter has read its own bell, and perhaps keys that others write. The witness rings that bell once, unless it
//! expires first, and keeps reading. The cluster counts as well for as long as those reads are prompt.

use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::time::Duration;

use cribwork_client::{Client, ClientError, Database, Txn};
use cribwork_proto::cribwork::coordinator::WaitRequest;
use cribwork_types::KeyRange;
use futures::future::{join, select};
use tokio::time::{sleep, timeout};

use super::keys::{self, HALVES};
use super::requests::{Write, draw_ttl_ms};
use super::stored::Seen;
use super::{reads, writes};
use crate::random::Random;
use crate::recorder::now;
use crate::traffic::one_shot::wire::{NODE_TIMEOUT, call_node};
use crate::traffic::{Phase, Shared, Worker};

/// How long a waiter may go on in a cluster that is well, after the witness has seen a change.
const WAKE_UP_MAX: Duration = Duration::from_secs(8);
/// The pause between two reads of the witness, and the limit of a prompt one.
const PROBE_PERIOD: Duration = Duration::from_millis(400);
const PROBE_MAX: Duration = Duration::from_secs(1);
/// How often the witness looks whether the waiter has read, and whether it has ended.
const START_PERIOD: Duration = Duration::from_millis(2);
const END_PERIOD: Duration = Duration::from_millis(40);
/// The longest delays of the bell, milliseconds. The first races with the registration, and the last spans faults.
const RING_DELAYS_MAX_MS: [u64; 4] = [15, 15, 300, 4000];
/// The timeouts of the first calls of a wait, milliseconds, and the most such calls.
const SHORT_POLLS_MS: [u32; 4] = [1, 10, 100, 1000];
const SHORT_POLLS_MAX: u64 = 6;
/// The timeout of its last call.
const LONG_POLL_MS: u32 = 25_000;

/// What a waiter and its witness share.
struct Wait {
    shared: Arc<Shared>,
    client: Client,
    /// The first is the bell.
    spans: Vec<KeyRange>,
    /// Whether it waits at nodes. The witness cannot tell whether those are well, so it needs the faults to be over.
    is_at_node: bool,
    /// What the waiter has read, and at which timestamp.
    read: OnceCell<(u64, Vec<Seen>)>,
    /// When the witness has first seen a change, and at which timestamp.
    changed: OnceCell<(Duration, u64)>,
    /// Since when the change has been visible in a cluster that is well.
    due_since: Cell<Option<Duration>>,
    has_ended: Cell<bool>,
}

/// Runs one worker that waits.
pub(in crate::traffic) async fn wait(worker: Worker) {
    worker.run(once).await;
}

async fn once(worker: &mut Worker) -> bool {
    let half = worker.random.below(HALVES);
    let bell = keys::bell(half, worker.process);
    if worker.random.chance(30) {
        let ttl_ms = Some(draw_ttl_ms(worker));
        let write = Write::put(worker, bell.clone(), ttl_ms);
        writes::apply(worker, vec![write]).await;
    }
    let mut spans = vec![KeyRange::single(bell)];
    if worker.random.chance(40) {
        let half = worker.random.below(HALVES);
        spans.push(keys::any_span(worker, half));
    }
    let wait = Wait {
        shared: worker.shared.clone(),
        client: worker.client.clone(),
        spans,
        is_at_node: worker.random.chance(50),
        read: OnceCell::new(),
        changed: OnceCell::new(),
        due_since: Cell::new(None),
        has_ended: Cell::new(false),
    };
    let random = Random::new(worker.random.next(), 0);
    let waiter = async {
        let is_woken = match wait.is_at_node {
            true => wait.at_nodes(random).await,
            false => wait.in_transaction(random).await,
        };
        wait.has_ended.set(true);
        is_woken
    };
    join(waiter, wait.witness(worker)).await.0
}

impl Wait {
    /// Reports a violation if a call that began at `begun` should have returned long ago. Returns true if so.
    fn is_overdue(&self, begun: Duration, waiter: &str) -> bool {
        let due = self.due_since.get().map(|since| since.max(begun));
        let Some(due) = due.filter(|due| now() > *due + WAKE_UP_MAX) else { return false };
        let what = format!(
            "missed wake-up: {waiter} has waited from {begun:?} to {:?}, although the cluster has been well since \
             {due:?}, and a change was seen at {:?}; it has read {:?}",
            now(),
            self.changed.get(),
            self.read.get(),
        );
        self.shared.applications.lock().results.violation("waiters", what);
        true
    }

    /// Calls `Wait`, each time at another node. Returns true if one reports a change.
    async fn at_nodes(&self, mut random: Random) -> bool {
        let Ok(read) = reads::through_client(&self.shared, &self.client, &self.spans).await else {
            return false;
        };
        let mut read_ts = self.read.get_or_init(|| read).0;
        let short_polls = random.below(SHORT_POLLS_MAX + 1);
        for poll in 0..=short_polls {
            let timeout_ms =
                if poll < short_polls { *random.pick(&SHORT_POLLS_MS) } else { LONG_POLL_MS };
            let (read_keys, read_spans) = reads::for_node(&self.spans);
            let request = WaitRequest {
                read_ts,
                read_keys,
                read_spans,
                timeout_ms,
                futile_runs: random.below(3) as u32,
                ..Default::default()
            };
            let node = 1 + random.below(self.shared.nodes as u64) as usize;
            let limit = Duration::from_millis(timeout_ms.into()) + NODE_TIMEOUT;
            let begun = now();
            let call = call_node(&self.shared, node, limit, async |mut it| it.wait(request).await);
            let Ok(response) = call.await else { continue };
            self.is_overdue(begun, &format!("a Wait from {read_ts} at node {node} ({response:?})"));
            let mut record = self.shared.applications.lock();
            if response.changed {
                record.count("waits-woken-at-nodes");
                return true;
            }
            record.add_unchanged(&self.spans, read_ts, response.read_ts);
            read_ts = response.read_ts;
        }
        false
    }

    /// Runs a function that waits once. Returns true if it runs again.
    async fn in_transaction(&self, mut random: Random) -> bool {
        let database = Database::from(self.client.clone());
        let database = if random.chance(30) { database.pessimistic() } else { database };
        let run = database.run(async |txn: Txn| {
            if self.read.get().is_some() {
                return Ok::<_, ClientError>(());
            }
            let ts = txn.start_ts().get();
            let mut all = Vec::new();
            for span in &self.spans {
                let seen = reads::in_transaction(&txn, span).await?;
                self.shared.applications.lock().saw(seen.clone(), ts..=ts);
                all.push(seen);
            }
            self.read.get_or_init(|| (ts, all));
            txn.wait()
        });
        let is_woken = Cell::new(false);
        let woken = async { is_woken.set(run.await.is_ok()) };
        let begun = now();
        let overdue = async {
            while !self.is_overdue(begun, "a transaction of the client") {
                sleep(PROBE_PERIOD).await;
            }
        };
        select(Box::pin(woken), Box::pin(overdue)).await;
        if is_woken.get() {
            self.shared.applications.lock().count("waits-woken-in-clients");
        }
        is_woken.get()
    }

    /// Sleeps for `pause`, or until the wait has ended. Returns true if it goes on.
    async fn goes_on_after(&self, pause: Duration) -> bool {
        let until = now() + pause;
        while !self.has_ended.get() && now() < until {
            sleep(END_PERIOD.min(until - now())).await;
        }
        !self.has_ended.get()
    }

    async fn witness(&self, worker: &mut Worker) {
        while self.read.get().is_none() && self.goes_on_after(START_PERIOD).await {}
        let most_ms = *worker.random.pick(&RING_DELAYS_MAX_MS);
        let mut pause = worker.random.millis(0..most_ms);
        while self.goes_on_after(pause).await {
            // After a long pause, the bell may have expired.
            if pause >= PROBE_PERIOD {
                self.probe().await;
            }
            if self.changed.get().is_none() && !self.has_ended.get() {
                self.ring(worker).await;
            }
            pause = PROBE_PERIOD;
        }
    }

    /// Changes the bell, sometimes in a transaction across ranges.
    async fn ring(&self, worker: &mut Worker) {
        let mut writes = vec![Write::put(worker, self.spans[0].start.clone(), None)];
        if worker.random.chance(50) {
            let half = worker.random.below(HALVES);
            let key = keys::any_value(worker, half);
            writes.push(Write::put(worker, key, None));
        }
        writes::apply(worker, writes).await;
    }

    /// Reads what the waiter has read.
    async fn probe(&self) {
        let read = reads::through_client(&self.shared, &self.client, &self.spans);
        let (Ok(Ok((ts, seen))), Some((_, before))) =
            (timeout(PROBE_MAX, read).await, self.read.get())
        else {
            return self.due_since.set(None);
        };
        if !seen.iter().flat_map(Seen::pairs).eq(before.iter().flat_map(Seen::pairs)) {
            self.changed.get_or_init(|| (now(), ts));
        }
        let is_well = !self.is_at_node || self.shared.phase() > Phase::Load;
        if is_well && self.changed.get().is_some() && self.due_since.get().is_none() {
            self.due_since.set(Some(now()));
        }
    }
}
