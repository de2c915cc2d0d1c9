//! Running commands: admission, reads, latches, proposals.

pub(crate) mod budget;
mod closed_ts;
pub(crate) mod commit_wait;
pub(crate) mod paged_scan;
mod read_index;
pub(crate) mod relay;
mod safe_point;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use cribwork_multiraft::{MultiRaft, RaftError, ReadHandle, Replica, WriteToken};
use cribwork_mvcc::raw::expiry_ms;
use cribwork_proto::kvrpcpb::{Context, DiskFullOpt};
use cribwork_rpc::HybridClock;
use cribwork_rpc::dialect::Dialect;
use cribwork_types::quirk::{Quirk, hold_up, strikes};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{
    Cf, ClusterId, RangeDescriptor, RangeId, Runtime, RuntimeExt, StoreId, Timestamp, WriteBatch,
};
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock, oneshot};

use crate::concurrency::latches::{HeldLatches, Latches, slot};
use crate::concurrency::lock_waits::{LockWaits, Release};
use crate::concurrency::max_ts::{MaxTs, MemoryLock, ReadSet, TermVersion};
use crate::concurrency::span_locks::SpanLocks;
use crate::metrics::KvMetrics;
use crate::parts::{KvLimits, KvParts, RangeOps};
use crate::request::call::Command;
use crate::request::checks;
use crate::request::context::Target;
use crate::request::failure::{self, Failure};
use crate::request::load;
use crate::request::view::View;
use crate::scheduler::budget::ResponseBudget;
use crate::scheduler::read_index::ReadIndexBatcher;

/// How long the deletion of a span waits until no transactional write of its range is under way, and
/// those for it.
const SPAN_WAIT: Duration = Duration::from_secs(1);
/// The same for whoever only wants to know that those under way are over: the next ones wait behind it.
const DRAIN_WAIT: Duration = Duration::from_millis(50);
/// How far ahead of the cluster's clock a timestamp may lie: as far as two clocks may plausibly be
/// apart. One read at a time that is far away would push all commits behind it.
const TS_AHEAD_MAX: Duration = Duration::from_secs(600);
/// How far ahead of the cluster's clock a snapshot may lie without a look at what placement hands out.
const AHEAD_UNPROVEN: Duration = Duration::from_secs(1);
/// How long a lock may outlive the last request of its transaction. Until it ends, garbage collection stops everywhere.
const LOCK_LIFE_MAX: Duration = Duration::from_secs(3600);
/// Pause before asking again what became of a write.
const SETTLE_PAUSE: Duration = Duration::from_millis(50);

/// The state of the service.
pub struct Scheduler {
    pub(crate) store: StoreId,
    cluster: ClusterId,
    pub(crate) multi: MultiRaft,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub clock: Arc<HybridClock>,
    pub(crate) ranges: Arc<dyn RangeOps>,
    pub(crate) limits: KvLimits,
    pub(crate) metrics: KvMetrics,
    pub(crate) lock_waits: Arc<LockWaits>,
    pub(crate) latches: Arc<Latches>,
    spans: SpanLocks,
    in_flight: InFlight,
    pub(crate) responses: Arc<ResponseBudget>,
    /// Raw values with an end that clients have written here.
    mortal_values: AtomicU64,
    /// Puts and deletions that were proposed here.
    pub written_rows: AtomicU64,
    pub(crate) max_ts: Arc<MaxTs>,
    pub(crate) questions: Arc<ReadIndexBatcher>,
    /// Transactions whose clients have died and that are being finished.
    pub(crate) finishing: Mutex<BTreeSet<Timestamp>>,
}

/// A snapshot that belongs to the range of a request.
pub(crate) struct RangeSnapshot<'h> {
    pub(crate) view: View<'h>,
    pub(crate) range: &'h RangeDescriptor,
    /// Below this, versions may be missing.
    pub(crate) safe_point: Timestamp,
    /// Where a write that decides about a commit may commit at the earliest; zero for all others.
    pub(crate) commit_ts: Timestamp,
}

/// What a write takes before it is evaluated.
pub enum Locking {
    /// Nothing: it overwrites without looking.
    Nothing,
    /// Latches of the raw API.
    RawKeys(Vec<u64>),
    /// Latches of transactions.
    TxnKeys(Vec<u64>),
    /// The same for a write that decides when these keys (plain) are committed: not below the timestamp, nor
    /// at or below any snapshot that was read.
    Deciding(Vec<Bytes>, Timestamp),
    /// Everything transactional of the range.
    Span,
}

