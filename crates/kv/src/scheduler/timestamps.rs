//! Validates the timestamps of requests, and keeps `max_ts` above every read.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_proto::kvrpcpb::Context;
use cribwork_types::{RuntimeExt, Timestamp, mutant};
use tokio::sync::Mutex;

use crate::concurrency::max_ts::term_version;
use crate::parts::RangeOps;
use crate::request::failure::{self, Failure};
use crate::scheduler::Scheduler;
use crate::trace::Stage;

/// How far a timestamp may be ahead of the cluster's clock: the largest plausible clock skew. A single read far in the
/// future would push all later commits above it.
const TS_AHEAD_MAX: Duration = Duration::from_secs(600);
/// How far a timestamp may be ahead of the oracle for its request to wait. A client may take it from its own clock.
const AHEAD_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a lock may outlive the last request of its transaction. A live lock holds back GC in the whole cluster.
const LOCK_TTL_MAX: Duration = Duration::from_secs(3600);
/// How long the read of a TTL waits for a timestamp. It is below the time after which a client tries another node.
const CLOCK_SYNC_WAIT: Duration = Duration::from_millis(300);
/// Milliseconds that a client should back off after the placement driver gave no timestamp.
const ORACLE_BACKOFF_MS: u64 = 20;

/// Shares one request for a timestamp among the commands that wait for one.
#[derive(Default)]
pub(super) struct SharedOracle {
    /// The number of requests that have begun.
    begun: AtomicU64,
    /// The number and the result of the last request. Locked while one is in flight.
    last: Mutex<Option<(u64, Result<Timestamp, Failure>)>>,
}

impl SharedOracle {
    /// A timestamp that was allocated after this call began.
    async fn now(&self, ranges: &dyn RangeOps) -> Result<Timestamp, Failure> {
        let before = self.begun.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if let Some((_, result)) = last.as_ref().filter(|(number, _)| *number > before) {
            return result.clone();
        }
        let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let result = ranges.tso(1).await.map_err(Failure::from);
        *last = Some((number, result.clone()));
        result
    }
}

fn is_within_skew(ts: Timestamp, now_ms: u64) -> bool {
    ts.physical_ms() <= now_ms + TS_AHEAD_MAX.as_millis() as u64
}

impl Scheduler {
    /// True if `ts` passes [`Scheduler::check_ts`] without a request to the placement driver.
    pub(crate) fn is_plausible(&self, ts: Timestamp) -> bool {
        ts == Timestamp::MAX || is_within_skew(ts, self.clock.latest_ms())
    }

    /// Refuses a timestamp that the placement driver cannot have allocated. `Timestamp::MAX` means "latest" and passes.
    ///
    /// The local clock alone never causes a refusal. Timestamps may be far ahead of all wall clocks, and a restarted
    /// node has not seen one yet. client-go would report a refused retry of a successful commit as a failure.
    pub(crate) async fn check_ts(&self, ts: Timestamp) -> Result<(), Failure> {
        // Boxed, so that this rare path does not enlarge the future of every command.
        if self.is_plausible(ts)
            || is_within_skew(ts, Box::pin(self.oracle_now()).await?.physical_ms())
        {
            return Ok(());
        }
        Err(Failure::Refused(format!(
            "timestamp {ts} is more than {} s ahead of the cluster's clock",
            TS_AHEAD_MAX.as_secs()
        )))
    }

    /// A new timestamp. Any error is retryable, because it says nothing about the request.
    pub(crate) async fn oracle_now(&self) -> Result<Timestamp, Failure> {
        let now = Stage::Admission.wait(pin!(self.oracle.now(&*self.ranges))).await;
        now.map_err(|failure| match failure {
            Failure::Region(_) => failure,
            other => failure::busy(other.into_text(), ORACLE_BACKOFF_MS),
        })
    }

    /// As [`Scheduler::check_ts`], for a timestamp that will be stored. `Timestamp::MAX` is refused.
    pub(crate) async fn check_written_ts(&self, ts: Timestamp) -> Result<(), Failure> {
        match ts {
            Timestamp::MAX => {
                Err(Failure::Refused("the maximum timestamp is not allowed here".into()))
            }
            ts => self.check_ts(ts).await,
        }
    }

