//! Finds out which files have which key, from their headers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering;

use cribwork_encryption::{KeyId, Start};
use cribwork_types::mutant;

use super::files::{Files, holds_rows};
use super::reader::inspect;
use crate::EngineError;
use crate::data_dir::format::{DataDir, sync_dir};

/// A file that is to be rewritten.
#[derive(Clone, Copy)]
pub(crate) struct Outdated {
    pub(crate) is_plain: bool,
    pub(crate) bytes: u64,
}

/// The state of the files at about one time.
#[derive(Default)]
pub(crate) struct Survey {
    /// By name.
    pub(crate) outdated: BTreeMap<String, Outdated>,
    /// The keys that no file has or will have.
    unused: Vec<KeyId>,
    /// True if no file is plain or will be.
    is_all_encrypted: bool,
    /// True if a key may be unused, but this survey cannot tell.
    pub(crate) is_inconclusive: bool,
}

impl Survey {
    /// Reads the header of every file.
    pub(crate) fn of(files: &Files) -> Result<Self, EngineError> {
        let failed = |error| EngineError::from_io("read headers", &files.directory, &error);
        Self::take(files).map_err(failed)
    }

    fn take(files: &Files) -> io::Result<Self> {
        // Only a file that is complete by now can have one of these keys.
        let mut idle = files.idle_keys();
        let (ring, links) = (files.ring(), files.links.load(Ordering::SeqCst));
        if mutant!("key-dropped-while-written") {
            idle = ring.keys().iter().rev().skip(1).map(|key| key.id).collect();
        }
        let entries = fs::read_dir(&files.directory)?.collect::<io::Result<Vec<_>>>()?;
        let (mut survey, mut found) = (Self::default(), BTreeSet::new());
        for entry in entries.iter().filter(|entry| holds_rows(&entry.path())) {
            let (key, bytes) = match inspect(&entry.path()) {
                Ok((_, Start::Encrypted(header), bytes)) => (Some(header.key), bytes),
                Ok((_, Start::Plain, bytes)) => (None, bytes),
                Ok((_, Start::Empty, _)) => continue,
                Err(error)
                    if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) =>
                {
                    continue;
                }
                Err(error) => return Err(error),
            };
            found.insert(key);
            if ring.is_outdated(key) {
                let name = entry.file_name().to_string_lossy().into_owned();
                survey.outdated.insert(name, Outdated { is_plain: key.is_none(), bytes });
            }
        }
        // The listing may have missed both names of a file that was ingested meanwhile.
        if files.links.load(Ordering::SeqCst) != links {
            return Ok(Self { is_inconclusive: true, ..survey });
        }
        let mut earlier = ring.keys().iter().rev().skip(1).map(|key| key.id);
        survey.is_inconclusive = earlier.any(|id| !idle.contains(&id));
        survey.unused = idle.into_iter().filter(|id| !found.contains(&Some(*id))).collect();
        survey.is_all_encrypted = ring.active().is_some() && !found.contains(&None);
        Ok(survey)
    }

    /// Removes the unused keys, and refuses plain files once none is left. Without any key, the store is plain again.
    pub(crate) fn conclude(&self, files: &Files, dir: &DataDir) -> Result<(), EngineError> {
        let ends_plain_files = self.is_all_encrypted && files.ring().may_have_plain_files();
        if self.unused.is_empty() && !ends_plain_files {
            return Ok(());
        }
        // No crash may bring back a file that was deleted or replaced.
        let synced = sync_dir(&files.directory);
        synced.map_err(|error| EngineError::from_io("sync", &files.directory, &error))?;
        files.change_ring(dir, |ring| {
            ring.remove(&self.unused);
            if ends_plain_files {
                ring.set_may_have_plain_files(false);
            }
        })
    }
}
