//! What the logs of all ranges keep in memory together, and its bound.
//!
//! Each log keeps its newest entries, up to a bound of its own. Of thousands of ranges that would be gigabytes. So whoever
//! was appended to longest ago gives up what it keeps, until the others fit. Beside that, logs keep what is on its way to
//! the disk, which the queue of the log writer bounds, and the little that they read when they are opened.
//!
//! All logs share one lock here. The log writer calls back for one append after the other, so nobody waits for it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use cribwork_types::RangeId;
use parking_lot::Mutex;

use super::Inner;

/// Shared by all logs of a node.
pub(crate) struct EntryCaches {
    /// Bytes of entries that one log may keep.
    pub(super) each_max: usize,
    /// The same of all together.
    all_max: usize,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    bytes: usize,
    /// Counts appends.
    turn: u64,
    caches: BTreeMap<RangeId, CacheSize>,
}

/// What a log kept after its last append.
struct CacheSize {
    bytes: usize,
    turn: u64,
    log: Weak<Mutex<Inner>>,
}

impl EntryCaches {
    pub(crate) fn new(each_max: usize, all_max: usize) -> Self {
        Self { each_max, all_max, held: Mutex::default() }
    }

    /// The log of `range` was appended to, and keeps `bytes`. Returns those that are to give up what they keep. Called
    /// with that log locked; the others are locked only after it.
    pub(super) fn note(
        &self,
        range: RangeId,
        log: &Arc<Mutex<Inner>>,
        bytes: usize,
    ) -> Vec<Arc<Mutex<Inner>>> {
        let mut held = self.held.lock();
        held.turn += 1;
        let tail = CacheSize { bytes, turn: held.turn, log: Arc::downgrade(log) };
        held.take(range);
        held.bytes += bytes;
        held.caches.insert(range, tail);
        match held.bytes > self.all_max {
            // Some more than necessary, so that not every append has to look for them.
            true => held.take_oldest(self.all_max / 8 * 7),
            false => Vec::new(),
        }
    }

    /// The log of `range` goes, with all that it keeps.
    pub(super) fn forget(&self, range: RangeId) {
        self.held.lock().take(range);
    }
}

impl Held {
    fn take(&mut self, range: RangeId) -> Option<CacheSize> {
        let tail = self.caches.remove(&range)?;
        self.bytes -= tail.bytes;
        Some(tail)
    }

    /// Takes out those that were appended to longest ago, until the others keep no more than `bytes`.
    fn take_oldest(&mut self, bytes: usize) -> Vec<Arc<Mutex<Inner>>> {
        let turns = self.caches.iter().map(|(range, tail)| (tail.turn, *range));
        let mut by_turn: Vec<(u64, RangeId)> = turns.collect();
        by_turn.sort_unstable();
        let mut oldest = Vec::new();
        for (_, range) in by_turn {
            if self.bytes <= bytes {
                break;
            }
            oldest.extend(self.take(range).and_then(|tail| tail.log.upgrade()));
        }
        oldest
    }
}

#[cfg(test)]
mod tests {
    use cribwork_engine::MemoryEngine;

    use super::*;
    use crate::log::RangeLog;
    use crate::log::tests::grown_among;

    #[tokio::test]
    async fn all_logs_together_keep_no_more_than_a_node_may() {
        let (engine, caches) = (MemoryEngine::new(), Arc::new(EntryCaches::new(1 << 20, 400)));
        let kept = |log: &Arc<RangeLog>| log.inner.lock().tail_bytes;
        let mut logs = Vec::new();
        for range in 1..=40 {
            logs.push(grown_among(&caches, RangeId(range), &engine, 3).await);
            let all: usize = logs.iter().map(kept).sum();
            assert!(all <= 400, "{all} bytes in {range} logs");
            assert_eq!(all, caches.held.lock().bytes);
        }
        let (oldest, newest) = (&logs[0], &logs[39]);
        assert_eq!((kept(oldest), kept(newest) > 0), (0, true));
        let read = |log: &Arc<RangeLog>| log.read(0, u64::MAX).unwrap();
        assert_eq!(read(oldest), read(newest), "nothing is lost");
        logs.iter().for_each(|log| log.close());
        assert!(caches.held.lock().caches.is_empty(), "who is closed is forgotten");
    }
}
