//! Why a history or a dump cannot be read or written.

use cribwork_types::CodedError;

/// Any error of this crate. A violation is not an error: see [`Verdict`](crate::Verdict).
#[derive(Debug, thiserror::Error)]
pub enum CheckerError {
    /// The caller's reader or writer failed.
    #[error("reading or writing a history: {0}")]
    Io(#[from] std::io::Error),
    /// A line is malformed.
    #[error("line {line}: {why}")]
    Syntax {
        /// Counted from 1.
        line: usize,
        /// The parser's error message.
        why: String,
    },
    /// A line is well-formed but describes something impossible.
    #[error("line {line}: {why}")]
    Invalid {
        /// Counted from 1.
        line: usize,
        /// Why it is impossible.
        why: &'static str,
    },
}

impl CodedError for CheckerError {
    fn code(&self) -> &'static str {
        match self {
            CheckerError::Io(_) => "CW-CHECKER-IO",
            CheckerError::Syntax { .. } => "CW-CHECKER-SYNTAX",
            CheckerError::Invalid { .. } => "CW-CHECKER-INVALID",
        }
    }

    fn is_retryable(&self) -> bool {
        false
    }

    fn hint(&self) -> &'static str {
        match self {
            CheckerError::Io(_) => "check the file, its permissions and the disk",
            CheckerError::Syntax { .. } => {
                "remove a partial last line if the recorder was killed; otherwise check the file's format"
            }
            CheckerError::Invalid { .. } => "the recorder has a bug: fix it and run again",
        }
    }
}
