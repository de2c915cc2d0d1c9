//! Temporary space for data that does not fit into memory. It is no part of the store: nothing is synced, nothing
//! survives the process, and an error does not stop the node.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use cribwork_encryption::{DataKey, FileCipher};

/// Bytes that can be appended to and read back. Dropping them frees their space. Calls may block.
#[doc(hidden)]
pub trait Scratch: Send {
    /// Adds `bytes` at the end.
    ///
    /// # Errors
    /// If the disk fails or is full. The content is then undefined.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Fills `buffer` from `offset` on.
    ///
    /// # Errors
    /// If the disk fails, or there are too few bytes.
    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
}

impl Scratch for Vec<u8> {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.extend_from_slice(bytes);
        Ok(())
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let rest = usize::try_from(offset).ok().and_then(|offset| self.get(offset..));
        io::Read::read_exact(&mut rest.unwrap_or_default(), buffer)
    }
}

impl Scratch for File {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes)
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }
}

/// A file under a key that is stored nowhere.
struct EncryptedFile {
    file: File,
    cipher: FileCipher,
    bytes: u64,
}

impl Scratch for EncryptedFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut encrypted = vec![0; bytes.len()];
        self.cipher.apply_into(self.bytes, bytes, &mut encrypted);
        self.bytes += bytes.len() as u64;
        self.file.append(&encrypted)
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        Scratch::read(&self.file, offset, buffer)?;
        self.cipher.apply(offset, buffer);
        Ok(())
    }
}

/// A file without a name in the file system of `directory`, which the caller has locked.
pub(crate) fn file_in(directory: &Path, is_encrypted: bool) -> io::Result<Box<dyn Scratch>> {
    static CREATED: AtomicU64 = AtomicU64::new(0);
    let path = directory.join(format!("scratch-{}", CREATED.fetch_add(1, Ordering::Relaxed)));
    let file = File::options().read(true).write(true).create(true).truncate(true).open(&path)?;
    fs::remove_file(path)?;
    if !is_encrypted {
        return Ok(Box::new(file));
    }
    let (cipher, _header) = FileCipher::create(&DataKey::generate(0));
    Ok(Box::new(EncryptedFile { file, cipher, bytes: 0 }))
}
