//! A temporary file of sorted chunks of versions.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use bytes::Bytes;
use twox_hash::XxHash3_128;

use crate::error::BackupError;
use crate::format::changes::{self, Version};

/// The place of some versions in a [`Spill`].
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(super) first_key: Bytes,
    /// The bytes of the keys and values.
    pub(super) bytes: u64,
    offset: u64,
    size: u32,
    /// Of the stored bytes. The digests of a restore are computed from them, and so would not reveal their damage.
    hash: u64,
}

enum Content {
    Memory(Vec<u8>),
    /// A file without a name, whose space is freed even if the process is killed.
    File(File),
}

/// Stores chunks, each compressed by itself.
pub(super) struct Spill {
    /// `None` keeps them in memory.
    directory: Option<PathBuf>,
    /// `None` until the first chunk, so that a restore without changes needs no directory.
    content: Option<Content>,
    size: u64,
}

impl Spill {
    pub(super) fn new(directory: Option<PathBuf>) -> Self {
        Self { directory, content: None, size: 0 }
    }

    /// An empty spill in the same directory.
    pub(super) fn sibling(&self) -> Self {
        Self::new(self.directory.clone())
    }

    /// Stores sorted `versions`, of which there must be at least one.
    pub(super) fn append(&mut self, versions: &[Version]) -> Result<Chunk, BackupError> {
        let stored = lz4_flex::compress_prepend_size(&changes::serialize(versions));
        self.write(&stored).map_err(|error| self.failure(error))?;
        let offset = self.size;
        self.size += stored.len() as u64;
        Ok(Chunk {
            // A copy, because the key may keep a whole chunk in memory.
            first_key: Bytes::copy_from_slice(&versions[0].key),
            bytes: versions.iter().map(Version::bytes).sum(),
            offset,
            size: stored.len() as u32,
            hash: XxHash3_128::oneshot(&stored) as u64,
        })
    }

    fn write(&mut self, stored: &[u8]) -> io::Result<()> {
        let content = match (&mut self.content, &self.directory) {
            (Some(content), _) => content,
            (empty, Some(path)) => empty.insert(Content::File(tempfile::tempfile_in(path)?)),
            (empty, None) => empty.insert(Content::Memory(Vec::new())),
        };
        match content {
            Content::Memory(bytes) => bytes.write_all(stored),
            Content::File(file) => file.write_all(stored),
        }
    }

    /// Reads a chunk that [`Self::append`] has returned.
    pub(super) fn read(&self, chunk: &Chunk) -> Result<Vec<Version>, BackupError> {
        let mut stored = vec![0; chunk.size as usize];
        match &self.content {
            Some(Content::File(file)) => {
                file.read_exact_at(&mut stored, chunk.offset).map_err(|it| self.failure(it))?;
            }
            Some(Content::Memory(bytes)) => {
                stored.copy_from_slice(&bytes[chunk.offset as usize..][..chunk.size as usize]);
            }
            None => {}
        }
        if XxHash3_128::oneshot(&stored) as u64 != chunk.hash {
            return Err(self.failure("a temporary file does not hold what was written"));
        }
        let plain = lz4_flex::decompress_size_prepended(&stored).map_err(|it| self.failure(it))?;
        changes::parse(plain.into()).map_err(|error| self.failure(error))
    }

    fn failure(&self, cause: impl ToString) -> BackupError {
        let directory = self.directory.as_ref().map_or("memory".to_owned(), |it| format!("{it:?}"));
        BackupError::Scratch { directory, why: cause.to_string() }
    }
}
