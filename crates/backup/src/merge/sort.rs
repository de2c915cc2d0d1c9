//! An external sort that keeps only the newest version of each key.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use cribwork_types::Timestamp;

use super::spill::{Chunk, Spill};
use crate::error::BackupError;
use crate::format::changes::Version;
use crate::repository::{SORT_BYTES_MAX, Scratch};

/// The memory that a version takes besides its key and value.
const VERSION_OVERHEAD: u64 = 192;
/// The sort buffer is this many times the size of a chunk.
const CHUNKS_PER_BUFFER: u64 = 32;
/// Runs that one pass merges into one. The pass holds one chunk of each in memory.
const FAN_IN_MAX: usize = 12;

/// Chunks whose keys ascend, with one version of each key.
type Run = Vec<Chunk>;

/// Takes versions in any order, also repeated ones.
pub(super) struct Sorter {
    buffer: BTreeMap<Bytes, (Timestamp, Option<Bytes>)>,
    buffered_bytes: u64,
    buffer_bytes_max: u64,
    spill: Spill,
    runs: Vec<Run>,
}

/// The result of a [`Sorter`].
pub(super) struct Sorted {
    spill: Spill,
    run: Run,
}

impl Sorter {
    pub(super) fn new(scratch: &Scratch) -> Self {
        Self {
            buffer: BTreeMap::new(),
            buffered_bytes: 0,
            buffer_bytes_max: scratch.sort_bytes.min(SORT_BYTES_MAX),
            spill: Spill::new(scratch.directory.clone()),
            runs: Vec::new(),
        }
    }

    /// Copies `version`, because its bytes would keep its whole file in memory.
    pub(super) fn add(&mut self, version: &Version) -> Result<(), BackupError> {
        let copy = || (version.commit_ts, version.value.as_deref().map(Bytes::copy_from_slice));
        let length = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len) as u64;
        match self.buffer.get_mut(&version.key) {
            Some((ts, _)) if *ts >= version.commit_ts => {}
            Some(older) => {
                self.buffered_bytes =
                    self.buffered_bytes - length(&older.1) + length(&version.value);
                *older = copy();
            }
            None => {
                self.buffered_bytes += version.bytes() + VERSION_OVERHEAD;
                self.buffer.insert(Bytes::copy_from_slice(&version.key), copy());
            }
        }
        if self.buffered_bytes >= self.buffer_bytes_max { self.spill_buffer() } else { Ok(()) }
    }

    fn spill_buffer(&mut self) -> Result<(), BackupError> {
        let mut writer = RunWriter::new(&mut self.spill, self.buffer_bytes_max);
        for (key, (commit_ts, value)) in std::mem::take(&mut self.buffer) {
            writer.add(Version { key, commit_ts, value })?;
        }
        self.runs.push(writer.finish()?);
        self.buffered_bytes = 0;
        Ok(())
    }

    /// Merges the runs in passes. Each pass writes a new file, and frees the one before.
    pub(super) fn finish(mut self) -> Result<Sorted, BackupError> {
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
    pub(super) fn chunks(&self) -> &[Chunk] {
        &self.run
    }

    pub(super) fn read(&self, chunk: &Chunk) -> Result<Vec<Version>, BackupError> {
        self.spill.read(chunk)
    }
}

/// Writes the newest version of each key in `runs`.
fn merge(spill: &Spill, runs: &[Run], mut writer: RunWriter<'_>) -> Result<Run, BackupError> {
    let mut inputs: Vec<_> = runs.iter().map(|run| (run.iter(), VecDeque::new())).collect();
    loop {
        for (chunks, versions) in &mut inputs {
            if versions.is_empty()
                && let Some(chunk) = chunks.next()
            {
                *versions = spill.read(chunk)?.into();
            }
        }
        let heads = inputs.iter().filter_map(|(_, versions)| versions.front());
        let newest = heads.min_by_key(|it: &&Version| (&it.key, Reverse(it.commit_ts))).cloned();
        let Some(newest) = newest else { return writer.finish() };
        for (_, versions) in &mut inputs {
            if versions.front().is_some_and(|it| it.key == newest.key) {
                versions.pop_front();
            }
        }
        // A copy, because each version of a pending chunk could keep another input chunk in memory.
        let (key, value) = (Bytes::copy_from_slice(&newest.key), newest.value.as_deref());
        writer.add(Version {
            key,
            commit_ts: newest.commit_ts,
            value: value.map(Bytes::copy_from_slice),
        })?;
    }
}

/// Divides ascending versions into chunks.
struct RunWriter<'s> {
    spill: &'s mut Spill,
    chunk_bytes: u64,
    pending: Vec<Version>,
    pending_bytes: u64,
    run: Run,
}

impl<'s> RunWriter<'s> {
    fn new(spill: &'s mut Spill, buffer_bytes: u64) -> Self {
        let chunk_bytes = buffer_bytes / CHUNKS_PER_BUFFER;
        Self { spill, chunk_bytes, pending: Vec::new(), pending_bytes: 0, run: Vec::new() }
    }

    fn add(&mut self, version: Version) -> Result<(), BackupError> {
        self.pending_bytes += version.bytes() + VERSION_OVERHEAD;
        self.pending.push(version);
        if self.pending_bytes >= self.chunk_bytes { self.end_chunk() } else { Ok(()) }
    }

    fn end_chunk(&mut self) -> Result<(), BackupError> {
        if !self.pending.is_empty() {
            self.run.push(self.spill.append(&self.pending)?);
        }
        self.pending.clear();
        self.pending_bytes = 0;
        Ok(())
    }

    fn finish(mut self) -> Result<Run, BackupError> {
        self.end_chunk()?;
        Ok(self.run)
    }
}