/// When a write is proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// At once: its client waits.
    Now,
    /// With others, or after a while: its client has all that it wants. Whoever waits for its latches hurries it.
    Soon,
}

/// What a write holds until its fate is known.
#[derive(Default)]
pub(crate) struct LatchGuard {
    /// Before the latches: behind them another thread may begin the next decision on these keys, which this one would
    /// take away with it.
    _decision: Option<MemoryLock>,
    _keys: Option<HeldLatches>,
    _shared: Option<OwnedRwLockReadGuard<()>>,
    _exclusive: Option<OwnedRwLockWriteGuard<()>>,
    /// After the latches: whoever waits for a lock that is gone has to find them open.
    _release: Option<Release>,
}

impl LatchGuard {
    fn is_empty(&self) -> bool {
        self._keys.is_none() && self._shared.is_none() && self._exclusive.is_none()
    }

    /// True if somebody waits for it to be dropped.
    fn has_waiters(&self) -> bool {
        // Nobody gets in any more once somebody waits to be alone in the range.
        let is_full = |span: &OwnedRwLockReadGuard<()>| {
            OwnedRwLockReadGuard::rwlock(span).try_read().is_err()
        };
        self._keys.as_ref().is_some_and(HeldLatches::has_waiters)
            || self._shared.as_ref().is_some_and(is_full)
    }

    /// Where the write may commit, as long as this replica leads as it did when that was decided.
    fn commit_ts(&self, token: WriteToken) -> Option<Timestamp> {
        match &self._decision {
            None => Some(Timestamp::ZERO),
            Some(memory_lock) if memory_lock.term_version == Some(term_version(token)) => {
                Some(memory_lock.commit_ts)
            }
            Some(_) => None,
        }
    }
}

/// What a command came to before it is proposed.
struct Evaluated<A> {
    target: Target,
    token: WriteToken,
    hold: LatchGuard,
    /// What to write, which may be nothing, and what to answer then.
    outcome: Result<(WriteBatch, A), Failure>,
}

/// What a token was given under.
fn term_version(token: WriteToken) -> TermVersion {
    (token.term(), token.epoch().version)
}

/// Commands under way, and the bytes that they have brought.
#[derive(Default)]
struct InFlight {
    commands: AtomicUsize,
    bytes: AtomicUsize,
}

/// A place among the commands in flight.
struct Place<'c> {
    among: &'c InFlight,
    bytes: usize,
}

