//! Tells a conflict from the application's own error, without looking inside that error: the transaction remembers
//! whether one of its calls has failed in a way that a retry can fix.

use std::sync::{Arc, OnceLock};

use crate::ClientError;
use crate::transact::AttemptError;

/// The first retryable error that a transaction has returned. Clones share it.
#[derive(Clone, Default)]
pub(super) struct RetryCause(Arc<OnceLock<ClientError>>);

impl RetryCause {
    /// Passes on the result of one of the transaction's calls.
    pub(super) fn note<T>(&self, result: Result<T, ClientError>) -> Result<T, ClientError> {
        if let Err(error) = &result
            && error.is_transaction_retryable()
        {
            self.0.get_or_init(|| error.clone());
        }
        result
    }

    /// Attaches the cause to the error that the application has returned.
    pub(super) fn attach<E>(&self, error: E) -> Failure<E> {
        Failure { error, cause: self.0.get().cloned() }
    }
}

/// A failed attempt.
pub(super) struct Failure<E> {
    pub(super) error: E,
    cause: Option<ClientError>,
}

impl<E: From<ClientError>> From<ClientError> for Failure<E> {
    fn from(error: ClientError) -> Self {
        Self { cause: Some(error.clone()), error: error.into() }
    }
}

impl<E: From<ClientError>> AttemptError for Failure<E> {
    fn cause(&self) -> Option<&ClientError> {
        self.cause.as_ref()
    }
}
