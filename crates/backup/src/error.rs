//! The errors of backups and restores.

use bytes::Bytes;
use cribwork_client::ClientError;
use cribwork_types::tuple_text::Quoted;
use cribwork_types::{CodedError, KeyRange, Timestamp};

use crate::format::{FORMAT, KeyKind};
use crate::storage::StorageError;

/// Why an operation on a [`crate::Repository`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// A request to the cluster failed, or a check of encryption, rights or quotas has refused the operation.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A request to the storage failed.
    #[error("cannot {action} {name}: {error}")]
    Storage {
        /// What was attempted.
        action: &'static str,
        /// The file or directory.
        name: String,
        /// The cause.
        error: StorageError,
    },
    /// The storage overwrote a file that it was told only to create.
    #[error("the storage ignores conditional writes, so two backups could overwrite each other")]
    Overwrites,
    /// The location has no backup.
    #[error("the location holds no backup")]
    Empty,
    /// A file of a backup does not exist.
    #[error("{name} is missing")]
    Missing {
        /// The file.
        name: String,
    },
    /// A file of a backup does not have the content that was written.
    #[error("{name} is damaged: {why}")]
    Damaged {
        /// The file.
        name: String,
        /// What is wrong with it.
        why: String,
    },
    /// A newer build wrote the backup.
    #[error("{name} has backup format {format}, which is newer than this build's format {FORMAT}")]
    NewerFormat {
        /// The manifest.
        name: String,
        /// Its format.
        format: u64,
    },
    /// The backups do not include the requested time or keys.
    #[error("{0}")]
    NotCovered(String),
    /// The location holds backups of another cluster, or of other keys.
    #[error("{0}")]
    OtherSource(String),
    /// The selected spans would exceed the size limit of a manifest.
    #[error("the backup has too many spans for one manifest")]
    TooLarge,
    /// Another process has added a backup in the meantime.
    #[error("another backup was written to this location at the same time")]
    Concurrent,
    /// Garbage collection has passed the snapshot.
    #[error("the snapshot at {0} is below the cluster's GC safe point")]
    SnapshotGone(Timestamp),
    /// Keys were destroyed, without versions, after the snapshot of a backup that was reading them.
    #[error("keys were destroyed at {0}, after the snapshot that the command reads")]
    Destroyed(Timestamp),
    /// The cluster has no change feed.
    #[error("increments need the change feed, which not every node of the cluster supports")]
    NoFeed,
    /// The cluster refuses to create the chain's cursor.
    #[error("increments need a cursor, which the cluster has refused")]
    NoCursor,
    /// The temporary file of a merge failed.
    #[error("cannot merge the increments in {directory}: {why}")]
    Scratch {
        /// The directory of the file.
        directory: String,
        /// The cause.
        why: String,
    },
    /// The target of a restore has data.
    #[error("the target is not empty: it has the {keyspace} key {}", Quoted(.key))]
    NotEmpty {
        /// The key's keyspace.
        keyspace: KeyKind,
        /// The first key that was found.
        key: Bytes,
    },
    /// The cluster holds part of a restore, which the text describes.
    #[error("the cluster holds {0}")]
    Unfinished(String),
    /// Another process has taken over the restore, or its record was deleted.
    #[error("another process has taken over this restore, or has cancelled it")]
    Superseded,
    /// The cluster's data differs from the backup's.
    #[error("the {keyspace} keys in {span} differ from the backup: {why}")]
    Mismatch {
        /// The keyspace.
        keyspace: KeyKind,
        /// The keys that were compared.
        span: KeyRange,
        /// The difference.
        why: String,
    },
    /// The target of an import or a restore has been written to.
    #[error("etcd namespace {name} is in use: {why}")]
    NamespaceUsed {
        /// The namespace.
        name: String,
        /// What it holds.
        why: String,
    },
    /// A namespace differs from what was imported into it.
    #[error("etcd namespace {name} differs from its source: {why}")]
    NamespaceMismatch {
        /// The namespace.
        name: String,
        /// The difference.
        why: String,
    },
    /// A pair does not fit into a namespace.
    #[error("the key \"{key}\" {why}")]
    PairTooLarge {
        /// The start of the key, escaped.
        key: String,
        /// Its size, and the limit.
        why: String,
    },
}

/// An error with its own code that travels as [`ClientError::Refused`], because [`BackupError`] is released and cannot
/// gain a variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    code: &'static str,
    hint: &'static str,
}

impl Refusal {
    pub(crate) const KEY: Self = Self {
        code: "CW-BACKUP-KEY",
        hint: "pass --identity with the private key of one of the backup's recipients",
    };
    pub(crate) const PLAINTEXT: Self = Self {
        code: "CW-BACKUP-ENCRYPTED",
        hint: "pass --recipient with the chain's public key, or use another location",
    };
    pub(crate) const SECURITY: Self = Self {
        code: "CW-BACKUP-SECURITY",
        hint: "set up TLS and auth as in the source, and restore as root; or pass --security keep to restore under this cluster's rules",
    };
    pub(crate) const QUOTA: Self = Self {
        code: "CW-BACKUP-QUOTA",
        hint: "raise it with `cribwork config set etcd_index_max`",
    };
    const ALL: [Self; 4] = [Self::KEY, Self::PLAINTEXT, Self::SECURITY, Self::QUOTA];

    pub(crate) fn error(self, message: String) -> BackupError {
        self.error_with_hint(message, self.hint.to_owned())
    }

