//! A commit that runs to completion even if its caller drops it.
//!
//! An abandoned commit may hold locks that would block other transactions until they expire. Rolling it back could be
//! wrong, because the deciding request may be in flight. So a dropped commit continues in the background, within its
//! own time limits.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use cribwork_types::BoxFuture;

use crate::ClientError;
use crate::routing::core::Core;

/// Runs in the caller's task, and moves to a background task only if it is dropped before completion.
pub(super) struct DetachedCommit<T: Send + 'static> {
    core: Arc<Core>,
    /// `None` after completion.
    work: Option<BoxFuture<Result<T, ClientError>>>,
}

impl<T: Send + 'static> DetachedCommit<T> {
    pub(super) fn new(core: Arc<Core>, work: BoxFuture<Result<T, ClientError>>) -> Self {
        Self { core, work: Some(work) }
    }
}

impl<T: Send + 'static> Future for DetachedCommit<T> {
    type Output = Result<T, ClientError>;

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

impl<T: Send + 'static> Drop for DetachedCommit<T> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            self.core.spawn_background(async move {
                let error = work.await.err();
                tracing::debug!(?error, "a detached commit finished");
            });
        }
    }
}
