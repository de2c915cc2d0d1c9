//! Why a file cannot be read or written.

use std::io;

/// A failure to read or write a snapshot file. No text quotes the file's content unescaped.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file is of another kind.
    #[error("it is not a snapshot of etcd: {0}")]
    Foreign(&'static str),
    /// The end of the file is missing.
    #[error("it is truncated: it has {found} bytes, and should have at least {expected}")]
    Truncated {
        /// The size of the file.
        found: u64,
        /// The least size that its header allows.
        expected: u64,
    },
    /// The file contradicts itself or its checksum.
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    /// The file exceeds a limit.
    #[error("it has {0}")]
    OverLimit(String),
    /// The file cannot be read.
    #[error("{0}")]
    Read(#[from] io::Error),
    /// The temporary file for sorting cannot be written or read.
    #[error("cannot sort the keys in a temporary file: {0}")]
    Sort(io::Error),
}

/// Fails with [`FileError::Damaged`] unless `holds`.
pub(crate) fn ensure(holds: bool, otherwise: &'static str) -> Result<(), FileError> {
    if holds { Ok(()) } else { Err(FileError::Damaged(otherwise)) }
}
