//! The file from which a command resumes. It is local, because the target may be a TiKV, which has no place for it.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::TransferError;

/// Enough for a prefix and a key of the greatest length.
const FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// The clusters and the keys. Only the same job may resume.
    job: String,
    pub(super) snapshot: Option<u64>,
    /// The first key that is not copied yet; null if only the comparison remains.
    next: Option<Vec<u8>>,
}

fn unusable(path: &Path, why: impl std::fmt::Display) -> TransferError {
    let hint =
        "name another file with --state, or delete this one to give up the command that wrote it";
    TransferError::new("CW-TIKV-STATE", format!("{}: {why}", path.display()), hint)
}

impl Checkpoint {
    pub(super) fn new(job: String, snapshot: Option<u64>, start: &[u8]) -> Self {
        Self { job, snapshot, next: Some(start.to_vec()) }
    }

    pub(super) fn load(path: &Path, job: &str) -> Result<Option<Self>, TransferError> {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(|it| unusable(path, it))?,
        };
        match serde_json::from_reader::<_, Self>(BufReader::new(file.take(FILE_BYTES_MAX))) {
            Ok(found) if found.job == job => Ok(Some(found)),
            Ok(found) => Err(unusable(
                path,
                format!("it belongs to the unfinished copy of the {}", found.job),
            )),
            Err(_) => Err(unusable(path, "it is damaged, or this command has not written it")),
        }
    }

    pub(super) fn next(&self) -> Option<Bytes> {
        self.next.clone().map(Bytes::from)
    }

    pub(super) fn advance(&mut self, next: Option<&[u8]>) {
        self.next = next.map(<[u8]>::to_vec);
    }

    /// Replaces the file atomically. An older version that survives a crash only repeats some pages.
    pub(super) fn save(&self, path: &Path) -> Result<(), TransferError> {
        let write = || -> io::Result<File> {
            let mut file = NamedTempFile::new_in(path.parent().unwrap_or(path))?;
            file.write_all(&serde_json::to_vec(self)?)?;
            file.as_file().sync_data()?;
            Ok(file.persist(path)?)
        };
        write().map(drop).map_err(|it| unusable(path, it))
    }

    pub(super) fn remove(path: &Path) -> Result<(), TransferError> {
        std::fs::remove_file(path).map_err(|it| unusable(path, it))
    }
}
