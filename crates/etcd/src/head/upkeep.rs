//! The background work of a head's leader. It runs beside the sequencer, and writes the head's rows through it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_multiraft::Replica;
use cribwork_namespace::{Draft, Failure, Purge, State, keys};
use cribwork_types::namespace::Name;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{Cf, RuntimeExt, mutant};
use parking_lot::Mutex;

use super::context::Context;
use super::leases::Leases;
use super::queue::{Queue, Work};
use crate::errors::{no_leader, of_raft, of_stop};

/// Interval between the checks for work.
const PERIOD: Duration = Duration::from_millis(500);
/// Bounds of the interval at which a leader with leases confirms that it serves.
const CONFIRM_PERIOD_MIN: Duration = Duration::from_millis(10);
const CONFIRM_PERIOD_MAX: Duration = Duration::from_millis(250);
/// A longer time without a confirmation is an outage, among near nodes. It is etcd's election timeout.
const OUTAGE_MIN: Duration = Duration::from_secs(1);
/// Bounds of the interval at which history expires.
pub(super) const EXPIRY_PERIOD_MAX: Duration = Duration::from_secs(30);
const EXPIRIES_PER_HISTORY: u32 = 8;
/// The size of a segment under [`Quirk::SmallRanges`].
const SMALL_SEGMENT_BYTES: u64 = 4 << 10;

pub(super) struct Upkeep<'s> {
    pub(super) context: &'s Context,
    pub(super) name: &'s Name,
    pub(super) replica: &'s Arc<Replica>,
    pub(super) queue: &'s Queue,
    pub(super) leases: &'s Leases,
    pub(super) state: &'s Mutex<State>,
}

