//! Storage errors, with their codes and hints.

use std::path::{Path, PathBuf};

use cribwork_types::{ClusterId, CodecError, CodedError, StoreId};

/// A storage error. Cloneable, because one failed batch is reported to many callers.
///
/// None is retryable: an engine that has failed cannot be trusted. For example, a failed `fsync` may have dropped the
/// pages that a second one would report as written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EngineError {
    /// Bytes on disk fail their checksum, are missing, or cannot be what was written.
    #[error("{what} is corrupt: {detail}")]
    Corruption {
        /// What was being read.
        what: &'static str,
        /// The message from RocksDB or the codec.
        detail: String,
    },
    /// The operating system failed a read or a write.
    #[error("{what}: {detail}")]
    Io {
        /// The operation.
        what: &'static str,
        /// The system's message.
        detail: String,
    },
    /// No space left on the disk.
    #[error("{what}: disk full: {detail}")]
    DiskFull {
        /// The operation.
        what: &'static str,
        /// The system's message.
        detail: String,
    },
    /// Another process, or another engine in this process, has locked the directory.
    #[error("data directory {} is in use by another process", dir.display())]
    Locked {
        /// The data directory.
        dir: PathBuf,
    },
    /// The directory is not empty but has no `FORMAT` file.
    #[error("{} is not empty and not a Cribwork data directory", dir.display())]
    ForeignDirectory {
        /// The data directory.
        dir: PathBuf,
    },
    /// The directory contains no store.
    #[error("{} holds no store", dir.display())]
    NoStore {
        /// The directory.
        dir: PathBuf,
    },
    /// The store was written by a build with another format, or its cluster uses a higher feature level.
    #[error(
        "{} has format {found:?}, and this build knows format {known} up to feature level {}",
        dir.display(),
        cribwork_types::FeatureLevel::OWN
    )]
    UnknownFormat {
        /// The data directory.
        dir: PathBuf,
        /// The contents of `FORMAT`, truncated.
        found: String,
        /// The format that this build reads and writes.
        known: u32,
    },
    /// The store has a different cluster id or store id than expected.
    #[error(
        "the data directory belongs to store {found_store} of cluster {found_cluster}, \
         not to store {store} of cluster {cluster}"
    )]
    WrongIdentity {
        /// The expected cluster.
        cluster: ClusterId,
        /// The expected store.
        store: StoreId,
        /// The cluster on disk.
        found_cluster: ClusterId,
        /// The store on disk.
        found_store: StoreId,
    },
    /// A key longer than [`crate::KEY_STORED_BYTES_MAX`]. Nothing of its batch was written.
    #[error("key of {length} bytes: at most {limit} can be stored")]
    KeyTooLong {
        /// Its length.
        length: usize,
        /// The limit.
        limit: usize,
    },
    /// A corrupt store was already set aside in this data directory. Only one is kept.
    #[error("{} holds a damaged store that was set aside earlier", dir.display())]
    SetAsideBefore {
        /// The directory of that store.
        dir: PathBuf,
    },
    /// An earlier write or sync failed, so the store accepts no more.
    #[error("the store stopped after a failure: {first}")]
    Stopped {
        /// The message of the first failure.
        first: String,
    },
    /// The log writer was closed, so nothing was written.
    #[error("the log writer is closed")]
    Closed,
}

/// The operation of an error about an encryption key. A variant of its own would break programs that match on all.
const ENCRYPTION: &str = "encryption";

impl EngineError {
    /// A master key is wrong, missing or unreadable, or cannot be used yet. The store is intact.
    #[doc(hidden)]
    pub fn key(detail: String) -> Self {
        EngineError::Io { what: ENCRYPTION, detail }
    }

    pub(crate) fn is_about_key(&self) -> bool {
        matches!(self, EngineError::Io { what: ENCRYPTION, .. })
    }

    /// Classifies a RocksDB error by its kind and text.
    pub(crate) fn from_rocks(what: &'static str, error: rocksdb::Error) -> Self {
        let (kind, detail) = (error.kind(), error.into_string());
        match kind {
            rocksdb::ErrorKind::Corruption => EngineError::Corruption { what, detail },
            _ if detail.contains("No space left on device") => {
                EngineError::DiskFull { what, detail }
            }
            _ => EngineError::Io { what, detail },
        }
    }

    /// Classifies an operating system error on `path`.
    pub(crate) fn from_io(what: &'static str, path: &Path, error: &std::io::Error) -> Self {
        let detail = format!("{}: {error}", path.display());
        match error.kind() {
            std::io::ErrorKind::StorageFull => EngineError::DiskFull { what, detail },
            std::io::ErrorKind::InvalidData => EngineError::Corruption { what, detail },
            _ => EngineError::Io { what, detail },
        }
    }

    /// Reports undecodable stored bytes as corruption.
    pub(crate) fn from_codec(what: &'static str, error: &CodecError) -> Self {
        EngineError::Corruption { what, detail: error.to_string() }
    }

    /// The error that later writers get after `self`.
    pub(crate) fn stopped(&self) -> Self {
        match self {
            EngineError::Stopped { .. } => self.clone(),
            first => EngineError::Stopped { first: first.to_string() },
        }
    }
}

