//! The load of the network scenarios: one worker for each kind of call, timed by the `progress` checker.
//!
//! No two workers write the same key, so no call fails because of a conflict.
//!
//! - `calls`: feeds, backups, new clients and bulk data.
//! - `etcd`: the etcd API.

mod calls;
mod etcd;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_client::Client;
use futures::future::{FutureExt, LocalBoxFuture, join_all};
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::{Phase, Shared, Worker, append, bank, raw, register, run_admin_ops};
use crate::progress::{BACKUP_ROUND_TRIPS, CALL_ROUND_TRIPS, Call, PROGRESS_MAX};
use crate::recorder::now;

/// The pauses between two calls, milliseconds.
const OFTEN: Range<u64> = 20..300;
const SELDOM: Range<u64> = 300..1500;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What the fault injector tells the workers.
#[derive(Default)]
pub(crate) struct Orders {
    /// The bulk data that is still to be written.
    pub(crate) bulk_bytes: u64,
    /// The node that is down or behind. etcd's clients avoid it, as they would behind a load balancer.
    pub(crate) absent_node: Option<usize>,
}

/// Runs the workers of the client host `number`, until each has succeeded after the faults. Returns their client.
pub(super) async fn run(shared: &Arc<Shared>, number: usize) -> Client {
    let client = shared.connect(number).await;
    tokio::spawn(run_admin_ops(shared.clone(), client.clone(), number));
    let mut process = 100 * (number as u64 + 1);
    let mut probe = |kind, pause| {
        process += 1;
        Probe {
            worker: Worker::new(shared, &client, process),
            call: (kind, number + 1),
            pause,
            round_trips: CALL_ROUND_TRIPS,
        }
    };
    let mut probes = vec![
        probe("raw", OFTEN).start(raw::once),
        probe("timestamp", SELDOM).start(register::timestamp),
        probe("feed", SELDOM).start(reporting(calls::feed())),
        probe("etcd", OFTEN).start(reporting(etcd::calls(shared.network(number)))),
    ];
    probes.extend(match number {
        0 => [
            probe("transaction", OFTEN).start(bank::transfer),
            Probe { round_trips: BACKUP_ROUND_TRIPS, ..probe("backup", SELDOM) }
                .start(reporting(calls::backup(shared))),
            write_bulk(probe("bulk", OFTEN)).boxed_local(),
        ],
        _ => [
            probe("transaction", SELDOM).start(append::once),
            probe("snapshot", SELDOM).start(bank::read_all),
            probe("connect", SELDOM).start(reporting(calls::connect(number))),
        ],
    });
    // A worker that panics ends the simulation by itself.
    join_all(probes.into_iter().map(spawn_local)).await;
    client.wait_for_cleanup().await;
    shared.unrecovered.fetch_sub(1, Ordering::Relaxed);
    client
}

/// One attempt of a call that records nothing in the history.
trait Attempt: AsyncFnMut(&mut Worker) -> anyhow::Result<()> + 'static {}

impl<F: AsyncFnMut(&mut Worker) -> anyhow::Result<()> + 'static> Attempt for F {}

/// Makes `attempt` report its error as the other workloads do.
fn reporting(mut attempt: impl Attempt) -> impl AsyncFnMut(&mut Worker) -> bool {
    async move |worker| {
        attempt(worker).await.map_err(|error| worker.shared.failed(&format!("{error:#}"))).is_ok()
    }
}

struct Probe {
    worker: Worker,
    call: Call,
    pause: Range<u64>,
    round_trips: u32,
}

impl Probe {
    fn start(
        mut self,
        mut attempt: impl AsyncFnMut(&mut Worker) -> bool + 'static,
    ) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            while self.worker.shared.phase() == Phase::Load {
                self.complete(&mut attempt).await;
                self.rest().await;
            }
            while !attempt(&mut self.worker).await {
                sleep(RETRY_PAUSE).await;
            }
        })
    }

    /// Repeats one call until it succeeds. All attempts make the same random choices, so that a range or node that
    /// works cannot hide one that does not.
    async fn complete(&mut self, attempt: &mut impl AsyncFnMut(&mut Worker) -> bool) {
        let (shared, choices) = (self.worker.shared.clone(), self.worker.random.clone());
        let limit = PROGRESS_MAX + shared.round_trip_max * self.round_trips;
        shared.progress.lock().begin(self.call, now(), limit);
        while !attempt(&mut self.worker).await {
            let error = shared.last_error.lock().clone();
            tracing::info!(call = ?self.call, error, "an attempt failed");
            shared.progress.lock().fail(self.call, error);
            self.worker.random = choices.clone();
            sleep(RETRY_PAUSE).await;
        }
        shared.progress.lock().succeed(self.call, now());
        shared.recorder.note(&format!("{:?} {:?}", now(), self.call));
    }

    async fn rest(&mut self) {
        sleep(self.worker.random.millis(self.pause.clone())).await;
    }
}

/// Writes the bulk data that the fault injector orders, without pauses.
async fn write_bulk(mut probe: Probe) {
    let (shared, mut attempt) = (probe.worker.shared.clone(), reporting(calls::put_bulk));
    while shared.phase() == Phase::Load {
        let is_ordered = shared.probes.lock().bulk_bytes > 0;
        match is_ordered {
            true => probe.complete(&mut attempt).await,
            false => probe.rest().await,
        }
    }
}
