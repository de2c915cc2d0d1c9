//! A process that runs but does not work: a preloaded C library that makes its calls hang, and its limit on open files.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use crate::system::shell;

const SOURCE: &str = include_str!("../../shim/sick_node.c");

/// Compiles the library into `directory`.
pub(crate) fn compile(directory: &Path) -> anyhow::Result<PathBuf> {
    shell::compile_library(directory, "sick_node", SOURCE)
}

/// What the library does. The values are the same as in its source.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(crate) enum Mode {
    Well = b'-',
    WritesHang = b'w',
    SyncsHang = b's',
    ReadsHang = b'r',
    /// Each write, sync and read takes 500 ms.
    DiskSlow = b'd',
    /// Each sync and read takes 200 ms. Writes go to the page cache, as on a disk that is merely busy.
    DiskBusy = b'b',
    CompactionsHang = b'c',
    /// The first worker that uses a socket hangs. It works once in the life of a process.
    WorkerHangs = b't',
    /// The thread `liveness` cannot read the clock, and panics. It works once too.
    ClockFails = b'p',
}

/// The control file of one node's library.
#[derive(Debug)]
pub(crate) struct SickCalls {
    file: PathBuf,
    data: PathBuf,
}

impl SickCalls {
    /// Calls that work. Faults of the disk affect only the directory `data`, whose path must be canonical.
    pub(crate) fn new(file: PathBuf, data: PathBuf) -> anyhow::Result<Self> {
        std::fs::write(&file, [Mode::Well as u8])?;
        Ok(Self { file, data })
    }

    /// The environment variables that the library needs.
    pub(crate) fn environment(&self) -> [(&'static str, String); 2] {
        [
            ("CRIBWORK_CHAOS_SICK", self.file.display().to_string()),
            ("CRIBWORK_CHAOS_DATA", self.data.display().to_string()),
        ]
    }

    pub(crate) fn set(&self, mode: Mode) -> anyhow::Result<()> {
        // The node has mapped the file, and would get SIGBUS if it were truncated.
        Ok(File::options().write(true).open(&self.file)?.write_all(&[mode as u8])?)
    }
}

/// Sets a running process's soft limit on open files. Returns the previous one.
pub(crate) fn limit_files(pid: u32, limit: &str) -> anyhow::Result<String> {
    let before = shell::run(&format!("prlimit --pid {pid} --nofile --output SOFT --noheadings"))?;
    shell::run(&format!("prlimit --pid {pid} --nofile={limit}:"))?;
    Ok(before.trim().to_owned())
}
