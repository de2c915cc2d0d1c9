//! A `.tar.gz` file that gets its name only when it is complete, and never replaces another file.

use std::io;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use tempfile::NamedTempFile;

use crate::output::failure::Failure;

/// The directory into which the archive unpacks.
const ROOT: &str = "cribwork-debug";

/// An unfinished archive. Dropping it removes its temporary file.
pub(super) struct Archive {
    path: PathBuf,
    tar: tar::Builder<GzEncoder<NamedTempFile>>,
    /// Unix seconds.
    modified: u64,
}

impl Archive {
    pub(super) fn create(path: &Path, modified: u64) -> Result<Self, Failure> {
        if path.symlink_metadata().is_ok() {
            return Err(failure(path, &io::ErrorKind::AlreadyExists.into()));
        }
        let directory = path.parent().unwrap_or(Path::new("."));
        let file =
            NamedTempFile::with_prefix_in(".cribwork-debug-", Path::new(".").join(directory))
                .map_err(|error| failure(path, &error))?;
        let tar = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        Ok(Self { path: path.to_owned(), tar, modified })
    }

    pub(super) fn add(&mut self, name: &str, text: &str) -> Result<(), Failure> {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.modified);
        let added = self.tar.append_data(&mut header, format!("{ROOT}/{name}"), text.as_bytes());
        added.map_err(|error| failure(&self.path, &error))
    }

    /// Gives the file its name, and returns its size.
    pub(super) fn finish(self) -> Result<u64, Failure> {
        let Self { path, tar, .. } = self;
        let size = tar.into_inner().and_then(GzEncoder::finish).and_then(|file| {
            file.as_file().sync_all()?;
            Ok(file.persist_noclobber(&path)?.metadata()?.len())
        });
        size.map_err(|error| failure(&path, &error))
    }
}

fn failure(path: &Path, error: &io::Error) -> Failure {
    let path = path.display();
    match error.kind() {
        io::ErrorKind::AlreadyExists => {
            Failure::usage(format!("{path} already exists"), "name a new file")
        }
        _ => Failure::system(&format!("cannot write {path}"), error),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_unfinished_archive_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let mut archive = Archive::create(&directory.path().join("a.tar.gz"), 0).unwrap();
        archive.add("name", "text").unwrap();
        drop(archive);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_file_that_appears_meanwhile_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.tar.gz");
        let archive = Archive::create(&path, 0).unwrap();
        fs::write(&path, "other").unwrap();
        assert_eq!(archive.finish().unwrap_err().code, "CW-CLI-USAGE");
        assert_eq!(fs::read_to_string(&path).unwrap(), "other");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
