//! How calls use the node's admission control: their lanes, their deadlines, and the blocking pool.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cribwork_namespace::{Failure, FailureKind, ReplyBudget, Request, visit_keys, writes};
use cribwork_rpc::admission::{Lane, Refusal};
use cribwork_types::{Runtime, RuntimeExt};
use tokio::sync::{Semaphore, oneshot};

use crate::errors::refused;
use crate::reply_memory::ReplyMemory;

/// Maximum number of long reads in the blocking pool. Its other slots stay free for sequencers and short reads.
const LONG_READS_MAX: usize = 16;

/// The lane of a request on the node that has received it from a client.
pub(crate) fn lane_of(request: &Request) -> Lane {
    match request {
        Request::KeepAlive(_) | Request::Revoke(_) | Request::Hold(_) => Lane::Ending,
        Request::Compact(_) | Request::Defragment(_) | Request::Erase(_) => Lane::Ending,
        Request::Status(_) | Request::Alarm(_) | Request::MoveLeader(_) => Lane::Ending,
        // These complete a request that is admitted, and may have run.
        Request::Fetch(_) | Request::ReadAccounts(_) => Lane::Ending,
        _ if writes(request) => Lane::Write,
        _ if is_scan(request) => Lane::Scan,
        _ => Lane::Point,
    }
}

/// Its lane on a leader to which it is relayed. That lane has no queue, so that two nodes cannot wait for each other.
pub(crate) fn relayed_lane_of(request: &Request) -> Lane {
    match lane_of(request) {
        Lane::Ending => Lane::Ending,
        _ => Lane::Point,
    }
}

/// True for a read that may pass any number of rows.
pub(crate) fn is_scan(request: &Request) -> bool {
    match request {
        Request::Range(range) => !range.range_end.is_empty(),
        Request::Txn(txn) => {
            visit_keys(txn, &mut |_, end, _| if end.is_empty() { Ok(()) } else { Err(()) }).is_err()
        }
        Request::TimeToLive(lease) => lease.keys,
        request => matches!(request, Request::Leases(_) | Request::Export(_) | Request::ReadLog(_)),
    }
}

/// Runs `work` in a task of its own, until it ends or this future is dropped. A port does not poll a stream whose
/// client reads nothing, and the work must not keep a permit or a turn for that long.
pub(crate) async fn in_task<T: Send + 'static, E: From<Failure> + Send + 'static>(
    runtime: Arc<dyn Runtime>,
    work: impl Future<Output = Result<T, E>> + Send + 'static,
) -> Result<T, E> {
    let (mut done, result) = oneshot::channel::<Result<T, E>>();
    runtime.spawn_request(Box::pin(async move {
        let outcome = tokio::select! {
            biased;
            () = done.closed() => return,
            outcome = work => outcome,
        };
        drop(done.send(outcome));
    }));
    let stopped = || Failure::new(FailureKind::Storage, "the request's task has stopped");
    result.await.unwrap_or_else(|_| Err(stopped().into()))
}

/// The time and the memory that a call may use. The node's own calls have no such bounds.
#[derive(Clone, Default)]
pub(crate) struct Allowance {
    /// When the caller gives up, on the runtime's clock.
    pub(crate) deadline: Option<Duration>,
    pub(crate) memory: Option<Arc<ReplyMemory>>,
}

impl Allowance {
    pub(crate) fn check_deadline(&self, now: impl FnOnce() -> Duration) -> Result<(), Failure> {
        match self.deadline.is_some_and(|deadline| now() >= deadline) {
            true => Err(refused(Refusal::Expired)),
            false => Ok(()),
        }
    }

    pub(crate) fn budget(&self) -> Option<Arc<dyn ReplyBudget>> {
        self.memory.clone().map(|it| it as Arc<dyn ReplyBudget>)
    }
}

/// Runs reads in the blocking pool.
pub(crate) struct ReadPool {
    runtime: Arc<dyn Runtime>,
    long_reads: Arc<Semaphore>,
}

/// A read in the blocking pool. It keeps its caller's memory charged until it ends, even if the caller has left.
#[derive(Clone)]
pub(crate) struct ReadJob {
    runtime: Arc<dyn Runtime>,
    allowance: Allowance,
    /// Lives as long as the future that waits for the result.
    caller: Weak<()>,
}

impl ReadJob {
    /// Fails once nobody waits for the result.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        match self.caller.strong_count() {
            0 => Err(refused(Refusal::Expired)),
            _ => self.allowance.check_deadline(|| self.runtime.now()),
        }
    }
}

impl ReadPool {
    pub(crate) fn new(runtime: Arc<dyn Runtime>) -> Self {
        Self { runtime, long_reads: Arc::new(Semaphore::new(LONG_READS_MAX)) }
    }

    /// Runs `read`, unless its caller leaves first. A long one calls [`ReadJob::check`] between pages of rows.
    pub(crate) async fn run<T: Send + 'static, E: From<Failure> + Send + 'static>(
        &self,
        is_long: bool,
        allowance: &Allowance,
        read: impl FnOnce(&ReadJob) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let (waiting, runtime) = (Arc::new(()), self.runtime.clone());
        let caller = Arc::downgrade(&waiting);
        let job = ReadJob { runtime, allowance: allowance.clone(), caller };
        let run = move || -> Result<T, E> {
            job.check()?;
            read(&job)
        };
        if !is_long {
            return self.runtime.blocking(run).await;
        }
        let (runtime, slots) = (self.runtime.clone(), self.long_reads.clone());
        let work = async move {
            let slot = slots.acquire_owned().await;
            let run_in_slot = move || {
                let _slot = slot;
                run()
            };
            runtime.blocking(run_in_slot).await
        };
        in_task(self.runtime.clone(), work).await
    }
}