impl<'c> Place<'c> {
    fn take(among: &'c InFlight, bytes: usize) -> Self {
        among.commands.fetch_add(1, Ordering::Relaxed);
        among.bytes.fetch_add(bytes, Ordering::Relaxed);
        Self { among, bytes }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.among.commands.fetch_sub(1, Ordering::Relaxed);
        self.among.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Scheduler {
    pub(crate) fn new(parts: KvParts) -> Arc<Self> {
        let (ranges, runtime) = (parts.ranges.clone(), parts.runtime.clone());
        Arc::new(Self {
            responses: ResponseBudget::new(
                parts.limits.clone(),
                runtime.clone(),
                parts.metrics.clone(),
            ),
            questions: ReadIndexBatcher::new(
                ranges,
                runtime,
                parts.metrics.index_questions.clone(),
            ),
            latches: Latches::new(parts.limits.latch_waiters_max),
            store: parts.store,
            cluster: parts.cluster,
            multi: parts.multi,
            runtime: parts.runtime,
            clock: parts.clock,
            ranges: parts.ranges,
            lock_waits: parts.lock_waits,
            limits: parts.limits,
            metrics: parts.metrics,
            spans: SpanLocks::default(),
            in_flight: InFlight::default(),
            mortal_values: AtomicU64::new(0),
            written_rows: AtomicU64::new(0),
            max_ts: Arc::default(),
            finishing: Mutex::default(),
        })
    }

    /// Serves one command, if there is room for it.
    pub(crate) async fn serve<C: Command>(
        self: &Arc<Self>,
        command: C,
        dialect: Dialect,
    ) -> Result<C::Response, Failure> {
        let started = self.runtime.now();
        let outcome = match self.check_in_flight() {
            Ok(()) => {
                let _place = Place::take(&self.in_flight, command.weight());
                match self.ignored_leader(command.context(), dialect) {
                    Some(leader) => Box::pin(self.serve_for(leader, command)).await,
                    None => command.run(self, dialect).await,
                }
            }
            Err(failure) => Err(failure),
        };
        let took = self.runtime.now().saturating_sub(started);
        self.metrics.observe(C::KIND, took, outcome.as_ref().err());
        outcome
    }

    /// As [`Scheduler::serve`], for callers who may go away at any time: a command that must finish goes on
    /// without them.
    pub async fn serve_detached<C: Command>(
        self: &Arc<Self>,
        command: C,
        dialect: Dialect,
    ) -> Result<C::Response, Failure> {
        if !command.must_finish() {
            return self.serve(command, dialect).await;
        }
        let (done, outcome) = oneshot::channel();
        let scheduler = self.clone();
        let run = async move { drop(done.send(scheduler.serve(command, dialect).await)) };
        self.runtime.spawn(Box::pin(run));
        let lost = |_| Failure::Undetermined("the node is shutting down".into());
        outcome.await.map_err(lost).flatten()
    }

    /// Whether one more command may begin. Its own size is not asked for: the largest has to get in, too, and
    /// small ones would always be there first.
    fn check_in_flight(&self) -> Result<(), Failure> {
        let (InFlight { commands, bytes }, limits) = (&self.in_flight, &self.limits);
        let count = commands.load(Ordering::Relaxed);
        if count >= limits.commands_in_flight_max || strikes(Quirk::RefuseBusy) {
            return Err(self.busy("too many commands are under way"));
        }
        match bytes.load(Ordering::Relaxed) >= limits.bytes_in_flight_max {
            true => Err(self.busy("the commands under way hold too many bytes")),
            false => self.responses.check_overdraft(),
        }
    }

    pub(crate) fn busy(&self, reason: &str) -> Failure {
        failure::busy(reason, self.limits.busy_backoff_ms)
    }

    /// The replica that a request is for.
    pub(crate) fn target(&self, context: Option<&Context>) -> Result<Target, Failure> {
        self.target_among(context, |range| self.multi.replica(range))
    }

    /// As [`Scheduler::target`], where the caller knows how to find replicas.
    pub(crate) fn target_among(
        &self,
        context: Option<&Context>,
        find: impl FnOnce(RangeId) -> Option<Arc<Replica>>,
    ) -> Result<Target, Failure> {
        let target = Target::find(context, self.store, find)?;
        if let Some(context) = context {
            checks::context(context, self.cluster)?;
        }
        Ok(target)
    }

    /// Refuses to put new data into a range whose disks have no room for it. What frees room, or ends a
    /// transaction, does not ask: there is a reserve for that. TiKV draws the line at the same place.
    pub(crate) fn check_room(
        &self,
        range: &RangeDescriptor,
        context: Option<&Context>,
    ) -> Result<(), Failure> {
        if has(Bug::FullAfterAll) {
            return Ok(());
        }
        let refused = DiskFullOpt::NotAllowedOnFull as i32;
        let from_reserve = context.is_some_and(|context| context.disk_full_opt != refused);
        Ok(self.multi.check_room(range.id, from_reserve)?)
    }

    /// Checks that a view is one of what the request was made for.
    pub(crate) fn open<'h>(
        &self,
        target: &Target,
        handle: &'h ReadHandle,
    ) -> Result<RangeSnapshot<'h>, Failure> {
        target.check(&self.multi, handle.token.term(), &handle.descriptor)?;
        let (view, range) = (View(&*handle.snapshot), &*handle.descriptor);
        let (safe_point, commit_ts) = (handle.safe_point, Timestamp::ZERO);
        Ok(RangeSnapshot { view, range, safe_point, commit_ts })
    }

    /// Refuses a timestamp that placement cannot have handed out. The newest of all stands for "no
    /// point in time" and passes.
    pub(crate) fn check_ts(&self, ts: Timestamp) -> Result<(), Failure> {
        let limit_ms = self.clock.latest_ms() + TS_AHEAD_MAX.as_millis() as u64;
        match ts == Timestamp::MAX || ts.physical_ms() <= limit_ms {
            true => Ok(()),
            false => Err(Failure::Refused(format!(
                "timestamp {ts} lies more than {} s ahead of the cluster's clock",
                TS_AHEAD_MAX.as_secs()
            ))),
        }
    }

