//! Turns the error fields of a key-value response into a `Result`.
//!
//! A failed response has default values in its other fields, and those look like a result: no locks, or a rollback.

use crate::errorpb;
use crate::kvrpcpb::{self, KeyError};

/// The error that a response carries.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ResponseError {
    /// The store did not serve the request. It may succeed with a new route.
    #[error("{}", .0.message)]
    Routing(Box<errorpb::Error>),
    /// The request failed. Only the `abort` text is printed, because the other fields hold users' keys.
    #[error("{}", if .0.abort.is_empty() { "a key error" } else { &.0.abort })]
    Key(Box<KeyError>),
}

impl ResponseError {
    /// A key error with only a message.
    pub fn abort(why: impl Into<String>) -> Self {
        Self::Key(Box::new(KeyError { abort: why.into(), ..KeyError::default() }))
    }
}

/// A response with error fields.
pub trait CheckErrors: Sized {
    /// Returns the response if none of its error fields is set.
    ///
    /// # Errors
    /// The routing error, or else the first other one.
    fn check_errors(self) -> Result<Self, ResponseError>;
}

/// Implements [`CheckErrors`], given the field beside `region_error` and the function that converts it.
macro_rules! check_errors {
    ($($response:ident.$field:ident: $convert:ident,)+) => {$(
        impl CheckErrors for kvrpcpb::$response {
            fn check_errors(mut self) -> Result<Self, ResponseError> {
                let routing = self.region_error.take().map(ResponseError::Routing);
                routing.or_else(|| $convert(std::mem::take(&mut self.$field))).map_or(Ok(self), Err)
            }
        }
    )+};
}

check_errors! {
    CheckSecondaryLocksResponse.error: one,
    CheckTxnStatusResponse.error: one,
    DeleteRangeResponse.error: text,
    PessimisticRollbackResponse.errors: first,
    PrewriteResponse.errors: first,
    ReadIndexResponse.locked: locked,
    ResolveLockResponse.error: one,
    ScanLockResponse.error: one,
    ScanResponse.error: one,
    SplitRegionResponse.errors: first,
}

fn one(error: Option<Box<KeyError>>) -> Option<ResponseError> {
    error.map(ResponseError::Key)
}

fn first(errors: Vec<KeyError>) -> Option<ResponseError> {
    one(errors.into_iter().next().map(Box::new))
}

fn text(error: String) -> Option<ResponseError> {
    (!error.is_empty()).then(|| ResponseError::abort(error))
}

fn locked(lock: Option<kvrpcpb::LockInfo>) -> Option<ResponseError> {
    one(lock.map(|lock| Box::new(KeyError { locked: Some(lock), ..KeyError::default() })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kvrpcpb::*;

    fn error_of<R: CheckErrors + Default>(set: fn(&mut R)) -> String {
        let mut response = R::default().check_errors().unwrap();
        set(&mut response);
        response.check_errors().err().unwrap().to_string()
    }

    #[test]
    fn every_form_of_error_field_fails_the_response() {
        let errors = [
            error_of::<ScanLockResponse>(|it| it.error = Some(Box::default())),
            error_of::<SplitRegionResponse>(|it| it.errors.push(KeyError::default())),
            error_of::<ReadIndexResponse>(|it| it.locked = Some(LockInfo::default())),
            error_of::<DeleteRangeResponse>(|it| it.error = "full".into()),
            error_of::<ScanLockResponse>(|it| {
                it.region_error.get_or_insert_default().message = "moved".into();
            }),
        ];
        assert_eq!(errors, ["a key error", "a key error", "a key error", "full", "moved"]);
    }
}
