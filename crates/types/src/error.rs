//! The trait that every error enum in the workspace implements, and decoding errors.

/// Adds a stable code, a retry flag and a hint to an error.
///
/// Codes have the form `CW-<CRATE>-<NAME>` and are listed in `docs/reference/errors.md`. Messages may change.
pub trait CodedError: std::error::Error {
    /// Stable identifier, for example `CW-ENGINE-CORRUPT`.
    fn code(&self) -> &'static str;
    /// True if the same request may succeed later without intervention.
    fn is_retryable(&self) -> bool;
    /// What the user should do about it.
    fn hint(&self) -> &'static str;
}

/// The input is not a valid encoding.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The input ended early.
    #[error("{what}: input ends early")]
    Truncated {
        /// What was being decoded.
        what: &'static str,
    },
    /// The input cannot have been written by the matching encoder.
    #[error("{what}: {why}")]
    Malformed {
        /// What was being decoded.
        what: &'static str,
        /// The reason.
        why: &'static str,
    },
    /// A version byte that this build does not know.
    #[error("{what}: unknown version {version}")]
    UnknownVersion {
        /// What was being decoded.
        what: &'static str,
        /// The byte found.
        version: u8,
    },
}

impl CodedError for CodecError {
    fn code(&self) -> &'static str {
        match self {
            CodecError::Truncated { .. } => "CW-TYPES-TRUNCATED",
            CodecError::Malformed { .. } => "CW-TYPES-MALFORMED",
            CodecError::UnknownVersion { .. } => "CW-TYPES-VERSION",
        }
    }

    fn is_retryable(&self) -> bool {
        false
    }

    fn hint(&self) -> &'static str {
        match self {
            CodecError::UnknownVersion { .. } => {
                "the data was written by a newer version: upgrade Cribwork, or restore from a backup"
            }
            _ => "the data is corrupt or in another format: check where it came from",
        }
    }
}