    /// As [`Scheduler::check_ts`], for a timestamp that is written down: it has to be a point in time.
    pub(crate) fn check_written_ts(&self, ts: Timestamp) -> Result<(), Failure> {
        match ts {
            Timestamp::MAX => {
                Err(Failure::Refused("the maximum timestamp is not allowed here".into()))
            }
            ts => self.check_ts(ts),
        }
    }

    /// A linearizable view for a request that reads raw values, or locks only.
    pub(crate) async fn read(&self, target: &Target) -> Result<ReadHandle, Failure> {
        self.view(target, ReadSet::Keys(&[]), Timestamp::ZERO).await
    }

    /// A linearizable view for a snapshot read at `ts`.
    pub(crate) async fn read_at(
        &self,
        target: &Target,
        reading: ReadSet<'_>,
        ts: Timestamp,
    ) -> Result<ReadHandle, Failure> {
        self.prepare_read(target.replica.range_id(), reading, ts).await?;
        self.view(target, reading, ts).await
    }

    /// Sees to it that a view taken from now on holds all commits at or below `ts` that there will ever be.
    pub(crate) async fn prepare_read(
        &self,
        range: RangeId,
        reading: ReadSet<'_>,
        ts: Timestamp,
    ) -> Result<(), Failure> {
        self.raise_max_ts(ts).await?;
        match self.max_ts.wait(&*self.runtime, reading, ts).await {
            true => Ok(()),
            // The commit has lost its majority, and so has this replica.
            false => Err(failure::not_leader(range, None)),
        }
    }

    /// True if the time of `ts` has come beyond reasonable doubt.
    pub(crate) fn is_current(&self, ts: Timestamp) -> bool {
        let limit_ms = self.clock.now_ms() + AHEAD_UNPROVEN.as_millis() as u64;
        ts == Timestamp::MAX || ts.physical_ms() <= limit_ms
    }

    /// Notes a read at `ts`, before its snapshot is taken: commits that are decided here are above it. One in the
    /// future would carry them along, out of sight of whoever begins before then.
    pub async fn raise_max_ts(&self, ts: Timestamp) -> Result<(), Failure> {
        self.check_issued(ts).await?;
        self.max_ts.raise(ts);
        Ok(())
    }

    /// Refuses a timestamp whose time has not come. Asks placement only about one that is ahead of the local clock.
    async fn check_issued(&self, ts: Timestamp) -> Result<(), Failure> {
        self.check_ts(ts)?;
        if !self.is_current(ts) && self.ranges.tso(1).await? < ts {
            return Err(Failure::Refused(format!("timestamp {ts} lies in the future")));
        }
        Ok(())
    }

    /// Refuses a commit in the future: until then, every other write of its keys would conflict with it.
    pub(crate) async fn check_commit_ts(&self, ts: Timestamp) -> Result<(), Failure> {
        self.check_written_ts(ts)?;
        self.check_issued(ts).await
    }

    /// The TTL that a lock of `start_ts` gets if its client asks for `ttl_ms`: it ends within [`LOCK_LIFE_MAX`].
    pub(crate) fn capped_ttl_ms(&self, start_ts: Timestamp, ttl_ms: u64) -> u64 {
        let latest_ms = self.clock.now_ms() + LOCK_LIFE_MAX.as_millis() as u64;
        ttl_ms.min(latest_ms.saturating_sub(start_ts.physical_ms()))
    }

    /// Sees to it that commits that are decided here from now on are above what earlier leaders of the range have
    /// read.
    pub(crate) async fn sync_max_ts(&self, context: Option<&Context>) -> Result<(), Failure> {
        let target = self.target(context)?;
        let range = target.replica.range_id();
        let term_version = term_version(target.replica.token().await?);
        if !self.max_ts.covers(range, term_version) {
            let fresh = match has(Bug::EarlierReadsForgotten) {
                true => Timestamp::ZERO,
                // Who asks again may find placement answering.
                false => self.ranges.tso(1).await.map_err(|_| failure::not_leader(range, None))?,
            };
            self.max_ts.cover(range, term_version, fresh);
        }
        Ok(())
    }

