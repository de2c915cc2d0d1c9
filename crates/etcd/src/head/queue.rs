//! The work that waits for a sequencer. Each waiting request has a permit, so admission control bounds the queue.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use cribwork_namespace::{Answer, Failure, Inputs, Purge, Request, Stop};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::leases::Due;
use crate::admission::Allowance;
use crate::errors::{no_leader, undetermined};

/// The jobs whose callers have given up hold no permit. They are removed whenever this much has been queued.
const PRUNE_BYTES: usize = 8 << 20;
/// Maximum number of requests that one batch takes, and their size together.
const BATCH_JOBS_MAX: usize = 1024;
const BATCH_BYTES: usize = 1 << 20;

pub(super) enum Work {
    /// With the version of the accounts that has allowed it.
    Request(Request, Inputs, Option<u64>),
    Lease(Due),
    /// See `Draft::expire_history`.
    ExpireHistory(u64),
    /// See `Draft::extend_holds`.
    ExtendHolds,
    /// See `Draft::shed_holds`.
    ShedHolds {
        is_disk_low: bool,
    },
    /// See `Draft::forget`. The last rows of a purge come with it.
    Forget(Vec<Bytes>, Option<Purge>),
}

pub(super) struct Job {
    pub(super) work: Work,
    /// Absent for the sequencer's own work.
    pub(super) done: Option<oneshot::Sender<Result<Answer, Stop>>>,
    pub(super) allowance: Allowance,
    bytes: usize,
}

impl Job {
    pub(super) fn own(work: Work) -> Self {
        Self { work, done: None, allowance: Allowance::default(), bytes: 0 }
    }

    fn is_awaited(&self) -> bool {
        self.done.as_ref().is_some_and(|done| !done.is_closed())
    }

    pub(super) fn finish(self, result: Result<Answer, Stop>) {
        if let Some(done) = self.done {
            // The send fails if the caller has given up.
            drop(done.send(result));
        }
    }
}

#[derive(Default)]
struct Jobs {
    waiting: VecDeque<Job>,
    unpruned_bytes: usize,
    is_closed: bool,
}

#[derive(Default)]
pub(super) struct Queue {
    jobs: Mutex<Jobs>,
    pub(super) filled: Notify,
    /// A client waits for the purge.
    pub(super) purge_awaited: Notify,
}

impl Queue {
    /// Queues `work`, and waits for its result.
    pub(super) async fn run(&self, work: Work, allowance: Allowance) -> Result<Answer, Stop> {
        let bytes = if let Work::Request(request, ..) = &work { request.encoded_len() } else { 0 };
        let (done, result) = oneshot::channel();
        {
            let mut jobs = self.jobs.lock();
            if jobs.is_closed {
                return Err(no_leader("this store no longer leads the head").into());
            }
            jobs.unpruned_bytes += size_of::<Job>() + bytes;
            if jobs.unpruned_bytes >= PRUNE_BYTES {
                jobs.unpruned_bytes = 0;
                jobs.waiting.retain(Job::is_awaited);
            }
            jobs.waiting.push_back(Job { work, done: Some(done), allowance, bytes });
        }
        self.filled.notify_one();
        result.await.unwrap_or_else(|_| Err(undetermined("the sequencer has stopped").into()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.lock().waiting.is_empty()
    }

    /// Moves a batch of jobs to `into`, except those whose callers have given up or whose deadlines have passed.
    pub(super) fn take(&self, into: &mut VecDeque<Job>, now: Duration) {
        let (mut jobs, mut bytes) = (self.jobs.lock(), 0);
        while into.len() < BATCH_JOBS_MAX
            && bytes < BATCH_BYTES
            && let Some(job) = jobs.waiting.pop_front()
        {
            if let Err(expired) = job.allowance.check_deadline(|| now) {
                job.finish(Err(expired.into()));
            } else if job.is_awaited() {
                bytes += job.bytes;
                into.push_back(job);
            }
        }
    }

    /// Returns jobs that a batch had no room for. The sequencer finds its own work again by itself.
    pub(super) fn put_back(&self, unused: VecDeque<Job>) {
        let mut jobs = self.jobs.lock();
        for job in unused.into_iter().rev().filter(|job| job.done.is_some()) {
            jobs.waiting.push_front(job);
        }
    }

    /// Fails all waiting jobs, and with `close` all later ones.
    pub(super) fn refuse_all(&self, failure: &Failure, close: bool) {
        let emptied = Jobs { is_closed: close, ..Jobs::default() };
        let jobs = std::mem::replace(&mut *self.jobs.lock(), emptied);
        jobs.waiting.into_iter().for_each(|job| job.finish(Err(failure.clone().into())));
    }
}
