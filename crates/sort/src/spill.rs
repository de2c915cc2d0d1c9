//! A temporary file of sorted chunks of records.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use bytes::{Buf, BufMut, Bytes};
use twox_hash::XxHash3_128;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: Bytes,
    pub rank: u64,
    pub value: Option<Bytes>,
}

impl Record {
    pub(crate) fn bytes(&self) -> u64 {
        (self.key.len() + self.value.as_ref().map_or(0, Bytes::len)) as u64
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32(self.key.len() as u32);
        out.put_u32(self.value.as_ref().map_or(0, |value| 1 + value.len() as u32));
        out.put_u64(self.rank);
        out.put_slice(&self.key);
        out.put_slice(self.value.as_deref().unwrap_or_default());
    }

    /// `plain` has passed the check of its hash.
    fn decode(plain: &mut Bytes) -> Self {
        let (key, value, rank) =
            (plain.get_u32() as usize, plain.get_u32() as usize, plain.get_u64());
        let key = plain.split_to(key);
        Self { key, rank, value: value.checked_sub(1).map(|bytes| plain.split_to(bytes)) }
    }
}

/// The place of some records in the temporary file.
#[derive(Debug)]
pub struct Chunk {
    pub first_key: Bytes,
    /// The bytes of the keys and values.
    pub bytes: u64,
    offset: u64,
    size: u32,
    /// Of the stored bytes. A caller's later checksums are computed from them, and would not reveal their damage.
    hash: u64,
}

enum Content {
    Memory(Vec<u8>),
    /// A file without a name, whose space is freed even if the process is killed.
    File(File),
}

/// Stores chunks, each compressed by itself.
pub(crate) struct Spill {
    /// `None` keeps them in memory.
    directory: Option<PathBuf>,
    /// `None` until the first chunk, so that an empty sort needs no directory.
    content: Option<Content>,
    size: u64,
}

impl Spill {
    pub(crate) fn new(directory: Option<PathBuf>) -> Self {
        Self { directory, content: None, size: 0 }
    }

    /// An empty spill in the same directory.
    pub(crate) fn sibling(&self) -> Self {
        Self::new(self.directory.clone())
    }

    /// Stores sorted `records`, of which there must be at least one.
    pub(crate) fn append(&mut self, records: &[Record]) -> io::Result<Chunk> {
        let mut plain = Vec::new();
        records.iter().for_each(|it| it.encode(&mut plain));
        let stored = lz4_flex::block::compress_prepend_size(&plain);
        self.write(&stored)?;
        let offset = self.size;
        self.size += stored.len() as u64;
        Ok(Chunk {
            // A copy, because the key may keep a whole chunk in memory.
            first_key: Bytes::copy_from_slice(&records[0].key),
            bytes: records.iter().map(Record::bytes).sum(),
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
    pub(crate) fn read(&self, chunk: &Chunk) -> io::Result<Vec<Record>> {
        let mut stored = vec![0; chunk.size as usize];
        match &self.content {
            Some(Content::File(file)) => {
                file.read_exact_at(&mut stored, chunk.offset)?;
            }
            Some(Content::Memory(bytes)) => {
                stored.copy_from_slice(&bytes[chunk.offset as usize..][..chunk.size as usize]);
            }
            None => {}
        }
        if XxHash3_128::oneshot(&stored) as u64 != chunk.hash {
            return Err(io::Error::other("a temporary file does not hold what was written"));
        }
        let mut plain = Bytes::from(
            lz4_flex::block::decompress_size_prepended(&stored).map_err(io::Error::other)?,
        );
        Ok(std::iter::from_fn(|| plain.has_remaining().then(|| Record::decode(&mut plain)))
            .collect())
    }
}
