//! The default runtime, for programs that do not supply a [`Runtime`] of their own.

use std::sync::Arc;

use cribwork_runtime::TokioRuntime;
use cribwork_types::Runtime;
use tokio::runtime::Handle;

use crate::ClientError;

/// Returns a [`Runtime`] that spawns its tasks on the caller's tokio runtime.
///
/// # Errors
/// [`ClientError::Invalid`] outside a tokio runtime.
pub(crate) fn current() -> Result<Arc<dyn Runtime>, ClientError> {
    let handle = Handle::try_current().map_err(|_| ClientError::Invalid {
        what: "runtime",
        why: "the client must be created inside a tokio runtime, for example under #[tokio::main]"
            .to_owned(),
    })?;
    Ok(Arc::new(TokioRuntime::new(handle)))
}
