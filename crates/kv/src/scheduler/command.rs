//! The traits by which the scheduler runs a request.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::LockInfo;
use cribwork_router::LoadSample;
use cribwork_types::Timestamp;

use crate::request::call::Call;
use crate::request::failure::Failure;
use crate::request::lock_hints::LockHints;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::covering::Covering;
use crate::scheduler::snapshot::RangeSnapshot;

/// A request that the scheduler can run.
pub(crate) trait Command: Call {
    /// For a raw command, how a covering region serves it.
    const COVERING: Option<Covering<Self>> = None;

    /// Executes the command.
    fn run(
        self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> impl Future<Output = Result<Self::Response, Failure>> + Send;

    /// True if the command runs to completion even if its caller goes away. This holds for every command that may hold
    /// latches, because latches must not be released before the outcome of the proposal is known.
    fn must_finish(&self) -> bool {
        false
    }
}

/// A read of a few keys. It is served inline, without a task, while the leader lease is valid.
pub(crate) trait PointRead: Call {
    /// The read timestamp; zero for raw reads.
    fn ts(&self) -> Timestamp {
        Timestamp::ZERO
    }

    /// The plain keys that are read at that timestamp.
    fn keys(&self) -> &[Bytes] {
        &[]
    }

    /// True if the read is small enough to be served inline.
    fn is_small(&self) -> bool {
        true
    }

    /// A sample of the keys, for load-based splitting.
    fn touched(&self) -> Option<LoadSample>;

    /// True if the response has the commit timestamp of each value.
    fn needs_commit_ts(&self) -> bool {
        false
    }

    /// True if it has read at `MAX`, and found a value that may have expired. It must then run at a real timestamp.
    fn needs_time(&self, _: &Self::Response) -> bool {
        false
    }

    /// Changes the read timestamp, if it has one.
    fn set_ts(&mut self, _: Timestamp) {}

    /// The locks that have blocked the read.
    fn locks(_: &Result<Self::Response, Failure>) -> Vec<&LockInfo> {
        Vec::new()
    }

    /// Reads one step: the keys from index `from` on, until all are read or they amount to a few hundred kilobytes.
    /// `now_ms` is the time of the snapshot. A later one could expire a value that has since been renewed.
    fn read(
        &self,
        snapshot: &RangeSnapshot<'_>,
        hints: &LockHints,
        now_ms: u64,
        from: usize,
    ) -> Result<Step<Self::Response>, Failure>;
}

/// The part of a response that one step has read.
pub(crate) struct Step<A> {
    pub(crate) response: A,
    /// The index of the next key, unless all are read.
    pub(crate) next: Option<usize>,
}

impl<A> Step<A> {
    /// A step that holds the whole response.
    pub(crate) fn all(response: A) -> Self {
        Self { response, next: None }
    }
}
