//! Starts the commands of one batch message.
//!
//! ```text
//!  request message --> for each command: --> point read, lease held --> answered on the spot
//!                                        \-> anything else ----------> runs among the others
//! ```
//!
//! Reads of one message share a snapshot: all of them came before it was taken, and none is answered
//! before it was checked.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_multiraft::{ReadHandle, Replica};
use cribwork_proto::kvrpcpb::{GetHealthFeedbackResponse, HealthFeedback};
use cribwork_proto::tikvpb::BatchCommandsEmptyResponse;
use cribwork_proto::tikvpb::batch_commands_request::request::Cmd;
use cribwork_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{BoxFuture, RangeId, Timestamp};

use crate::answer::{Answer, failed_in_batch, memory};
use crate::call::{Call, Command, PointRead};
use crate::checks::unsupported;
use crate::core::Core;
use crate::failure::Failure;
use crate::max_ts::Reading;
use cribwork_rpc::dialect::Dialect;

/// Bytes of answers that are read on the spot for one message. Further reads run among the other commands, which lets
/// other tasks in.
const INLINE_BYTES_MAX: usize = 1 << 20;

/// An answer and the memory that it takes.
pub(crate) struct Weighed {
    /// `None` fails the command as an RPC.
    pub(crate) reply: Option<Reply>,
    pub(crate) bytes: usize,
}

impl Weighed {
    /// An answer that holds no data.
    pub(crate) fn light(reply: Option<Reply>) -> Self {
        Self { reply, bytes: 0 }
    }
}

/// A command that is not answered on the spot.
pub(crate) type Run = BoxFuture<Weighed>;

fn weighed<C: Call>(
    outcome: Result<C::Answer, Failure>,
    dialect: Dialect,
    wrap: fn(C::Answer) -> Reply,
) -> Weighed {
    match outcome {
        Ok(mut answer) => {
            let bytes = memory(answer.weight(), answer.rows().map_or(0, |rows| rows.len()));
            Weighed { reply: Some(wrap(answer)), bytes }
        }
        Err(failure) => Weighed::light(failed_in_batch(C::KIND, dialect, failure).map(wrap)),
    }
}

/// Views that the reads of one message share.
#[derive(Default)]
pub(crate) struct Views {
    known: Vec<(RangeId, Arc<Replica>, Option<ReadHandle>)>,
    last: usize,
}

impl Views {
    /// The place of a range among the views, if it is known.
    fn position(&mut self, range: RangeId) -> Option<usize> {
        let is = |view: &(RangeId, _, _)| view.0 == range;
        if !self.known.get(self.last).is_some_and(is) {
            self.last = self.known.iter().position(is)?;
        }
        Some(self.last)
    }

    fn replica(&mut self, core: &Core, range: RangeId) -> Option<Arc<Replica>> {
        if let Some(at) = self.position(range) {
            return Some(self.known[at].1.clone());
        }
        let replica = core.multi.replica(range)?;
        self.last = self.known.len();
        // What is read on the spot cannot stand still in between.
        let view = if at_work(Quirk::HeldRead) { None } else { replica.try_read() };
        self.known.push((range, replica.clone(), view));
        Some(replica)
    }

    /// The range's view; none if its lease does not hold.
    fn handle(&mut self, range: RangeId) -> Option<&ReadHandle> {
        let at = self.position(range)?;
        self.known[at].2.as_ref()
    }
}

/// Starts commands of one message.
pub(crate) struct Starter<'c> {
    core: &'c Arc<Core>,
    dialect: Dialect,
    views: Views,
    /// Bytes of the answers that were read on the spot.
    inline_bytes: usize,
    /// Commands that may still be started; reads on the spot do not count.
    room: usize,
    /// Whoever runs the commands may drop them half-way.
    detached: bool,
    /// Snapshots of which a read has to wait, for a commit or for a look at the time. Known before any view is taken: a
    /// commit that ends later may be missing in it.
    blocked: BTreeSet<Timestamp>,
    /// The message has commits in it, which may be what the locks that its reads meet wait for.
    commits: bool,
}

