//! A small read that reaches the disk, which shows whether the store can still open and read its files.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::io::Errno;

/// Reads a file that RocksDB writes once. Returns false if the process can open no more files. Other errors are left to
/// the reads of real data.
pub(super) fn read(database: &Path) -> bool {
    let read = || -> io::Result<usize> {
        let file = File::open(database.join("IDENTITY"))?;
        #[cfg(target_os = "linux")]
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
        file.read_at(&mut [0; 64], 0)
    };
    let errno = read().err().and_then(|error| Errno::from_io_error(&error));
    !matches!(errno, Some(Errno::MFILE | Errno::NFILE))
}
