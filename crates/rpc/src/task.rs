//! Work that must not stop when its request is cancelled.

use cribwork_types::{BoxFuture, Runtime};
use tokio::sync::oneshot;

use crate::error::ServerError;

/// Runs `work` in its own task, so that it completes even if the caller is cancelled.
///
/// # Errors
/// Those of `work`, or [`ServerError::Shutdown`] if the node stops first.
pub async fn detached<T: Send + 'static>(
    runtime: &dyn Runtime,
    work: BoxFuture<Result<T, ServerError>>,
) -> Result<T, ServerError> {
    let (sender, receiver) = oneshot::channel();
    runtime.spawn_request(Box::pin(async move {
        let result = work.await;
        // The send fails if the caller was cancelled.
        drop(sender.send(result));
    }));
    receiver.await.unwrap_or(Err(ServerError::Shutdown))
}
