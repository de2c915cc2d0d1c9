//! The files of the audit log: appending and rotation.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

/// A file is rotated once it has this many bytes.
pub(super) const FILE_BYTES_MAX: u64 = 64 << 20;
/// Rotated files that are kept, as `NAME.1` (the newest) and so on.
const OLD_FILES: usize = 4;

/// A log file that is opened by its first line, and again after a failure.
pub(super) struct AuditFile {
    path: PathBuf,
    bytes_max: u64,
    file: Option<Arc<File>>,
    /// The last write failed, and may have left a part of its line.
    is_torn: bool,
}

impl AuditFile {
    pub(super) fn new(path: PathBuf, bytes_max: u64) -> Self {
        Self { path, bytes_max, file: None, is_torn: false }
    }

    /// The open file, which only the node's user can read if this creates it.
    pub(super) fn open(&mut self) -> io::Result<Arc<File>> {
        if let Some(file) = &self.file {
            return Ok(file.clone());
        }
        let mut options = OpenOptions::new();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let file = options.append(true).create(true).open(&self.path)?;
        Ok(self.file.insert(Arc::new(file)).clone())
    }

    /// Makes the next line open the path again, for a program that has moved the file away.
    pub(super) fn close(&mut self) {
        self.file = None;
    }

    pub(super) fn append(&mut self, line: &str) -> io::Result<()> {
        // The length of a device or a pipe is zero, so neither is ever rotated.
        if self.open()?.metadata()?.len() >= self.bytes_max {
            self.rotate()?;
        }
        let text = format!("{}{line}\n", if self.is_torn { "\n" } else { "" });
        let written = self.open()?.write_all(text.as_bytes());
        self.is_torn = written.is_err();
        written.inspect_err(|_| self.close())
    }

    fn rotate(&mut self) -> io::Result<()> {
        self.close();
        let numbered = |age: usize| match age {
            0 => self.path.clone(),
            age => self.path.with_added_extension(age.to_string()),
        };
        for age in (0..OLD_FILES).rev().filter(|age| numbered(*age).exists()) {
            fs::rename(numbered(age), numbered(age + 1))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_keeps_the_newest_lines_in_a_bounded_number_of_files() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = AuditFile::new(dir.path().join("audit.log"), 4);
        (0..13).for_each(|line| file.append(&format!("{line:x}")).unwrap());
        let read = |name| fs::read_to_string(dir.path().join(name)).unwrap();
        assert_eq!(
            ["audit.log", "audit.log.1", "audit.log.4"].map(read),
            ["c\n", "a\nb\n", "4\n5\n"]
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1 + OLD_FILES);
    }
}
