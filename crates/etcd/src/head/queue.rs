//! The work that waits for a sequencer.

use std::collections::VecDeque;

use bytes::Bytes;
use cribwork_namespace::{Answer, Failure, FailureKind, Inputs, Purge, Request, Stop};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::leases::Due;
use crate::errors::{no_leader, undetermined};

/// Maximum number of waiting requests, and their size together.
const JOBS_MAX: usize = 16 * 1024;
const BYTES_MAX: usize = 128 << 20;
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
    bytes: usize,
}

impl Job {
    pub(super) fn own(work: Work) -> Self {
        Self { work, done: None, bytes: 0 }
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
    bytes: usize,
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
    pub(super) async fn run(&self, work: Work) -> Result<Answer, Stop> {
        let bytes = if let Work::Request(request, ..) = &work { request.encoded_len() } else { 0 };
        let (done, result) = oneshot::channel();
        {
            let mut jobs = self.jobs.lock();
            if jobs.is_closed {
                return Err(no_leader("this store no longer leads the head").into());
            }
            if jobs.waiting.len() >= JOBS_MAX || jobs.bytes >= BYTES_MAX {
                let hint = "too many writes wait for the namespace: back off and retry";
                return Err(Failure::new(FailureKind::TooManyRequests, hint).into());
            }
            jobs.bytes += bytes;
            jobs.waiting.push_back(Job { work, done: Some(done), bytes });
        }
        self.filled.notify_one();
        result.await.unwrap_or_else(|_| Err(undetermined("the sequencer has stopped").into()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.lock().waiting.is_empty()
    }

    /// Moves a batch of jobs to `into`, except those whose callers have given up.
    pub(super) fn take(&self, into: &mut VecDeque<Job>) {
        let (mut jobs, mut bytes) = (self.jobs.lock(), 0);
        while into.len() < BATCH_JOBS_MAX
            && bytes < BATCH_BYTES
            && let Some(job) = jobs.waiting.pop_front()
        {
            bytes += job.bytes;
            jobs.bytes -= job.bytes;
            into.extend(job.done.as_ref().is_some_and(|done| !done.is_closed()).then_some(job));
        }
    }

    /// Returns jobs that a batch had no room for. The sequencer finds its own work again by itself.
    pub(super) fn put_back(&self, unused: VecDeque<Job>) {
        let mut jobs = self.jobs.lock();
        for job in unused.into_iter().rev().filter(|job| job.done.is_some()) {
            jobs.bytes += job.bytes;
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
