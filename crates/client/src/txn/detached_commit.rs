//! A commit that runs to completion even if its caller drops it.
//!
//! An abandoned commit may hold locks that would block other transactions until they expire. Rolling it back could be
//! wrong, because the deciding request may be in flight. So a dropped commit continues in the background, within its
//! own time limits.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use cribwork_types::{BoxFuture, Timestamp};

use crate::ClientError;
use crate::routing::core::Core;

/// Runs in the caller's task, and moves to a background task only if it is dropped before completion.
pub(super) struct DetachedCommit {
    core: Arc<Core>,
    /// `None` after completion.
    work: Option<BoxFuture<Result<Timestamp, ClientError>>>,
}

impl DetachedCommit {
    pub(super) fn new(core: Arc<Core>, work: BoxFuture<Result<Timestamp, ClientError>>) -> Self {
        Self { core, work: Some(work) }
    }
}

impl Future for DetachedCommit {
    type Output = Result<Timestamp, ClientError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // Take the future out while polling it, so that `drop` does not resume it after a panic.
        let Some(mut work) = self.work.take() else { return Poll::Pending };
        let outcome = work.as_mut().poll(context);
        if outcome.is_pending() {
            self.work = Some(work);
        }
        outcome
    }
}

impl Drop for DetachedCommit {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            self.core.spawn_background(async move {
                let outcome = work.await;
                tracing::debug!(?outcome, "a detached commit finished");
            });
        }
    }
}
