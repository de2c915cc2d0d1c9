//! Measures the waits of a request.
//!
//! A command wraps each future that may wait in [`Stage::wait`]. If that future is pending, it leaves its stage in a
//! thread-local, where the [`Stopwatch`] that polls the command finds it. So commands pass no timer around, and the
//! clock is read only when a request is suspended and when it resumes.

use std::cell::Cell;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use cribwork_multiraft::MultiRaft;
use cribwork_types::{RangeId, Runtime};

use super::stage::{Stage, StageTimes};

thread_local! {
    /// The stage in which the current poll was suspended.
    static SUSPENDED_IN: Cell<Option<Stage>> = const { Cell::new(None) };
    /// The log index of the proposal that the current poll found applied.
    static APPLIED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Tells the stopwatch that the wait which has just ended was for the entry at `index`.
pub(crate) fn note_applied(index: u64) {
    APPLIED.set(Some(index));
}

impl Stage {
    /// Counts the time for which `future` is pending towards this stage. Pass it through `pin!`: an `async` wrapper
    /// would store it twice.
    #[doc(hidden)]
    pub fn wait<F>(self, future: F) -> Waiting<F> {
        Waiting { stage: self, future }
    }
}

/// The future of [`Stage::wait`].
#[must_use]
#[doc(hidden)]
pub struct Waiting<F> {
    stage: Stage,
    future: F,
}

impl<F: Future + Unpin> Future for Waiting<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let polled = Pin::new(&mut self.future).poll(context);
        if polled.is_pending() {
            SUSPENDED_IN.set(Some(self.stage));
        }
        polled
    }
}

/// The waits of one request.
#[doc(hidden)]
pub struct Stopwatch<'s> {
    runtime: &'s dyn Runtime,
    multi: &'s MultiRaft,
    range: RangeId,
    waits: StageTimes,
    /// The stage of the waits that name none.
    unnamed: Option<Stage>,
    /// The stage in which the request is suspended, and since when.
    suspended: Option<(Stage, Duration)>,
    /// The index of the last applied proposal, and the wait for it. It is not in `waits` yet, because dividing it into
    /// replication and apply takes a lock.
    proposal: Option<(u64, Range<Duration>)>,
}

impl<'s> Stopwatch<'s> {
    /// A stopwatch for a request to `range`.
    pub fn new(runtime: &'s dyn Runtime, multi: &'s MultiRaft, range: RangeId) -> Self {
        Self {
            runtime,
            multi,
            range,
            waits: StageTimes::default(),
            unnamed: None,
            suspended: None,
            proposal: None,
        }
    }

    /// Counts the waits that name no stage towards `stage`.
    #[must_use]
    pub fn with_default(self, stage: Stage) -> Self {
        Self { unnamed: Some(stage), ..self }
    }

    /// Polls a part of the request, and measures its waits.
    pub fn poll<F: Future + ?Sized>(
        &mut self,
        part: Pin<&mut F>,
        context: &mut Context<'_>,
    ) -> Poll<F::Output> {
        let waited = self.suspended.take().map(|(stage, since)| (stage, since..self.runtime.now()));
        SUSPENDED_IN.set(self.unnamed);
        APPLIED.set(None);
        let polled = part.poll(context);
        if let Some((stage, wait)) = waited {
            self.count(stage, wait);
        }
        if polled.is_pending() {
            self.suspended = SUSPENDED_IN.take().map(|stage| (stage, self.runtime.now()));
        }
        polled
    }

    /// The stage in which the request is suspended.
    pub(crate) fn stage(&self) -> Option<Stage> {
        self.suspended.map(|(stage, _)| stage)
    }

    /// The time of all waits so far.
    pub fn waits(&mut self) -> StageTimes {
        // A request that was cancelled is still suspended.
        if let Some((stage, since)) = self.suspended.take() {
            self.waits.record(stage, self.runtime.now().saturating_sub(since));
        }
        self.divide_proposal();
        self.waits
    }

    fn count(&mut self, stage: Stage, wait: Range<Duration>) {
        match (stage, APPLIED.take()) {
            (Stage::Replication, Some(index)) => {
                self.divide_proposal();
                self.proposal = Some((index, wait));
            }
            _ => self.waits.record(stage, wait.end.saturating_sub(wait.start)),
        }
    }

    fn divide_proposal(&mut self) {
        let Some((index, wait)) = self.proposal.take() else { return };
        let committed = self.multi.replica(self.range).and_then(|it| it.committed_at(index));
        let whole = wait.end.saturating_sub(wait.start);
        let apply = committed.map_or(Duration::ZERO, |at| wait.end.saturating_sub(at).min(whole));
        self.waits.record(Stage::Replication, whole - apply);
        self.waits.record(Stage::Apply, apply);
    }
}
