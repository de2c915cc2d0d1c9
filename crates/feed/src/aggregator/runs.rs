//! Sorted runs of changes in scratch space, and their merge: the two halves of an external sort.
//!
//! A change is stored as its commit and start timestamps, the lengths of its key and value, the key, and the value.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, btree_map};
use std::io;

use bytes::{Buf, BufMut, Bytes};
use cribwork_engine::Scratch;
use prometheus_client::metrics::gauge::Gauge;

const HEADER_BYTES: usize = 24;
/// The value length of a deletion.
const DELETED: u32 = u32::MAX;
/// The most bytes of one read or write, unless a single change has more.
const BUFFER_BYTES_MAX: usize = 256 << 10;
/// The read buffers of all runs of a merge.
const BUFFERS_BYTES: usize = 8 << 20;

/// The commit timestamp, start timestamp and key of a change.
pub(super) type Order = (u64, u64, Bytes);
/// A change, with its value; `None` for a deletion.
pub(super) type Entry = (Order, Option<Bytes>);

/// Runs, one after the other in the same space.
pub(super) struct Runs {
    scratch: Box<dyn Scratch>,
    /// Where each finished run ends.
    ends: Vec<u64>,
    written: u64,
    buffer: Vec<u8>,
    /// The bytes that all feeds of the node have in scratch space.
    spilled: Gauge,
}

impl Runs {
    pub(super) fn new(scratch: Box<dyn Scratch>, spilled: Gauge) -> Self {
        Self { scratch, ends: Vec::new(), written: 0, buffer: Vec::new(), spilled }
    }

    pub(super) fn count(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    /// Adds a change to the current run. It must sort after the run's other changes.
    pub(super) fn push(&mut self, ((commit_ts, start_ts, key), value): Entry) -> io::Result<()> {
        self.buffer.put_u64(commit_ts);
        self.buffer.put_u64(start_ts);
        self.buffer.put_u32(key.len() as u32);
        self.buffer.put_u32(value.as_ref().map_or(DELETED, |value| value.len() as u32));
        self.buffer.put(key);
        self.buffer.put(value.unwrap_or_default());
        if self.buffer.len() >= BUFFER_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    pub(super) fn end_run(&mut self) -> io::Result<()> {
        self.flush()?;
        self.ends.push(self.written);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        let buffer = std::mem::take(&mut self.buffer);
        self.written += buffer.len() as u64;
        self.spilled.inc_by(buffer.len() as i64);
        self.scratch.append(&buffer)
    }
}

impl Drop for Runs {
    fn drop(&mut self) {
        self.spilled.dec_by(self.written as i64);
    }
}

/// The position of a merge in one run. A value stays on disk until its change is taken, because it may be large.
struct Reader {
    /// The bytes after `buffer`.
    unread: std::ops::Range<u64>,
    buffer: Bytes,
    value_length: u32,
}

impl Reader {
    fn take(&mut self, runs: &Runs, length: usize) -> io::Result<Bytes> {
        if let Some(missing @ 1..) = length.checked_sub(self.buffer.len()) {
            let usual = (BUFFERS_BYTES / runs.count()).min(BUFFER_BYTES_MAX) as u64;
            let more =
                missing.max(usual.min(self.unread.end.saturating_sub(self.unread.start)) as usize);
            let mut buffer = vec![0; self.buffer.len() + more];
            let (kept, new) = buffer.split_at_mut(self.buffer.len());
            kept.copy_from_slice(&self.buffer);
            runs.scratch.read(self.unread.start, new)?;
            self.unread.start += more as u64;
            self.buffer = buffer.into();
        }
        Ok(self.buffer.split_to(length))
    }

    fn next_order(&mut self, runs: &Runs) -> io::Result<Option<Order>> {
        if self.buffer.is_empty() && self.unread.is_empty() {
            self.buffer = Bytes::new();
            return Ok(None);
        }
        let mut header = self.take(runs, HEADER_BYTES)?;
        let (commit_ts, start_ts, key_length) =
            (header.get_u64(), header.get_u64(), header.get_u32());
        self.value_length = header.get_u32();
        Ok(Some((commit_ts, start_ts, self.take(runs, key_length as usize)?)))
    }

    fn value(&mut self, runs: &Runs) -> io::Result<Option<Bytes>> {
        let length = self.value_length;
        (length != DELETED).then(|| self.take(runs, length as usize)).transpose()
    }
}

/// Yields the changes of some runs and of a map in order, each once.
pub(super) struct Merge {
    runs: Option<Runs>,
    readers: Vec<Reader>,
    recent: btree_map::IntoIter<Order, Option<Bytes>>,
    recent_value: Option<Bytes>,
    /// The next change of each run, with the run's index, and of `recent`.
    heads: BinaryHeap<Reverse<(Order, Option<usize>)>>,
}

impl Merge {
    pub(super) fn new(
        runs: Option<Runs>,
        recent: BTreeMap<Order, Option<Bytes>>,
    ) -> io::Result<Self> {
        let mut start = 0;
        let reader = |end: &u64| Reader {
            unread: std::mem::replace(&mut start, *end)..*end,
            buffer: Bytes::new(),
            value_length: DELETED,
        };
        let readers: Vec<Reader> = runs.iter().flat_map(|runs| &runs.ends).map(reader).collect();
        let (recent, heads) = (recent.into_iter(), BinaryHeap::new());
        let mut merge = Self { runs, readers, recent, recent_value: None, heads };
        for source in (0..merge.readers.len()).map(Some).chain([None]) {
            merge.advance(source)?;
        }
        Ok(merge)
    }

    pub(super) fn peek(&self) -> Option<&Order> {
        self.heads.peek().map(|Reverse((order, _))| order)
    }

    pub(super) fn pop(&mut self) -> io::Result<Option<Entry>> {
        while let Some(Reverse((order, source))) = self.heads.pop() {
            let value = match source.zip(self.runs.as_ref()) {
                Some((index, runs)) => self.readers[index].value(runs)?,
                None => self.recent_value.take(),
            };
            self.advance(source)?;
            if self.peek() != Some(&order) {
                return Ok(Some((order, value)));
            }
        }
        Ok(None)
    }

    fn advance(&mut self, source: Option<usize>) -> io::Result<()> {
        let order = match source.zip(self.runs.as_ref()) {
            Some((index, runs)) => self.readers[index].next_order(runs)?,
            None => self.recent.next().map(|(order, value)| {
                self.recent_value = value;
                order
            }),
        };
        self.heads.extend(order.map(|order| Reverse((order, source))));
        Ok(())
    }
}