    /// Drops what is kept for ranges that have no replica here any more.
    pub fn forget_departed_ranges(&self) {
        let is_local = |range| self.multi.replica(range).is_some();
        self.spans.retain(is_local);
        self.max_ts.retain(is_local);
    }

    /// Somebody waits for writes to `range`: none of them is to wait for company.
    fn hurry(&self, range: RangeId) {
        if let Some(replica) = self.multi.replica(range) {
            replica.hurry_proposals();
        }
    }

    /// Takes what a write needs.
    async fn hold(&self, range: RangeId, locking: Locking) -> Result<LatchGuard, Failure> {
        let mut hold = LatchGuard::default();
        let mut deciding = None;
        let span = || self.spans.of(range);
        let slots = match locking {
            Locking::Nothing => return Ok(hold),
            Locking::Span => {
                hold._exclusive = Some(Box::pin(self.alone(range, span(), SPAN_WAIT)).await?);
                return Ok(hold);
            }
            Locking::RawKeys(slots) => slots,
            Locking::TxnKeys(slots) => {
                hold._shared = Some(self.among_others(span()).await?);
                slots
            }
            Locking::Deciding(keys, at_least) => {
                hold._shared = Some(self.among_others(span()).await?);
                let slots = keys.iter().map(|key| slot(Cf::Lock, key)).collect();
                deciding = Some((keys, at_least));
                slots
            }
        };
        let slots = if has(Bug::NoLatches) { Vec::new() } else { slots };
        let held = self.latches.acquire(slots, || self.hurry(range)).await;
        let held = held.map_err(|_| self.busy("too many commands wait for latches"))?;
        if held.waited() {
            self.metrics.latch_waits.inc();
        }
        hold._keys = Some(held);
        hold._decision =
            deciding.map(|(keys, at_least)| self.max_ts.lock_keys(range, &keys, at_least));
        Ok(hold)
    }

    /// Waits until the transactional writes of `range` that are under way have had their effect, or none.
    pub async fn drain(&self, range: RangeId) -> Result<(), Failure> {
        let Some(span) = self.spans.existing(range) else { return Ok(()) };
        self.alone(range, span, DRAIN_WAIT).await.map(drop)
    }

    /// Waits until nobody is alone in the range whose span this is. Hardly ever anybody is, and then it takes no timer.
    async fn among_others(
        &self,
        span: Arc<RwLock<()>>,
    ) -> Result<OwnedRwLockReadGuard<()>, Failure> {
        if let Ok(shared) = span.clone().try_read_owned() {
            return Ok(shared);
        }
        let shared = Box::pin(self.runtime.timeout(SPAN_WAIT, span.read_owned())).await;
        shared.map_err(|_| self.busy("a range of keys is being deleted"))
    }

    /// Waits until no transactional write of `range`, whose span this is, is under way.
    async fn alone(
        &self,
        range: RangeId,
        span: Arc<RwLock<()>>,
        limit: Duration,
    ) -> Result<OwnedRwLockWriteGuard<()>, Failure> {
        let mut all = pin!(span.write_owned());
        if let Poll::Ready(all) = futures::poll!(all.as_mut()) {
            return Ok(all);
        }
        // Now that it stands in line: what is proposed from here on sees that it is waited for.
        self.hurry(range);
        let all = self.runtime.timeout(limit, all).await;
        all.map_err(|_| self.busy("other writes are under way"))
    }

    /// When a raw value ends that is written now with a time to live of `ttl_s` seconds; zero: never.
    pub(crate) fn expiry_ms(&self, ttl_s: u64) -> Option<u64> {
        let end_ms = expiry_ms(self.clock.latest_ms(), ttl_s)?;
        self.mortal_values.fetch_add(1, Ordering::Relaxed);
        Some(end_ms)
    }

    /// How many raw values with an end were written here since the process started.
    pub fn mortal_values(&self) -> u64 {
        self.mortal_values.load(Ordering::Relaxed)
    }

