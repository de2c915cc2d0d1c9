//! [`TransferError`]: why an import, an export or a copy has failed.

use cribwork_backup::BackupError;
use cribwork_client::ClientError;
use cribwork_types::CodedError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferError {
    pub cause: Cause,
    pub message: String,
    /// Replaces the cluster's hint.
    pub hint: Option<String>,
    /// How to go on after a failed bulk write.
    pub resume: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The options are wrong.
    Usage,
    Own {
        code: &'static str,
        retryable: bool,
    },
    /// A cluster has refused a request, or has not responded.
    Cluster(Box<BackupError>),
}

impl TransferError {
    pub(crate) fn new(code: &'static str, message: impl Into<String>, hint: &str) -> Self {
        Self { cause: Cause::Own { code, retryable: false }, ..Self::usage(message, hint) }
    }

    pub(crate) fn usage(message: impl Into<String>, hint: &str) -> Self {
        Self {
            cause: Cause::Usage,
            message: message.into(),
            hint: Some(hint.to_owned()),
            resume: None,
        }
    }

    pub(crate) fn resumable(self, how: &'static str) -> Self {
        Self { resume: Some(how), ..self }
    }

    /// The stable code; empty for wrong options, whose code is the caller's.
    pub fn code(&self) -> &str {
        match &self.cause {
            Cause::Usage => "",
            Cause::Own { code, .. } => code,
            Cause::Cluster(error) => match &**error {
                BackupError::Client(ClientError::Refused { server_code, .. })
                    if !server_code.is_empty() =>
                {
                    server_code
                }
                error => error.code(),
            },
        }
    }
}

impl From<BackupError> for TransferError {
    fn from(error: BackupError) -> Self {
        let message = error.to_string();
        Self { cause: Cause::Cluster(Box::new(error)), message, hint: None, resume: None }
    }
}

impl From<ClientError> for TransferError {
    fn from(error: ClientError) -> Self {
        BackupError::from(error).into()
    }
}
