//! Replaces a table file or a blob file by a copy with the same content under the active key.
//!
//! RocksDB does not notice. So each byte is written once, and only one file at a time needs further space.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use super::files::Files;
use crate::EngineError;

/// The name of the copy while it is written.
const COPY: &str = "REWRITE";
/// The copy is synced in parts of this size, because the log's fsync waits for writes in flight.
const PART_BYTES: usize = 1 << 20;

/// Removes a copy that was not finished.
pub(crate) fn remove_copy(files: &Files) -> Result<(), EngineError> {
    let path = files.directory.join(COPY);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(EngineError::from_io("remove file", &path, &error))
        }
        _ => Ok(()),
    }
}

/// Rewrites the complete file `name`, unless RocksDB deletes it meanwhile. Only one thread may call this.
pub(crate) fn rewrite(
    files: &Files,
    name: &str,
    is_cancelled: &AtomicBool,
) -> Result<(), EngineError> {
    let (path, copy_path) = (files.directory.join(name), files.directory.join(COPY));
    let work = || -> io::Result<()> {
        let content = files.content(&path)?;
        let (new, mut copy) = (files.new_file(), File::create(&copy_path)?);
        if let Some(new) = &new {
            copy.write_all(&new.header)?;
        }
        let (mut buffer, mut offset) = (vec![0; PART_BYTES], 0);
        while offset < content.bytes {
            if is_cancelled.load(Ordering::Relaxed) {
                return Ok(());
            }
            let count = content.read_at(offset, &mut buffer)?;
            if count == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            if let Some(new) = &new {
                new.cipher.apply(offset, &mut buffer[..count]);
            }
            copy.write_all(&buffer[..count])?;
            copy.sync_data()?;
            offset += count as u64;
        }
        files.replace(&copy_path, &path)
    };
    let worked = work();
    remove_copy(files)?;
    match worked {
        // A deleted file is truncated gradually.
        Err(_) if path.try_exists().is_ok_and(|exists| !exists) => Ok(()),
        worked => worked.map_err(|error| EngineError::from_io("rewrite file", &path, &error)),
    }
}
