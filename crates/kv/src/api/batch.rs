//! Dispatches the commands of one `BatchCommands` message.
//!
//! ```text
//!  request message --> for each command: --> point read, lease valid --> served inline
//!                                        \-> anything else -----------> runs concurrently with the others
//! ```
//!
//! The inline reads of one message share one snapshot for each range. That is linearizable: all of them arrived before
//! the snapshot was taken, and none is served before the lease was checked.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_multiraft::{ReadHandle, Replica};
use cribwork_proto::bounds::BoundsView;
use cribwork_proto::kvrpcpb::{Context, LockInfo};
use cribwork_proto::kvrpcpb::{GetHealthFeedbackResponse, HealthFeedback};
use cribwork_proto::tikvpb::BatchCommandsEmptyResponse;
use cribwork_proto::tikvpb::batch_commands_request::request::Cmd;
use cribwork_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use cribwork_rpc::admission::Lane;
use cribwork_rpc::dialect::Dialect;
use cribwork_types::quirk::{Quirk, at_work, fires};
use cribwork_types::{BoxFuture, RangeId, Timestamp, mutant};

use crate::concurrency::max_ts::ReadSet;
use crate::request::call::Call;
use crate::request::carried::{
    CheckRequest, ReserveRequest, WaitRequest, checked_keys, has_waiter,
};
use crate::request::checks::unsupported;
use crate::request::failure::Failure;
use crate::request::keyspace::show;
use crate::request::lock_hints::LockHints;
use crate::request::one_shot::OneShotRequest;
use crate::request::origin::Origin;
use crate::request::response::{KvResponse, failed_in_batch, memory};
use crate::scheduler::Scheduler;
use crate::scheduler::admission::lane_of;
use crate::scheduler::authorization::{charge, conclude};
use crate::scheduler::command::{Command, PointRead};
use crate::scheduler::commit_wait::keys_of;
use crate::scheduler::disk_reads::StepKind;
use crate::scheduler::keyspaces::needs_no_list;
use crate::trace::{Begun, StageTimes};
use cribwork_proto::kvrpcpb::BatchGetRequest;

/// Bytes that one message may read inline. Further reads run as ordinary commands, which yield to other tasks.
const INLINE_BYTES_MAX: usize = 1 << 20;

/// A response and the memory that it takes.
pub(crate) struct SizedReply {
    /// `None` fails the command as an RPC.
    pub(crate) reply: Option<Reply>,
    pub(crate) bytes: usize,
}

impl SizedReply {
    /// A response that holds no data.
    pub(crate) fn light(reply: Option<Reply>) -> Self {
        Self { reply, bytes: 0 }
    }
}

/// A command that is not served inline.
pub(crate) type Run = BoxFuture<SizedReply>;

fn sized_reply<C: Call>(
    outcome: Result<C::Response, Failure>,
    dialect: Dialect,
    wrap: fn(C::Response) -> Reply,
) -> SizedReply {
    match outcome {
        Ok(mut response) => {
            let bytes = memory(response.weight(), response.rows().map_or(0, |rows| rows.len()));
            SizedReply { reply: Some(wrap(response)), bytes }
        }
        Err(failure) => SizedReply::light(failed_in_batch(C::KIND, dialect, failure).map(wrap)),
    }
}

/// The snapshots that the reads of one message share.
#[derive(Default)]
pub(crate) struct Snapshots {
    known: Vec<(RangeId, Arc<Replica>, Option<ReadHandle>)>,
    last: usize,
}

impl Snapshots {
    /// The index of a range in `known`.
    fn position(&mut self, range: RangeId) -> Option<usize> {
        let is = |view: &(RangeId, _, _)| view.0 == range;
        if !self.known.get(self.last).is_some_and(is) {
            self.last = self.known.iter().position(is)?;
        }
        Some(self.last)
    }

    fn replica(&mut self, scheduler: &Scheduler, range: RangeId) -> Option<Arc<Replica>> {
        if let Some(at) = self.position(range) {
            return Some(self.known[at].1.clone());
        }
        let replica = scheduler.multi.replica(range)?;
        self.last = self.known.len();
        // An inline read cannot be paused, so this buggify site sends reads down the slow path.
        let view = if at_work(Quirk::HeldRead) { None } else { replica.try_read() };
        self.known.push((range, replica.clone(), view));
        Some(replica)
    }

    /// The range's snapshot, or `None` if this replica holds no valid leader lease.
    fn handle(&mut self, range: RangeId) -> Option<&ReadHandle> {
        let at = self.position(range)?;
        self.known[at].2.as_ref()
    }
}