impl<'c> Starter<'c> {
    /// For the commands in `cmds`, of which `room` may run at once.
    pub(crate) fn new<'m>(
        core: &'c Arc<Core>,
        dialect: Dialect,
        room: usize,
        cmds: impl Iterator<Item = &'m Cmd> + Clone,
    ) -> Self {
        let commits = cmds.clone().any(|cmd| matches!(cmd, Cmd::Commit(_)));
        // Before any snapshot is taken: what commits from now on is above all these reads.
        let reads = cmds.filter_map(snapshot_read);
        let past = |ts: &Timestamp| *ts != Timestamp::MAX && core.is_current(*ts);
        let newest = reads.clone().map(|(ts, _)| ts).filter(past).max();
        core.max_ts.raise(newest.unwrap_or_default());
        let is_unnoted = |ts| ts != Timestamp::MAX && Some(ts) > newest;
        let blocked = reads.filter(|(ts, keys)| {
            is_unnoted(*ts) || core.max_ts.is_blocked(Reading::Keys(keys), *ts)
        });
        let blocked = blocked.map(|(ts, _)| ts).collect();
        let views = Views::default();
        Self { core, dialect, views, inline_bytes: 0, room, detached: false, blocked, commits }
    }

    /// For one command of a client in this process, whose future may be dropped at any time.
    pub(crate) fn detached(core: &'c Arc<Core>, cmd: &Cmd) -> Self {
        Self { detached: true, ..Self::new(core, Dialect::Cribwork, 1, std::iter::once(cmd)) }
    }

    /// None if it has to wait for something.
    fn read_now<R: PointRead>(&mut self, request: &R) -> Option<Result<R::Answer, Failure>> {
        if !request.is_small()
            || self.inline_bytes > INLINE_BYTES_MAX
            || self.blocked.contains(&request.ts())
        {
            return None;
        }
        let started = self.core.runtime.now();
        let (core, views) = (self.core, &mut self.views);
        let target = core.target_among(request.context(), |range| views.replica(core, range));
        let outcome = match target {
            Ok(target) => {
                let handle = views.handle(target.replica.range_id())?;
                let step = core
                    .check_ts(request.ts())
                    .and_then(|()| core.open(&target, handle))
                    .and_then(|at| request.read(core, &at, 0));
                if let Ok(step) = &step {
                    let bytes = step.answer.weight();
                    self.inline_bytes += bytes;
                    if step.next.is_some() || !core.answers.admits(bytes, bytes) {
                        return None;
                    }
                }
                let outcome = step.map(|step| step.answer);
                let locked = R::locked(&outcome);
                if !locked.is_empty() && (self.commits || core.is_being_written(&locked)) {
                    return None;
                }
                outcome.inspect(|answer| {
                    target.replica.load().count(answer.weight(), || request.touched());
                })
            }
            Err(failure) => Err(failure),
        };
        let took = core.runtime.now().saturating_sub(started);
        core.metrics.inline_reads.inc();
        core.metrics.observe(R::KIND, took, outcome.as_ref().err());
        Some(outcome)
    }

    fn read<R: PointRead + Command>(
        &mut self,
        request: R,
        wrap: fn(R::Answer) -> Reply,
        answer: impl FnOnce(Weighed),
    ) -> Option<Run> {
        match self.read_now(&request) {
            Some(outcome) => {
                answer(weighed::<R>(outcome, self.dialect, wrap));
                None
            }
            None => self.run(request, wrap, answer),
        }
    }

    fn run<C: Command>(
        &mut self,
        command: C,
        wrap: fn(C::Answer) -> Reply,
        answer: impl FnOnce(Weighed),
    ) -> Option<Run> {
        if self.room == 0 {
            let failure = self.core.busy("too many commands of this stream are under way");
            self.core.metrics.observe(C::KIND, Duration::ZERO, Some(&failure));
            answer(weighed::<C>(Err(failure), self.dialect, wrap));
            return None;
        }
        self.room -= 1;
        let (core, detached, dialect) = (self.core.clone(), self.detached, self.dialect);
        Some(Box::pin(async move {
            let outcome = match detached {
                true => core.serve_detached(command, dialect).await,
                false => core.serve(command, dialect).await,
            };
            weighed::<C>(outcome, dialect, wrap)
        }))
    }

    /// Starts one command: answers it through `done`, or gives what is to be run.
    pub(crate) fn start(&mut self, cmd: Cmd, done: impl FnOnce(Weighed)) -> Option<Run> {
        match cmd {
            Cmd::RawGet(request) => self.read(request, Reply::RawGet, done),
            Cmd::Get(request) => self.read(request, Reply::Get, done),
            Cmd::RawBatchGet(request) => self.read(request, Reply::RawBatchGet, done),
            Cmd::BatchGet(request) => self.read(request, Reply::BatchGet, done),
            Cmd::Scan(request) => self.run(request, Reply::Scan, done),
            Cmd::RawScan(request) => self.run(request, Reply::RawScan, done),
            Cmd::RawBatchScan(request) => self.run(request, Reply::RawBatchScan, done),
            Cmd::RawPut(request) => self.run(request, Reply::RawPut, done),
            Cmd::RawBatchPut(request) => self.run(request, Reply::RawBatchPut, done),
            Cmd::RawDelete(request) => self.run(request, Reply::RawDelete, done),
            Cmd::RawBatchDelete(request) => self.run(request, Reply::RawBatchDelete, done),
            Cmd::RawDeleteRange(request) => self.run(request, Reply::RawDeleteRange, done),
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
            Cmd::Gc(_) => missing("KvGC", Reply::Gc, done),
            Cmd::RawCoprocessor(_) => missing("RawCoprocessor", Reply::RawCoprocessor, done),
            Cmd::Flush(_) => missing("a pipelined transaction", Reply::Flush, done),
            Cmd::BufferBatchGet(_) => {
                missing("a pipelined transaction", Reply::BufferBatchGet, done)
            }
            Cmd::BroadcastTxnStatus(_) => {
                at_once(Reply::BroadcastTxnStatus(Default::default()), done)
            }
            Cmd::GetHealthFeedback(_) => at_once(Reply::GetHealthFeedback(health(self.core)), done),
            Cmd::Empty(probe) => {
                at_once(Reply::Empty(BatchCommandsEmptyResponse { test_id: probe.test_id }), done)
            }
        }
    }
}

/// Always "not slow": placement moves the leaders off a slow store, so clients need not avoid it.
fn health(core: &Core) -> GetHealthFeedbackResponse {
    let (store_id, feedback_seq_no) = (core.store.get(), core.clock.now_ms());
    let feedback = HealthFeedback { store_id, feedback_seq_no, slow_score: 1 };
    GetHealthFeedbackResponse { health_feedback: Some(feedback), region_error: None }
}

fn at_once(reply: Reply, done: impl FnOnce(Weighed)) -> Option<Run> {
    done(Weighed::light(Some(reply)));
    None
}

/// The answer to a call that this server does not have.
fn missing<A: Answer>(call: &str, wrap: fn(A) -> Reply, done: impl FnOnce(Weighed)) -> Option<Run> {
    at_once(wrap(unsupported(call).unwrap_or_else(A::of)), done)
}

/// Time and keys of a snapshot read that may be answered on the spot.
fn snapshot_read(cmd: &Cmd) -> Option<(Timestamp, &[Bytes])> {
    match cmd {
        Cmd::Get(request) => Some((request.ts(), request.keys())),
        Cmd::BatchGet(request) => Some((request.ts(), request.keys())),
        _ => None,
    }
}
