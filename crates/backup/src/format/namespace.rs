//! What a manifest says about one etcd namespace.

use cribwork_types::namespace::Name;
use serde::{Deserialize, Serialize};

use super::DataFile;

/// The highest revision in a backup. It leaves room for a restore to raise it.
const REVISION_MAX: i64 = 1 << 56;

/// One namespace in one backup: a copy of its pairs, or its changes since the backup before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NamespaceBackup {
    /// The namespace.
    pub name: String,
    /// The id of the import that has filled it; empty if there was none.
    pub imported: String,
    /// The revision of the copy, or of the last change.
    pub revision: i64,
    /// The revision in the backup before, after which the changes begin. `None` for a copy.
    pub from: Option<i64>,
    /// A time of the cluster, in Unix milliseconds, at or after that of `revision`.
    pub time_ms: u64,
    /// The pairs in key order, or the changes from the oldest.
    pub files: Vec<DataFile>,
    /// The newest table of leases.
    pub leases: LeaseTable,
}

/// A table of leases, and the state of the namespace when it was read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaseTable {
    /// The namespace's revision.
    pub revision: i64,
    /// The number of leases that it reported.
    pub count: u64,
    /// The cluster's time, in Unix milliseconds.
    pub time_ms: u64,
    /// `None` if the table is in an earlier backup.
    pub files: Option<Vec<DataFile>>,
}

impl NamespaceBackup {
    /// The number of pairs, or of changes.
    pub fn rows(&self) -> u64 {
        self.files.iter().map(|file| file.rows).sum()
    }

    /// Its data files, including those of the leases.
    pub(crate) fn all_files(&self) -> impl Iterator<Item = &DataFile> {
        self.files.iter().chain(self.leases.files.iter().flatten())
    }

    /// What the next backup needs to know of this one.
    pub(crate) fn without_files(&self) -> Self {
        Self {
            name: self.name.clone(),
            imported: self.imported.clone(),
            files: Vec::new(),
            leases: LeaseTable { files: None, ..self.leases },
            ..*self
        }
    }

    /// True if it is a copy, or begins where its namespace ends in the backup `before`.
    pub(crate) fn continues(&self, before: &[Self]) -> bool {
        let is_same = |it: &Self| it.name == self.name && it.imported == self.imported;
        self.from.is_none_or(|from| before.iter().any(|it| is_same(it) && it.revision == from))
    }

    pub(super) fn is_valid(&self, is_in_increment: bool) -> bool {
        let has_parts = match self.from {
            None => self.leases.files.is_some(),
            Some(from) => {
                is_in_increment
                    && (1..=self.revision).contains(&from)
                    && self.files.is_empty() == (from == self.revision)
            }
        };
        has_parts
            && self.name.parse::<Name>().is_ok()
            && (1..=REVISION_MAX).contains(&self.revision)
    }
}