    /// Evaluates a write against a snapshot and proposes what comes of it. An answer that needs no
    /// write (done already, conflict, comparison failed) is a read, and is proven like one.
    pub async fn write<A>(
        self: &Arc<Self>,
        context: Option<&Context>,
        locking: Locking,
        evaluate: impl FnOnce(&RangeSnapshot<'_>) -> Result<(WriteBatch, A), Failure> + Send,
    ) -> Result<A, Failure> {
        let evaluated = self.evaluate(context, locking, evaluate).await?;
        self.conclude(evaluated, Urgency::Now).await
    }

    /// As [`Scheduler::write`], where `evaluate` says when it is to be proposed.
    pub(crate) async fn write_with_urgency<A>(
        self: &Arc<Self>,
        context: Option<&Context>,
        locking: Locking,
        evaluate: impl FnOnce(&RangeSnapshot<'_>) -> Result<(WriteBatch, (A, Urgency)), Failure> + Send,
    ) -> Result<A, Failure> {
        let evaluated = self.evaluate(context, locking, evaluate).await?;
        let when = evaluated.outcome.as_ref().map_or(Urgency::Now, |(_, (_, when))| *when);
        self.conclude(evaluated, when).await.map(|(response, _)| response)
    }

    async fn conclude<A>(
        self: &Arc<Self>,
        evaluated: Evaluated<A>,
        when: Urgency,
    ) -> Result<A, Failure> {
        let Evaluated { target, token, hold, outcome } = evaluated;
        match outcome {
            Ok((batch, response)) if !batch.is_empty() => {
                self.propose(&target, token, batch, hold, when).await?;
                Ok(response)
            }
            Err(failure @ Failure::Region(_)) => Err(failure),
            outcome => {
                self.prove(&target, token).await?;
                outcome.map(|(_, response)| response)
            }
        }
    }

    /// As [`Scheduler::write`], but answers before the write is replicated, and so before anybody knows that it will be.
    /// For what its owner has checked before anything rests on it.
    pub(crate) async fn write_pipelined<A>(
        self: &Arc<Self>,
        context: Option<&Context>,
        locking: Locking,
        evaluate: impl FnOnce(&RangeSnapshot<'_>) -> Result<(WriteBatch, A), Failure> + Send,
    ) -> Result<A, Failure> {
        let Evaluated { target, token, hold, outcome } =
            self.evaluate(context, locking, evaluate).await?;
        if matches!(outcome, Err(Failure::Region(_))) {
            return outcome.map(|(_, response)| response);
        }
        self.prove(&target, token).await?;
        let (batch, response) = outcome?;
        if !batch.is_empty() {
            let scheduler = self.clone();
            let mut write = Box::pin(async move {
                let _place = Place::take(&scheduler.in_flight, batch.size_bytes());
                scheduler.propose(&target, token, batch, hold, Urgency::Now).await
            });
            // By then it is queued, or refused for want of room: that is no answer to get wrong.
            match futures::poll!(write.as_mut()) {
                Poll::Ready(outcome) => outcome?,
                Poll::Pending => self.runtime.spawn(Box::pin(async move {
                    if let Err(failure) = write.await {
                        tracing::debug!(?failure, "a write that was answered is lost");
                    }
                })),
            }
        }
        Ok(response)
    }

    async fn evaluate<A>(
        &self,
        context: Option<&Context>,
        locking: Locking,
        evaluate: impl FnOnce(&RangeSnapshot<'_>) -> Result<(WriteBatch, A), Failure> + Send,
    ) -> Result<Evaluated<A>, Failure> {
        let target = self.target(context)?;
        let hold = self.hold(target.replica.range_id(), locking).await?;
        let handle = target.replica.evaluate().await?;
        let token = handle.token;
        let outcome = self.open(&target, &handle).and_then(|at| match hold.commit_ts(token) {
            Some(commit_ts) => evaluate(&RangeSnapshot { commit_ts, ..at }),
            None => Err(failure::not_leader(target.replica.range_id(), None)),
        });
        // A snapshot holds back compaction: not for as long as a round takes.
        drop(handle);
        Ok(Evaluated { target, token, hold, outcome })
    }

    /// Proposes a write that hangs on nothing but the bounds of the range.
    pub(crate) async fn write_blind(
        self: &Arc<Self>,
        context: Option<&Context>,
        locking: Locking,
        build: impl FnOnce(&RangeDescriptor) -> Result<WriteBatch, Failure> + Send,
    ) -> Result<(), Failure> {
        let target = self.target(context)?;
        let hold = self.hold(target.replica.range_id(), locking).await?;
        let token = target.replica.token().await?;
        let range = target.replica.descriptor();
        target.check(&self.multi, token.term(), &range)?;
        // The write takes effect only under the token's epoch, so that the bounds checked here are
        // those that hold then.
        target.check_version(&self.multi, token.epoch())?;
        let batch = build(&range)?;
        match batch.is_empty() {
            true => self.prove(&target, token).await,
            false => self.propose(&target, token, batch, hold, Urgency::Now).await,
        }
    }

    async fn propose(
        self: &Arc<Self>,
        target: &Target,
        token: WriteToken,
        batch: WriteBatch,
        mut hold: LatchGuard,
        when: Urgency,
    ) -> Result<(), Failure> {
        self.metrics.proposals.inc();
        self.written_rows.fetch_add(batch.mutations.len() as u64, Ordering::Relaxed);
        target.replica.load().count(batch.size_bytes(), || load::written(&batch));
        hold._release = self.lock_waits.released(target.replica.range_id(), &batch);
        hold_up(Quirk::HeldWrite, &*self.runtime).await;
        let proposed = match when {
            // Nor does anybody wait for one of its locks to go.
            Urgency::Soon if hold._release.is_none() => {
                target.replica.propose_lazily(&token, batch, || hold.has_waiters()).await
            }
            Urgency::Now | Urgency::Soon => target.replica.propose(&token, batch).await,
        };
        match proposed {
            Ok(_) if has(Bug::FullAfterAll) => {
                Ok(self.multi.check_room(target.replica.range_id(), false)?)
            }
            Ok(_) => Ok(()),
            Err(RaftError::EpochChanged { .. }) => Err(target.epoch_not_match(&self.multi)),
            Err(error) => {
                let failure = Failure::of_proposal(error);
                let open = matches!(failure, Failure::Undetermined(_));
                if open && !hold.is_empty() && !has(Bug::LatchesLetGo) {
                    let settling = settle(self.clone(), target.replica.clone(), token, hold);
                    self.runtime.spawn(Box::pin(settling));
                }
                Err(failure)
            }
        }
    }

    /// Proves that what was read under `token` was the state of the range at that time: this replica
    /// still leads in the same term, over the same bounds.
    async fn prove(&self, target: &Target, token: WriteToken) -> Result<(), Failure> {
        if has(Bug::RefusalUnproven) {
            return Ok(());
        }
        let now = target.replica.read().await?.token;
        if now.term() != token.term() {
            return Err(failure::not_leader(target.replica.range_id(), None));
        }
        target.check_version(&self.multi, now.epoch())
    }
}

#[cfg(test)]
impl Scheduler {
    /// What the commands under way hold.
    pub(crate) fn bytes_in_flight(&self) -> usize {
        self.in_flight.bytes.load(Ordering::Relaxed)
    }

    /// Holds the raw latch of `key`, as a slow command would.
    pub(crate) async fn latch_for_test(&self, key: &[u8]) -> LatchGuard {
        let slot = slot(Cf::Raw, key);
        self.hold(RangeId(0), Locking::RawKeys(vec![slot])).await.unwrap()
    }

    /// Keeps deletions of spans out of `range`, as a slow transactional write would.
    pub(crate) async fn write_for_test(&self, range: RangeId) -> LatchGuard {
        self.hold(range, Locking::TxnKeys(Vec::new())).await.unwrap()
    }
}

/// Holds the latches of a write whose outcome was given up until it is decided after all.
///
/// The entry may still sit in the log of this leader, ahead of everything that it proposes later. So
/// the fate is known once a later proposal of the same term has one, or once the term is over: a
/// later leadership of this replica serves only once its whole log is applied.
async fn settle(
    scheduler: Arc<Scheduler>,
    replica: Arc<Replica>,
    token: WriteToken,
    hold: LatchGuard,
) {
    let _place = Place::take(&scheduler.in_flight, 0);
    loop {
        let decided = match replica.propose(&token, WriteBatch::new()).await {
            Ok(_) => true,
            Err(RaftError::NotLeader { .. }) => {
                let view = replica.leader();
                !view.is_self || view.term != token.term()
            }
            Err(
                RaftError::EpochChanged { .. }
                | RaftError::RangeNotFound { .. }
                | RaftError::Shutdown,
            ) => true,
            Err(_) => false,
        };
        if decided {
            break;
        }
        scheduler.runtime.sleep(SETTLE_PAUSE).await;
    }
    drop(hold);
}