/// Dispatches the commands of one message.
pub(crate) struct Dispatcher<'c> {
    scheduler: &'c Arc<Scheduler>,
    origin: Origin,
    snapshots: Snapshots,
    /// Bytes of the responses that were read inline.
    inline_bytes: usize,
    /// The reads that were served inline.
    inline_reads: u64,
    /// Commands that may still be started. Inline reads do not count.
    room: usize,
    /// Commands that end transactions and may still be started when there is no room.
    ending_room: usize,
    /// The caller may drop a command's future before it completes.
    detached: bool,
    /// Timestamps at which reads cannot be served inline, because of an in-memory lock or because the timestamp has to
    /// be checked with the placement driver. Computed before any snapshot is taken, since a commit that completes later
    /// may be missing from the snapshot.
    blocked: BTreeSet<Timestamp>,
    /// The message contains commits, which may remove the locks that its reads find.
    commits: bool,
}

impl<'c> Dispatcher<'c> {
    /// A dispatcher for `cmds`, of which at most `room` may run concurrently.
    pub(crate) fn new<'m>(
        scheduler: &'c Arc<Scheduler>,
        origin: Origin,
        room: usize,
        cmds: impl Iterator<Item = &'m Cmd> + Clone,
    ) -> Self {
        let commits = cmds.clone().any(|cmd| matches!(cmd, Cmd::Commit(_)));
        // Raise `max_ts` before any snapshot is taken, so that later commits are above all these reads.
        let reads = cmds.filter_map(snapshot_read);
        let past = |ts: &Timestamp| *ts != Timestamp::MAX && scheduler.is_reached(*ts);
        let newest = reads.clone().map(|(ts, _)| ts).filter(past).max();
        scheduler.max_ts.raise(newest.unwrap_or_default());
        let is_unchecked = |ts| ts != Timestamp::MAX && Some(ts) > newest;
        let blocked = reads.filter(|(ts, keys)| {
            is_unchecked(*ts) || scheduler.max_ts.is_blocked(ReadSet::Keys(keys), *ts)
        });
        let blocked = blocked.map(|(ts, _)| ts).collect();
        let snapshots = Snapshots::default();
        Self {
            scheduler,
            origin,
            snapshots,
            inline_bytes: 0,
            inline_reads: 0,
            room,
            ending_room: scheduler.limits.stream_commands_max,
            detached: false,
            blocked,
            commits,
        }
    }

    /// A dispatcher for one command of an in-process client, whose future may be dropped at any time.
    pub(crate) fn detached(scheduler: &'c Arc<Scheduler>, cmd: &Cmd) -> Self {
        Self { detached: true, ..Self::new(scheduler, Origin::local(), 1, std::iter::once(cmd)) }
    }

    /// Adds the inline reads of the whole message to the usage of its sender.
    pub(crate) fn finish(self) {
        if self.inline_reads > 0 {
            self.origin.requester.sender.count(self.inline_reads, self.inline_bytes);
        }
    }

    /// True if a read that has met `locks` may succeed after a wait: for a write in flight, or for a primary.
    fn may_get_past(
        &self,
        locks: &[&LockInfo],
        hints: &LockHints,
        context: Option<&Context>,
    ) -> bool {
        !locks.is_empty()
            && (self.commits
                || self.scheduler.is_being_written(&keys_of(locks))
                || locks.iter().any(|lock| hints.is_open(context, lock)))
    }

    /// Serves a read inline. Returns `None` if the read would have to wait.
    fn read_now<R: PointRead>(&mut self, request: &R) -> Option<Result<R::Response, Failure>> {
        if !request.is_small()
            || self.inline_bytes > INLINE_BYTES_MAX
            || self.blocked.contains(&request.ts())
            || !self.scheduler.is_plausible(request.ts())
        {
            return None;
        }
        let started = self.scheduler.runtime.now();
        let (scheduler, snapshots) = (self.scheduler, &mut self.snapshots);
        let tenant = self.origin.tenant.as_ref();
        let checked = tenant.filter(|_| !mutant!("inline-read-unauthorized"));
        let authorized = checked.map_or(Ok(()), |it| scheduler.authorize(request, it, started));
        let target = authorized.and_then(|()| {
            scheduler.target_among(request.context(), |range| snapshots.replica(scheduler, range))
        });
        let is_admitted = target.is_ok();
        let hints = LockHints::of(&self.origin);
        let mut outcome = match target {
            Ok(target) => {
                let handle = snapshots.handle(target.replica.range_id())?;
                let snapshot = scheduler.open(&target, handle);
                let now_ms = scheduler.clock.now_ms();
                let step = match snapshot {
                    Ok(snapshot) => scheduler
                        .disk
                        .try_step(StepKind::Get, || request.read(&snapshot, &hints, now_ms, 0))?,
                    Err(failure) => Err(failure),
                };
                if let Ok(step) = &step {
                    let bytes = step.response.weight();
                    self.inline_bytes += bytes;
                    if step.next.is_some()
                        || request.needs_time(&step.response)
                        || !scheduler.admission.responses().admits(bytes, bytes)
                    {
                        return None;
                    }
                }
                let outcome = step.map(|step| step.response);
                // The key may be one that a covering region relays.
                if outcome.as_ref().is_err_and(Failure::is_outside_range)
                    || self.may_get_past(&R::locks(&outcome), &hints, request.context())
                {
                    return None;
                }
                outcome.inspect(|response| {
                    target.replica.load().count(response.weight(), || request.touched());
                })
            }
            Err(failure) => Err(failure),
        };
        if let Err(failure) = &mut outcome {
            failure.show(BoundsView::of_context(request.context()));
        }
        let took = scheduler.runtime.now().saturating_sub(started);
        if let Some(tenant) = tenant.filter(|_| is_admitted) {
            charge(request, tenant, started);
            conclude(&mut outcome, tenant, started);
        }
        self.inline_reads += 1;
        scheduler.metrics.inline_reads.inc();
        scheduler.metrics.observe(R::KIND, took, outcome.as_ref().err());
        if scheduler.tracer.wants(started, took, request.txn_ts(), None) {
            let begun = Begun::of(request, &self.origin);
            scheduler.tracer.record(&begun, tenant, &mut outcome, took, StageTimes::default());
        }
        Some(outcome)
    }

    fn read<R: PointRead + Command>(
        &mut self,
        mut request: R,
        wrap: fn(R::Response) -> Reply,
        done: impl FnOnce(SizedReply),
    ) -> Option<Run> {
        let prefix = self.scheduler.admitted_prefix(&mut request);
        if prefix.is_none() && !needs_no_list(&mut request) {
            return self.run(request, wrap, done);
        }
        self.origin.set_scope(request.context());
        match self.read_now(&request) {
            Some(mut outcome) => {
                if let Some(prefix) = prefix {
                    show(&mut outcome, prefix);
                }
                done(sized_reply::<R>(outcome, self.origin.dialect, wrap));
                None
            }
            None => self.run(request, wrap, done),
        }
    }

    fn run<C: Command>(
        &mut self,
        command: C,
        wrap: fn(C::Response) -> Reply,
        done: impl FnOnce(SizedReply),
    ) -> Option<Run> {
        let is_extra = self.room == 0 && lane_of(&command) == Lane::Ending;
        let room = if is_extra { &mut self.ending_room } else { &mut self.room };
        if *room == 0 {
            let failure = self.scheduler.busy("too many commands are in flight on this stream");
            self.scheduler.metrics.observe(C::KIND, Duration::ZERO, Some(&failure));
            done(sized_reply::<C>(Err(failure), self.origin.dialect, wrap));
            return None;
        }
        *room -= 1;
        let (scheduler, detached) = (self.scheduler.clone(), self.detached);
        let (dialect, origin) = (self.origin.dialect, self.origin.clone());
        Some(Box::pin(async move {
            let outcome = match detached {
                true => scheduler.serve_detached(command, origin).await,
                false => scheduler.serve(command, origin).await,
            };
            sized_reply::<C>(outcome, dialect, wrap)
        }))
    }

    /// A poll only waits, and reads no key. So it is not admitted, and does not count as a slow request.
    fn poll(&mut self, request: BatchGetRequest, done: impl FnOnce(SizedReply)) -> Option<Run> {
        let (scheduler, dialect) = (self.scheduler.clone(), self.origin.dialect);
        let reply = move |outcome| sized_reply::<WaitRequest>(outcome, dialect, Reply::BatchGet);
        if self.room == 0 {
            done(reply(Err(scheduler.busy("too many commands are in flight on this stream"))));
            return None;
        }
        self.room -= 1;
        let poll = *request.poll.unwrap_or_default();
        Some(Box::pin(
            async move { reply(Ok(crate::commands::wait::poll(&scheduler, poll).await)) },
        ))
    }

    /// Starts one command: passes its response to `done`, or returns the future that runs it.
    pub(crate) fn start(&mut self, cmd: Cmd, done: impl FnOnce(SizedReply)) -> Option<Run> {
        match cmd {
            Cmd::RawGet(request) => self.read(request, Reply::RawGet, done),
            Cmd::Get(request) => self.read(request, Reply::Get, done),
            Cmd::RawBatchGet(request) => self.read(request, Reply::RawBatchGet, done),
            Cmd::BatchGet(request) if request.poll.is_some() => self.poll(request, done),
            Cmd::BatchGet(request) if has_waiter(&request) => {
                self.run(WaitRequest(request), Reply::BatchGet, done)
            }
            Cmd::BatchGet(request) if request.check.is_some() && !fires("older-store", 12) => {
                self.read(CheckRequest(request), Reply::BatchGet, done)
            }
            Cmd::BatchGet(request) if request.reservation.is_some() => {
                self.run(ReserveRequest(request), Reply::BatchGet, done)
            }
            Cmd::BatchGet(request) => self.read(request, Reply::BatchGet, done),
            Cmd::Scan(request) => self.run(request, Reply::Scan, done),
            Cmd::RawScan(request) => self.run(request, Reply::RawScan, done),
            Cmd::RawBatchScan(request) => self.run(request, Reply::RawBatchScan, done),
            Cmd::RawPut(request) => self.run(request, Reply::RawPut, done),
            Cmd::RawBatchPut(request) => self.run(request, Reply::RawBatchPut, done),
            Cmd::RawDelete(request) => self.run(request, Reply::RawDelete, done),
            Cmd::RawBatchDelete(request) => self.run(request, Reply::RawBatchDelete, done),
            Cmd::RawDeleteRange(request) => self.run(request, Reply::RawDeleteRange, done),
            Cmd::Prewrite(request) if request.one_shot.is_some() => {
                self.run(OneShotRequest(request), Reply::Prewrite, done)
            }
            Cmd::Prewrite(request) => self.run(request, Reply::Prewrite, done),
            Cmd::PessimisticLock(request) => self.run(request, Reply::PessimisticLock, done),
            Cmd::PessimisticRollback(request) => {
                self.run(request, Reply::PessimisticRollback, done)
            }
            Cmd::Commit(request) => self.run(request, Reply::Commit, done),
            Cmd::Cleanup(request) => self.run(request, Reply::Cleanup, done),
            Cmd::BatchRollback(request) => self.run(request, Reply::BatchRollback, done),
            Cmd::CheckTxnStatus(request) => self.run(request, Reply::CheckTxnStatus, done),
            Cmd::CheckSecondaryLocks(request) => {
                self.run(request, Reply::CheckSecondaryLocks, done)
            }
            Cmd::TxnHeartBeat(request) => self.run(request, Reply::TxnHeartBeat, done),
            Cmd::ScanLock(request) => self.run(request, Reply::ScanLock, done),
            Cmd::ResolveLock(request) => self.run(request, Reply::ResolveLock, done),
            Cmd::DeleteRange(request) => self.run(request, Reply::DeleteRange, done),
            Cmd::Gc(_) => not_supported("KvGC", Reply::Gc, done),
            Cmd::RawCoprocessor(_) => not_supported("RawCoprocessor", Reply::RawCoprocessor, done),
            Cmd::Flush(_) => not_supported("a pipelined transaction", Reply::Flush, done),
            Cmd::BufferBatchGet(_) => {
                not_supported("a pipelined transaction", Reply::BufferBatchGet, done)
            }
            Cmd::BroadcastTxnStatus(_) => {
                respond_now(Reply::BroadcastTxnStatus(Default::default()), done)
            }
            Cmd::GetHealthFeedback(_) => {
                respond_now(Reply::GetHealthFeedback(health(self.scheduler)), done)
            }
            Cmd::Empty(probe) => respond_now(
                Reply::Empty(BatchCommandsEmptyResponse { test_id: probe.test_id }),
                done,
            ),
        }
    }
}

