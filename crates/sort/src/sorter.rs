//! Collects records in sorted runs, and merges those in passes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use crate::spill::{Chunk, Record, Spill};

/// The memory that a record takes besides its key and value.
const RECORD_OVERHEAD: u64 = 192;
/// The sort buffer is this many times the size of a chunk.
const CHUNKS_PER_BUFFER: u64 = 32;
/// Runs that one pass merges into one. The pass holds one chunk of each in memory.
const FAN_IN_MAX: usize = 12;

/// Chunks whose keys ascend, with one record of each key.
type Run = Vec<Chunk>;

/// Takes records in any order, also repeated ones.
pub struct Sorter {
    buffer: BTreeMap<Bytes, (u64, Option<Bytes>)>,
    buffered_bytes: u64,
    buffer_bytes_max: u64,
    spill: Spill,
    runs: Vec<Run>,
}

/// The result of a [`Sorter`].
pub struct Sorted {
    spill: Spill,
    run: Run,
}

impl Sorter {
    /// The temporary files are in `directory`, or else in memory. They have no names, so a crash leaves none behind.
    pub fn new(directory: Option<PathBuf>, buffer_bytes_max: u64) -> Self {
        Self {
            buffer: BTreeMap::new(),
            buffered_bytes: 0,
            buffer_bytes_max,
            spill: Spill::new(directory),
            runs: Vec::new(),
        }
    }

    /// Of several records with one key and rank, the first stays.
    pub fn add(&mut self, key: &[u8], rank: u64, value: Option<&[u8]>) -> io::Result<()> {
        let (copy, length) =
            (|| (rank, value.map(Bytes::copy_from_slice)), value.map_or(0, <[u8]>::len));
        match self.buffer.get_mut(key) {
            Some((other, _)) if *other >= rank => {}
            Some(lower) => {
                self.buffered_bytes += length as u64;
                self.buffered_bytes -= lower.1.as_ref().map_or(0, Bytes::len) as u64;
                *lower = copy();
            }
            None => {
                self.buffered_bytes += (key.len() + length) as u64 + RECORD_OVERHEAD;
                self.buffer.insert(Bytes::copy_from_slice(key), copy());
            }
        }
        if self.buffered_bytes >= self.buffer_bytes_max { self.spill_buffer() } else { Ok(()) }
    }

    fn spill_buffer(&mut self) -> io::Result<()> {
        let mut writer = RunWriter::new(&mut self.spill, self.buffer_bytes_max);
        for (key, (rank, value)) in std::mem::take(&mut self.buffer) {
            writer.add(Record { key, rank, value })?;
        }
        self.runs.push(writer.finish()?);
        self.buffered_bytes = 0;
        Ok(())
    }

    /// As [`Self::finish`], but needs no file if all records have fitted into the buffer.
    pub fn finish_in_memory_if_small(mut self) -> io::Result<Sorted> {
        if self.runs.is_empty() {
            self.spill = Spill::new(None);
        }
        self.finish()
    }

    /// Merges the runs in passes. Each pass writes a new file, and frees the one before.
    pub fn finish(mut self) -> io::Result<Sorted> {
        self.spill_buffer()?;
        let (mut spill, mut runs) = (self.spill, self.runs);
        while runs.len() > 1 {
            let mut next = spill.sibling();
            let merged = runs.chunks(FAN_IN_MAX).map(|group| {
                merge(&spill, group, RunWriter::new(&mut next, self.buffer_bytes_max))
            });
            runs = merged.collect::<Result<_, _>>()?;
            spill = next;
        }
        Ok(Sorted { spill, run: runs.pop().unwrap_or_default() })
    }
}

impl Sorted {
    /// All chunks, in key order.
    pub fn chunks(&self) -> &[Chunk] {
        &self.run
    }

    pub fn read(&self, chunk: &Chunk) -> io::Result<Vec<Record>> {
        self.spill.read(chunk)
    }

    /// All records, in key order.
    pub fn records(self: &Arc<Self>) -> Records {
        Records { sorted: self.clone(), next_chunk: 0, read: Vec::new().into_iter() }
    }
}

