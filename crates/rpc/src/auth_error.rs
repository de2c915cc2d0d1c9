//! The errors of rights, quotas and the audit log, as errors of a node.

use cribwork_auth::audit::AuditFailed;
use cribwork_auth::change::ChangeError;
use cribwork_auth::{Denied, OverQuota};
use cribwork_types::CodedError;
use tonic::Code;

use crate::ServerError;

fn coded(grpc: Code, code: &str, message: String, hint: &str) -> ServerError {
    ServerError::Remote { grpc, code: code.to_owned(), message, hint: hint.to_owned() }
}

impl From<Denied> for ServerError {
    fn from(denied: Denied) -> Self {
        coded(Code::PermissionDenied, Denied::CODE, denied.to_string(), denied.hint())
    }
}

impl From<OverQuota> for ServerError {
    fn from(over: OverQuota) -> Self {
        coded(Code::ResourceExhausted, OverQuota::CODE, over.to_string(), OverQuota::HINT)
    }
}

impl From<AuditFailed> for ServerError {
    fn from(failed: AuditFailed) -> Self {
        coded(Code::FailedPrecondition, AuditFailed::CODE, failed.to_string(), AuditFailed::HINT)
    }
}

impl From<ChangeError> for ServerError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Invalid(why) => ServerError::Invalid(why),
            ChangeError::NotFound(what) => {
                let missing = ServerError::NotFound(what);
                let hint = "list what exists with `cribwork user list` and `cribwork role list`";
                coded(missing.grpc_code(), missing.code(), missing.to_string(), hint)
            }
        }
    }
}