/// Always reports "not slow": the placement driver moves leaders off a slow store, so clients need not avoid it.
fn health(scheduler: &Scheduler) -> GetHealthFeedbackResponse {
    let (store_id, feedback_seq_no) = (scheduler.store.get(), scheduler.clock.now_ms());
    let feedback = HealthFeedback { store_id, feedback_seq_no, slow_score: 1 };
    GetHealthFeedbackResponse { health_feedback: Some(feedback), region_error: None }
}

fn respond_now(reply: Reply, done: impl FnOnce(SizedReply)) -> Option<Run> {
    done(SizedReply::light(Some(reply)));
    None
}

/// Responds to a command that this server does not support.
fn not_supported<A: KvResponse>(
    call: &str,
    wrap: fn(A) -> Reply,
    done: impl FnOnce(SizedReply),
) -> Option<Run> {
    respond_now(wrap(unsupported(call).unwrap_or_else(A::of)), done)
}

/// The timestamp and keys of a snapshot read that may be served inline.
fn snapshot_read(cmd: &Cmd) -> Option<(Timestamp, &[Bytes])> {
    match cmd {
        Cmd::Get(request) => Some((request.ts(), request.keys())),
        Cmd::BatchGet(request) if request.check.is_some() => {
            let keys = if mutant!("check-passes-commits") { &[] } else { checked_keys(request) };
            (!mutant!("refresh-unnoted")).then_some((request.ts(), keys))
        }
        Cmd::BatchGet(request) => Some((request.ts(), request.keys())),
        _ => None,
    }
}
