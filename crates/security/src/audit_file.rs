//! The files of the audit log: appending and rotation, on a thread of their own.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cribwork_rpc::log_queue::{LONG_WAIT, LogQueue, Unwritten};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;

/// A file is rotated once it has this many bytes.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Rotated files that are kept, as `NAME.1` (the newest) and so on.
const OLD_FILES: usize = 4;

/// Why a call fails that has waited for the file in vain.
pub(super) const STALLED: &str = "a write to it has stalled";

/// A log file behind a queue, so that a stalled disk or pipe blocks only the queue's thread.
pub(super) struct AuditWriter {
    pub(super) queue: LogQueue,
    /// The queue's thread holds it while it writes.
    file: Arc<Mutex<AuditFile>>,
    must_reopen: Arc<AtomicBool>,
}

impl AuditWriter {
    /// Starts the thread. It counts the lines that it drops in `failures`.
    pub(super) fn start(path: PathBuf, failures: Counter) -> Self {
        let writer = Self {
            queue: LogQueue::new(failures),
            file: Arc::new(Mutex::new(AuditFile::new(path, FILE_BYTES_MAX))),
            must_reopen: Arc::default(),
        };
        let (file, must_reopen) = (writer.file.clone(), writer.must_reopen.clone());
        let started = writer.queue.start("audit-log", move |line| {
            let mut file = file.lock();
            if must_reopen.swap(false, Ordering::SeqCst) {
                file.close();
            }
            if line.is_empty() { file.open().map(drop) } else { file.append(line) }
        });
        // Without the thread the log is stalled, and the node refuses the calls that depend on it.
        if let Err(error) = started {
            tracing::error!(%error, "cannot start the thread of the audit log");
        }
        writer
    }

    /// Makes the next line open the path again.
    pub(super) fn close(&self) {
        self.must_reopen.store(true, Ordering::SeqCst);
    }

    /// Opens the file. It is no error if that takes long, as it does for a pipe whose reader has not started yet.
    pub(super) fn open(&self) -> io::Result<()> {
        match self.queue.wait(self.queue.push(String::new()), LONG_WAIT) {
            Ok(()) | Err(Unwritten::Late) => Ok(()),
            Err(Unwritten::Dropped(why)) => Err(io::Error::other(why)),
        }
    }

    /// Makes the written lines durable. It blocks.
    pub(super) fn sync(&self) -> io::Result<()> {
        let locked = self.file.try_lock_for(LONG_WAIT);
        let file = locked.ok_or_else(|| io::Error::other(STALLED))?.open()?;
        if file.metadata()?.is_file() { file.sync_data() } else { Ok(()) }
    }
}

/// A log file that is opened by its first line, and again after a failure.
struct AuditFile {
    path: PathBuf,
    bytes_max: u64,
    file: Option<Arc<File>>,
    /// The last write failed, and may have left a part of its line.
    is_torn: bool,
}

impl AuditFile {
    fn new(path: PathBuf, bytes_max: u64) -> Self {
        Self { path, bytes_max, file: None, is_torn: false }
    }

    /// The open file, which only the node's user can read if this creates it.
    fn open(&mut self) -> io::Result<Arc<File>> {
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
    fn close(&mut self) {
        self.file = None;
    }

    fn append(&mut self, line: &str) -> io::Result<()> {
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