impl Upkeep<'_> {
    /// Never returns.
    pub(super) async fn run(&self) {
        futures::join!(
            self.confirm_leases(),
            self.expire_history(),
            self.shed_holds(),
            self.purge_when_due(),
            self.split_when_due()
        );
    }

    async fn pause(&self) {
        self.context.parts.runtime.sleep(PERIOD).await;
    }

    fn report(&self, what: &str, result: Result<(), Failure>) {
        if let Err(failure) = result {
            tracing::debug!(namespace = %self.name, why = failure.detail, "cannot {what} now");
        }
    }

    /// Lets the leases' time pass while this leader can answer keep-alives, and wakes the sequencer for what is due.
    async fn confirm_leases(&self) {
        let (context, leases) = (self.context, self.leases);
        loop {
            let wait = leases.next_due().map_or(PERIOD, |due| {
                due.saturating_sub(context.now()).clamp(CONFIRM_PERIOD_MIN, CONFIRM_PERIOD_MAX)
            });
            context.parts.runtime.sleep(wait).await;
            let needs_no_read = leases.next_due().is_none() || self.replica.lease_term().is_some();
            if needs_no_read
                || mutant!("etcd-outage-ends-leases")
                || self.replica.read().await.is_ok()
            {
                leases.confirm(context.now(), context.parts.multi.timeout_for(OUTAGE_MIN, 2));
            }
            if leases.has_due() {
                self.queue.filled.notify_one();
            }
        }
    }

    async fn expire_history(&self) {
        let mut last = self.context.now();
        loop {
            self.pause().await;
            let Some(history) = self.context.settings().map(|it| it.history) else { continue };
            let period = Some(history / EXPIRIES_PER_HISTORY).filter(|it| !it.is_zero());
            if self.context.now() >= last + period.unwrap_or(Duration::MAX).min(EXPIRY_PERIOD_MAX) {
                last = self.context.now();
                let work = Work::ExpireHistory(history.as_millis() as u64);
                let expired = self.queue.run(work, Default::default()).await;
                self.report("compact", expired.map(drop).map_err(of_stop));
            }
        }
    }

    /// Ends holds before what they keep can refuse a write.
    async fn shed_holds(&self) {
        loop {
            self.pause().await;
            let State { floor, compacted, held_bytes, .. } = *self.state.lock();
            let is_disk_low = self.context.is_disk_low.load(Ordering::Relaxed)
                || self.context.is_disk_full(self.replica.range_id());
            let is_too_much =
                self.context.settings().is_some_and(|it| held_bytes > it.index_bytes_max);
            if floor < compacted && (is_disk_low || is_too_much) {
                let shed =
                    self.queue.run(Work::ShedHolds { is_disk_low }, Default::default()).await;
                self.report("end holds", shed.map(drop).map_err(of_stop));
                if self.state.lock().floor > floor {
                    let why = if is_disk_low {
                        "a disk is almost full"
                    } else {
                        "it kept more than etcd_index_max"
                    };
                    tracing::warn!(namespace = %self.name, why, "ended a backup's hold: the next backup copies the namespace again");
                }
            }
        }
    }

    async fn purge_when_due(&self) {
        loop {
            _ = self
                .context
                .parts
                .runtime
                .timeout(PERIOD, self.queue.purge_awaited.notified())
                .await;
            let due = Purge::due(&self.state.lock());
            if let Some(purge) = due {
                self.report("purge", self.purge(purge).await);
            }
        }
    }

    /// Deletes the versions that ended below the floor, and measures those that holds keep. It pauses for as long as it
    /// works.
    async fn purge(&self, mut purge: Purge) -> Result<(), Failure> {
        let (context, mut from) = (self.context, None);
        loop {
            let started = context.now();
            let view = self.replica.evaluate().await.map_err(of_raft)?;
            let search = move |draft: Draft| draft.search(&mut purge, from).map(|it| (it, purge));
            let garbage;
            (garbage, purge) = context.on_pool(self.name, &view, search).await?;
            drop(view);
            context.log.erase(self.name, garbage.positions).await?;
            let (count, is_last) = (garbage.rows.len() as u64, garbage.next.is_none());
            if count > 0 || is_last {
                let forget = Work::Forget(garbage.rows, is_last.then_some(purge));
                self.queue.run(forget, Default::default()).await.map_err(of_stop)?;
                context.parts.metrics.purged_versions.inc_by(count);
            }
            if is_last {
                return Ok(());
            }
            from = garbage.next;
            context.parts.runtime.sleep(context.now().saturating_sub(started).min(PERIOD)).await;
        }
    }

    async fn split_when_due(&self) {
        // The limit of the last measurement, and the replica's written bytes until which the log stays within it.
        let mut measured: Option<(u64, u64)> = None;
        loop {
            self.pause().await;
            let newest = self.state.lock().newest;
            let limit = match at_work(Quirk::SmallRanges) {
                true => Some(SMALL_SEGMENT_BYTES),
                false => self.context.settings().map(|it| it.segment_bytes),
            };
            let written = self.replica.written_bytes();
            if let Some((newest, limit)) = newest.zip(limit)
                && measured.is_none_or(|(of, until)| of != limit || written > until)
            {
                let room = self.split_above(keys::log(self.name, newest), limit).await;
                measured = room.as_ref().ok().map(|room| (limit, written.saturating_add(*room)));
                self.report("split a segment off", room.map(drop));
            }
        }
    }

    /// Splits at `newest`, the key of the newest log row, if the head has more than `limit` bytes of the log. That scans
    /// the memtables, so it returns how much may be written before the next check.
    async fn split_above(&self, newest: bytes::Bytes, limit: u64) -> Result<u64, Failure> {
        let (parts, head) = (&self.context.parts, self.replica.descriptor());
        if !head.span.contains(&newest) {
            return Ok(0);
        }
        let (engine, log) =
            (parts.engine.clone(), keys::log_span(self.name).intersection(&head.span));
        let size = parts.runtime.blocking(move || engine.snapshot().sizes(Cf::Meta, &log)).await?;
        if size.total().bytes > limit {
            parts.splitter.split(head.id, newest).await.map_err(no_leader)?;
            parts.metrics.segments.inc();
        }
        Ok(limit.saturating_sub(size.total().bytes))
    }
}