/// Distinguishes a wrong path or permission from a failing disk. RocksDB reports the system's error only as text.
fn io_hint(detail: &str) -> &'static str {
    let says = |causes: &[&str]| causes.iter().any(|cause| detail.contains(cause));
    if says(&["Permission denied", "Operation not permitted"]) {
        "give the user that runs the node write access to the data directory, or choose another \
         with --data-dir"
    } else if says(&["Read-only file system"]) {
        "choose a --data-dir on a writable file system; if this one was writable before, check \
         the kernel log"
    } else if says(&["Not a directory", "File exists"]) {
        "a file is where a directory must be: check the path in --data-dir"
    } else if says(&["No such file or directory"]) {
        "check the path in --data-dir, and that its file system is mounted and writable"
    } else if says(&["Too many open files"]) {
        "raise the limit on open files (ulimit -n, LimitNOFILE), then restart the node"
    } else {
        "check the kernel log and the disk's health, then restart the node"
    }
}

impl CodedError for EngineError {
    fn code(&self) -> &'static str {
        match self {
            EngineError::Corruption { .. } => "CW-ENGINE-CORRUPTION",
            EngineError::Io { what: ENCRYPTION, .. } => "CW-ENGINE-ENCRYPTION",
            EngineError::Io { .. } => "CW-ENGINE-IO",
            EngineError::DiskFull { .. } => "CW-ENGINE-DISK-FULL",
            EngineError::Locked { .. } => "CW-ENGINE-LOCKED",
            EngineError::ForeignDirectory { .. } => "CW-ENGINE-FOREIGN-DIRECTORY",
            EngineError::NoStore { .. } => "CW-ENGINE-NO-STORE",
            EngineError::UnknownFormat { .. } => "CW-ENGINE-UNKNOWN-FORMAT",
            EngineError::WrongIdentity { .. } => "CW-ENGINE-WRONG-IDENTITY",
            EngineError::SetAsideBefore { .. } => "CW-ENGINE-SET-ASIDE-BEFORE",
            EngineError::KeyTooLong { .. } => "CW-ENGINE-KEY-TOO-LONG",
            EngineError::Stopped { .. } => "CW-ENGINE-STOPPED",
            EngineError::Closed => "CW-ENGINE-CLOSED",
        }
    }

    fn is_retryable(&self) -> bool {
        false
    }

    fn hint(&self) -> &'static str {
        match self {
            EngineError::Corruption { .. } => {
                "the data on disk is corrupt: do not repair it in place; check the disk, then start \
                 the node with --rebuild-damaged, which sets this store aside and joins as a new one"
            }
            EngineError::Io { what: ENCRYPTION, detail } if detail.contains("feature level") => {
                "the store is unchanged: upgrade all nodes, do not hold the level, and run this \
                 node once without a key"
            }
            EngineError::Io { what: ENCRYPTION, .. } => {
                "the store is unchanged: give its key, as 64 hexadecimal digits, with \
                 --encryption-key-file or --encryption-key-command; to change the key, \
                 `cribwork start` also needs --old-encryption-key-file"
            }
            EngineError::Io { detail, .. } => io_hint(detail),
            EngineError::DiskFull { .. } => {
                "free space on the disk or enlarge it, then restart the node"
            }
            EngineError::Locked { .. } => {
                "stop the other process, or give this node its own directory"
            }
            EngineError::ForeignDirectory { .. } => {
                "give an empty directory, or one that a node of this cluster has used"
            }
            EngineError::NoStore { .. } => {
                "give the data directory of a node that has been started at least once"
            }
            EngineError::UnknownFormat { .. } => {
                "the store is unchanged: run the build that wrote it, or a newer one"
            }
            EngineError::WrongIdentity { .. } => {
                "point the node at its own data directory; a store never changes its cluster or id"
            }
            EngineError::SetAsideBefore { .. } => {
                "two stores were corrupted on this disk: replace it, or inspect and remove the store \
                 that was set aside, then start the node again"
            }
            EngineError::KeyTooLong { .. } => "use shorter keys",
            EngineError::Stopped { .. } => {
                "find the first failure in the log, fix its cause, then restart the node"
            }
            EngineError::Closed => "the node is shutting down: use another node",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failing_disk_is_blamed_on_the_disk() {
        let hint = |errno| {
            let error = std::io::Error::from_raw_os_error(errno);
            EngineError::from_io("create directory", Path::new("data"), &error).hint()
        };
        let (eio, eacces, enotdir, erofs) = (5, 13, 20, 30);
        assert!(hint(eio).contains("disk's health"));
        assert!(hint(eacces).contains("write access"));
        assert!(hint(enotdir).contains("a file is where a directory must be"));
        assert!(hint(erofs).contains("writable file system"));
    }

    #[test]
    fn stopped_keeps_the_first_failure() {
        let first = EngineError::Io { what: "sync", detail: "EIO".into() };
        let stopped = first.stopped();
        assert_eq!(stopped, EngineError::Stopped { first: "sync: EIO".into() });
        assert_eq!(stopped.stopped(), stopped);
        assert!(stopped.code().starts_with("CW-ENGINE-") && !stopped.hint().is_empty());
    }
}
