//! A stable external merge sort of protobuf messages by a key.
//!
//! A full buffer is sorted and appended to a temporary file as a *run*. The file has no name, so a crash leaves nothing
//! behind. A record is the lengths of its key and message (4 bytes each), and then both.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::marker::PhantomData;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use prost::Message;

use crate::error::FileError;
use crate::input::Input;

/// The size of a run. Less than this is sorted without a file.
const RUN_BYTES: usize = 8 << 20;
/// Maximum number of runs. A merge holds a buffer and a record for each.
const RUNS_MAX: usize = 8192;
const LENGTHS_BYTES: usize = 8;

/// Collects messages in any order.
pub(crate) struct Sorter<M> {
    directory: PathBuf,
    run_bytes: usize,
    buffer: Vec<u8>,
    /// Where each record of `buffer` starts, where its key ends, and where it ends.
    records: Vec<[usize; 3]>,
    file: Option<File>,
    runs: Vec<Range<u64>>,
    message: PhantomData<M>,
}

impl<M: Message + Default> Sorter<M> {
    /// The temporary file, if one is needed, is in `directory`.
    pub(crate) fn new(directory: &Path) -> Self {
        let (buffer, records, file, runs, message) = Default::default();
        let directory = directory.to_owned();
        Self { directory, run_bytes: RUN_BYTES, buffer, records, file, runs, message }
    }

    pub(crate) fn push(&mut self, key: &[u8], message: &M) -> Result<(), FileError> {
        let (start, message) = (self.buffer.len(), message.encode_to_vec());
        self.buffer.put_u32(key.len() as u32);
        self.buffer.put_u32(message.len() as u32);
        self.buffer.put_slice(key);
        self.buffer.put_slice(&message);
        self.records.push([start, start + LENGTHS_BYTES + key.len(), self.buffer.len()]);
        if self.buffer.len() >= self.run_bytes {
            self.file = Some(self.spill().map_err(FileError::Sort)?);
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> Result<Sorted<M>, FileError> {
        let input: Arc<dyn Input> = if self.file.is_some() {
            Arc::new(self.spill().map_err(FileError::Sort)?)
        } else {
            let mut run = Vec::with_capacity(self.buffer.len());
            self.write_run(&mut run).map_err(FileError::Sort)?;
            Arc::new(run)
        };
        Ok(Sorted { input, runs: self.runs, message: PhantomData })
    }

    /// Appends the buffer to the file, which it takes or creates.
    fn spill(&mut self) -> io::Result<File> {
        if self.runs.len() == RUNS_MAX {
            return Err(io::Error::other(format!("they exceed {} bytes", RUNS_MAX * RUN_BYTES)));
        }
        let file = self.file.take().map_or_else(|| tempfile::tempfile_in(&self.directory), Ok)?;
        self.write_run(BufWriter::new(&file))?;
        Ok(file)
    }

    fn write_run(&mut self, mut output: impl Write) -> io::Result<()> {
        let buffer = &self.buffer;
        self.records.sort_by_key(|&[start, key_end, _]| &buffer[start + LENGTHS_BYTES..key_end]);
        for [start, _, end] in self.records.drain(..) {
            output.write_all(&buffer[start..end])?;
        }
        let start = self.runs.last().map_or(0, |run| run.end);
        self.runs.push(start..start + buffer.len() as u64);
        self.buffer.clear();
        output.flush()
    }
}

/// Sorted runs, which can be merged any number of times.
pub(crate) struct Sorted<M> {
    input: Arc<dyn Input>,
    runs: Vec<Range<u64>>,
    message: PhantomData<M>,
}

impl<M: Message + Default> Sorted<M> {
    pub(crate) fn merge(&self) -> Result<Merge<M>, FileError> {
        let open = |left| BufReader::new(Run { input: self.input.clone(), left });
        let runs = self.runs.iter().cloned().map(open).collect();
        let mut merge = Merge { runs, heads: BinaryHeap::new(), message: PhantomData };
        (0..self.runs.len()).try_for_each(|run| merge.advance(run)).map_err(FileError::Sort)?;
        Ok(merge)
    }
}

/// The messages in the order of their keys. Those with equal keys come in the order in which they were pushed.
pub(crate) struct Merge<M> {
    runs: Vec<BufReader<Run>>,
    /// The next record of each run: its key, the run's number, and its message.
    heads: BinaryHeap<Reverse<(Bytes, usize, Bytes)>>,
    message: PhantomData<M>,
}

impl<M: Message + Default> Merge<M> {
    pub(crate) fn peek_key(&self) -> Option<&Bytes> {
        self.heads.peek().map(|Reverse((key, ..))| key)
    }

    pub(crate) fn pop(&mut self) -> Result<Option<(Bytes, M)>, FileError> {
        let Some(Reverse((key, run, message))) = self.heads.pop() else { return Ok(None) };
        self.advance(run).map_err(FileError::Sort)?;
        let message = M::decode(message).map_err(|error| FileError::Sort(error.into()))?;
        Ok(Some((key, message)))
    }

    fn advance(&mut self, run: usize) -> io::Result<()> {
        let (reader, mut lengths) = (&mut self.runs[run], [0; LENGTHS_BYTES]);
        if reader.fill_buf()?.is_empty() {
            return Ok(());
        }
        reader.read_exact(&mut lengths)?;
        let mut lengths = &lengths[..];
        let key_bytes = lengths.get_u32() as usize;
        let mut record = vec![0; key_bytes + lengths.get_u32() as usize];
        reader.read_exact(&mut record)?;
        let mut record = Bytes::from(record);
        self.heads.push(Reverse((record.split_to(key_bytes), run, record)));
        Ok(())
    }
}

struct Run {
    input: Arc<dyn Input>,
    left: Range<u64>,
}

impl Read for Run {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = buffer.len().min((self.left.end - self.left.start) as usize);
        self.input.read_into(&mut buffer[..bytes], self.left.start)?;
        self.left.start += bytes as u64;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_keys_keep_their_order_within_and_across_runs() {
        let directory = tempfile::tempdir().unwrap();
        let record = |number: u32| (Bytes::from((number * 7919 % 101).to_string()), number);
        let mut expected: Vec<_> = (0..1000).map(record).collect();
        expected.sort();
        for run_bytes in [1, 3000, RUN_BYTES] {
            let mut sorter = Sorter { run_bytes, ..Sorter::new(directory.path()) };
            for (key, number) in (0..1000).map(record) {
                sorter.push(&key, &number).unwrap();
                assert!(sorter.buffer.len() < run_bytes);
            }
            let mut merge = sorter.finish().unwrap().merge().unwrap();
            assert_eq!(Vec::from_iter(std::iter::from_fn(|| merge.pop().unwrap())), expected);
            assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        }
    }
}