    /// True if the oracle has reached `ts`, as far as this store can tell without asking it.
    pub(crate) fn is_reached(&self, ts: Timestamp) -> bool {
        self.max_ts.covers(ts) || self.clock.is_behind_oracle(ts)
    }

    /// Records a read at `ts`, so that later async commits and 1PCs are above it. Call this before the snapshot is
    /// taken.
    ///
    /// The oracle must have reached `ts`. Otherwise those commits would move into the future, where new transactions miss them.
    pub(crate) async fn raise_max_ts(&self, ts: Timestamp) -> Result<(), Failure> {
        self.check_issued(ts).await?;
        self.max_ts.raise(ts);
        Ok(())
    }

    /// Waits until the oracle has reached `ts`, or refuses a timestamp that is too far in the future.
    async fn check_issued(&self, ts: Timestamp) -> Result<(), Failure> {
        if self.is_reached(ts) {
            return Ok(());
        }
        self.check_ts(ts).await?;
        Box::pin(self.wait_for_oracle(ts)).await
    }

    async fn wait_for_oracle(&self, ts: Timestamp) -> Result<(), Failure> {
        // After a failover, the oracle runs at half speed.
        let deadline = self.runtime.now() + 3 * AHEAD_WAIT_MAX;
        loop {
            let issued = self.oracle_now().await?;
            if issued >= ts {
                return Ok(());
            }
            let ahead = Duration::from_millis(ts.physical_ms() - issued.physical_ms());
            if ahead > AHEAD_WAIT_MAX || self.runtime.now() + ahead >= deadline {
                return Err(Failure::Refused(format!("timestamp {ts} is in the future")));
            }
            if mutant!("near-future-unchecked") {
                return Ok(());
            }
            let pause = self.runtime.sleep(ahead + Duration::from_millis(1));
            Stage::Admission.wait(pause).await;
        }
    }

    /// Checks a timestamp at or above which a transaction will commit. New transactions would miss a commit in the
    /// future, and every other write of its keys would conflict with it.
    pub(crate) async fn check_commit_ts(&self, ts: Timestamp) -> Result<(), Failure> {
        self.check_written_ts(ts).await?;
        self.check_issued(ts).await
    }

    /// The TTL for a lock of `start_ts` whose client requests `ttl_ms`. It expires within [`LOCK_TTL_MAX`] from now.
    ///
    /// If the local clock is behind `start_ts`, as it may be after a restart, the limit counts from `start_ts`.
    pub(crate) fn capped_ttl_ms(&self, start_ts: Timestamp, ttl_ms: u64) -> u64 {
        let age_ms = self.clock.now_ms().saturating_sub(start_ts.physical_ms());
        ttl_ms.min(age_ms + LOCK_TTL_MAX.as_millis() as u64)
    }

    /// Advances the clock past the timestamps that the range's earlier leaders had seen, from which their TTLs count.
    /// After a failover the oracle is seconds ahead of the wall clocks, and stores learn of that at different times.
    pub(crate) async fn sync_clock(&self, context: Option<&Context>) {
        if !mutant!("ttl-by-lagging-clock") {
            // Raw keys stay readable without the placement driver, and the read reports any other error itself.
            let _ = self.runtime.timeout(CLOCK_SYNC_WAIT, self.sync_max_ts(context)).await;
        }
    }

    /// Raises `max_ts` and the clock above those of the range's earlier leaders, once for each term and epoch version.
    pub(crate) async fn sync_max_ts(&self, context: Option<&Context>) -> Result<(), Failure> {
        let target = self.target(context)?;
        let range = target.replica.range_id();
        let term_version =
            term_version(Stage::Replication.wait(pin!(target.replica.token())).await?);
        if !self.max_ts.is_synced(range, term_version) {
            let fresh = match mutant!("earlier-reads-forgotten") {
                true => Timestamp::ZERO,
                // A retryable error: the placement driver may be back for the retry.
                false => Stage::Admission
                    .wait(self.ranges.tso(1))
                    .await
                    .map_err(|_| failure::not_leader(range, None))?,
            };
            self.clock.advance_to(fresh);
            self.max_ts.mark_synced(range, term_version, fresh);
        }
        Ok(())
    }
}