    pub(crate) fn error_with_hint(self, message: String, advice: String) -> BackupError {
        let server_code = self.code.to_owned();
        ClientError::Refused { server_code, message, advice, retryable: false }.into()
    }

    fn of(error: &ClientError) -> Option<Self> {
        let ClientError::Refused { server_code, .. } = error else { return None };
        Self::ALL.into_iter().find(|it| it.code == server_code)
    }
}

impl BackupError {
    /// True if a backup itself is defective, as opposed to unreachable.
    pub fn is_defect(&self) -> bool {
        matches!(self, Self::Missing { .. } | Self::Damaged { .. } | Self::Mismatch { .. })
    }

    pub(crate) fn storage(action: &'static str, name: &str, error: StorageError) -> Self {
        Self::Storage { action, name: name.to_owned(), error }
    }

    pub(crate) fn damaged(name: &str, why: impl Into<String>) -> Self {
        Self::Damaged { name: name.to_owned(), why: why.into() }
    }
}

impl CodedError for BackupError {
    fn code(&self) -> &'static str {
        match self {
            Self::Client(error) => Refusal::of(error).map_or(error.code(), |it| it.code),
            Self::Storage { .. } => "CW-BACKUP-STORAGE",
            Self::Overwrites => "CW-BACKUP-OVERWRITES",
            Self::Empty => "CW-BACKUP-EMPTY",
            Self::Missing { .. } => "CW-BACKUP-MISSING",
            Self::Damaged { .. } => "CW-BACKUP-DAMAGED",
            Self::NewerFormat { .. } => "CW-BACKUP-FORMAT",
            Self::NotCovered(_) => "CW-BACKUP-NOT-COVERED",
            Self::OtherSource(_) => "CW-BACKUP-OTHER-SOURCE",
            Self::TooLarge => "CW-BACKUP-TOO-LARGE",
            Self::Concurrent => "CW-BACKUP-CONCURRENT",
            Self::SnapshotGone(_) => "CW-BACKUP-SNAPSHOT-GONE",
            Self::Destroyed(_) => "CW-BACKUP-DESTROYED",
            Self::NoFeed => "CW-BACKUP-NO-FEED",
            Self::NoCursor => "CW-BACKUP-NO-CURSOR",
            Self::Scratch { .. } => "CW-BACKUP-TEMP-DIR",
            Self::NotEmpty { .. } => "CW-BACKUP-NOT-EMPTY",
            Self::Unfinished(_) => "CW-BACKUP-UNFINISHED",
            Self::Superseded => "CW-BACKUP-SUPERSEDED",
            Self::Mismatch { .. } | Self::NamespaceMismatch { .. } => "CW-BACKUP-MISMATCH",
            Self::NamespaceUsed { .. } => "CW-BACKUP-NAMESPACE-USED",
            Self::PairTooLarge { .. } => "CW-BACKUP-PAIR-TOO-LARGE",
        }
    }

    fn is_retryable(&self) -> bool {
        match self {
            Self::Client(error) => error.is_retryable(),
            Self::Storage { error: StorageError::Unknown(_), .. }
            | Self::Concurrent
            | Self::Destroyed(_) => true,
            _ => false,
        }
    }

    fn hint(&self) -> &'static str {
        match self {
            Self::Client(error) => Refusal::of(error).map_or(error.hint(), |it| it.hint),
            Self::Storage { .. } => "check the location, its permissions and its free space",
            Self::Overwrites => "use a store that supports If-None-Match, or a directory",
            Self::Empty => "check the location; `cribwork backup create` makes a backup",
            Self::Missing { .. } | Self::Damaged { .. } => {
                "replace the file from another copy, or use another backup of `cribwork backup list`"
            }
            Self::NewerFormat { .. } => "use a newer build of cribwork",
            Self::NotCovered(_) => "`cribwork backup list` shows the times and keys of the backups",
            Self::OtherSource(_) => "use a separate location for each cluster and set of keys",
            Self::TooLarge => "pass fewer or shorter values of --prefix and --span",
            Self::Concurrent => "check `cribwork backup list`, and run one backup at a time",
            Self::SnapshotGone(_) => "old snapshots stay readable only for gc_life_time",
            Self::Destroyed(_) => {
                "run the backup again, after UnsafeDestroyRange or KvDeleteRange has ended"
            }
            Self::NoCursor => {
                "delete unused cursors of `cribwork feed cursors`, or select fewer spans"
            }
            Self::NoFeed => {
                "upgrade all nodes; until then, `cribwork backup create` takes full backups"
            }
            Self::Scratch { .. } => {
                "pass --temp-dir with a directory that has room for twice the increments"
            }
            Self::NotEmpty { .. } => {
                "restore into a new cluster, delete the keys first, or select other keys with --prefix or --span"
            }
            Self::Unfinished(_) => {
                "finish it with `cribwork restore URL --to TIMESTAMP` and the same keys, or cancel it with `cribwork restore --cancel`"
            }
            Self::Superseded => "check `cribwork status`, and run one restore at a time",
            Self::Mismatch { .. } => "make sure that no application writes to these keys",
            Self::NamespaceUsed { .. } => {
                "add --replace to delete what it holds, or choose another namespace"
            }
            Self::NamespaceMismatch { .. } => {
                "keep clients away from it, and run the command again with --replace"
            }
            Self::PairTooLarge { .. } => {
                "delete the key in the source, run `cribwork etcd import --cancel`, and import again"
            }
        }
    }
}
