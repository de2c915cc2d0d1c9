//! A commit that has begun ends, whether or not its caller waits for that.
//!
//! It may hold locks that others would wait for until they expire, and rolling it back could be wrong: the request that
//! decides about it may be on its way. So whoever drops it leaves it to go on where it was, with its own time limits.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use cribwork_types::{BoxFuture, Timestamp};

use crate::ClientError;
use crate::core::Core;

/// Costs no task of its own unless it is dropped before its end.
pub(super) struct UnderWay {
    core: Arc<Core>,
    /// None once it has ended.
    work: Option<BoxFuture<Result<Timestamp, ClientError>>>,
}

impl UnderWay {
    pub(super) fn new(core: Arc<Core>, work: BoxFuture<Result<Timestamp, ClientError>>) -> Self {
        Self { core, work: Some(work) }
    }
}

impl Future for UnderWay {
    type Output = Result<Timestamp, ClientError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // Not in its place meanwhile: after a panic there is nothing to go on with.
        let Some(mut work) = self.work.take() else { return Poll::Pending };
        let outcome = work.as_mut().poll(context);
        if outcome.is_pending() {
            self.work = Some(work);
        }
        outcome
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            self.core.leave(async move {
                let outcome = work.await;
                tracing::debug!(?outcome, "a commit ended that nobody waited for");
            });
        }
    }
}