pub struct Records {
    sorted: Arc<Sorted>,
    next_chunk: usize,
    read: std::vec::IntoIter<Record>,
}

impl Records {
    pub fn try_next(&mut self) -> io::Result<Option<Record>> {
        if self.read.len() == 0
            && let Some(chunk) = self.sorted.run.get(self.next_chunk)
        {
            self.read = self.sorted.read(chunk)?.into_iter();
            self.next_chunk += 1;
        }
        Ok(self.read.next())
    }
}

/// Writes the highest record of each key in `runs`.
fn merge(spill: &Spill, runs: &[Run], mut writer: RunWriter<'_>) -> io::Result<Run> {
    let mut inputs: Vec<_> = runs.iter().map(|run| (run.iter(), VecDeque::new())).collect();
    loop {
        for (chunks, records) in &mut inputs {
            if records.is_empty()
                && let Some(chunk) = chunks.next()
            {
                *records = spill.read(chunk)?.into();
            }
        }
        let heads = inputs.iter().filter_map(|(_, records)| records.front());
        let highest = heads.min_by_key(|it: &&Record| (&it.key, Reverse(it.rank))).cloned();
        let Some(highest) = highest else { return writer.finish() };
        for (_, records) in &mut inputs {
            if records.front().is_some_and(|it| it.key == highest.key) {
                records.pop_front();
            }
        }
        // A copy, because each record of a pending chunk could keep another input chunk in memory.
        let (key, value) = (Bytes::copy_from_slice(&highest.key), highest.value.as_deref());
        writer.add(Record { key, rank: highest.rank, value: value.map(Bytes::copy_from_slice) })?;
    }
}

/// Divides ascending records into chunks.
struct RunWriter<'s> {
    spill: &'s mut Spill,
    chunk_bytes: u64,
    pending: Vec<Record>,
    pending_bytes: u64,
    run: Run,
}

impl<'s> RunWriter<'s> {
    fn new(spill: &'s mut Spill, buffer_bytes: u64) -> Self {
        let chunk_bytes = buffer_bytes / CHUNKS_PER_BUFFER;
        Self { spill, chunk_bytes, pending: Vec::new(), pending_bytes: 0, run: Vec::new() }
    }

    fn add(&mut self, record: Record) -> io::Result<()> {
        self.pending_bytes += record.bytes() + RECORD_OVERHEAD;
        self.pending.push(record);
        if self.pending_bytes >= self.chunk_bytes { self.end_chunk() } else { Ok(()) }
    }

    fn end_chunk(&mut self) -> io::Result<()> {
        if !self.pending.is_empty() {
            self.run.push(self.spill.append(&self.pending)?);
        }
        self.pending.clear();
        self.pending_bytes = 0;
        Ok(())
    }

    fn finish(mut self) -> io::Result<Run> {
        self.end_chunk()?;
        Ok(self.run)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_record_of_each_key_stays_within_and_across_runs() {
        let directory = tempfile::tempdir().unwrap();
        let record = |number: u64| Record {
            key: (number * 7919 % 101).to_string().into(),
            rank: number * 37 % 1000,
            value: number.is_multiple_of(2).then(|| vec![7; number as usize % 3].into()),
        };
        let mut expected: Vec<_> = (0..1000).map(record).collect();
        expected.sort_by_key(|it| (it.key.clone(), Reverse(it.rank)));
        expected.dedup_by_key(|it| it.key.clone());
        for buffer_bytes in [1, 3000, 1 << 20] {
            let mut sorter = Sorter::new(Some(directory.path().to_owned()), buffer_bytes);
            for Record { key, rank, value } in (0..1000).map(record) {
                sorter.add(&key, rank, value.as_deref()).unwrap();
                assert!(sorter.buffered_bytes < buffer_bytes);
            }
            let mut records = Arc::new(sorter.finish().unwrap()).records();
            assert_eq!(
                Vec::from_iter(std::iter::from_fn(|| records.try_next().unwrap())),
                expected
            );
            assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        }
    }
}
