//! The store-wide limit on the entry caches of all logs.
//!
//! Each log caches its newest entries up to its own limit. With thousands of ranges that would add up to gigabytes, so
//! the least recently appended logs drop their caches until the rest fit. Logs also hold entries in flight to the disk,
//! which the log writer's queue bounds, and the few that they read when opened.
//!
//! All logs share one lock here. It is uncontended, because the log writer runs its callbacks one at a time.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use cribwork_types::RangeId;
use parking_lot::Mutex;

use super::Inner;

/// Shared by all logs of a node.
pub(crate) struct EntryCaches {
    /// The limit for one log, in bytes.
    pub(super) each_max: usize,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    bytes: usize,
    /// The limit for all logs together.
    bytes_max: usize,
    /// Counts appends.
    turn: u64,
    caches: BTreeMap<RangeId, CacheSize>,
}

/// The size of a log's cache after its last append.
struct CacheSize {
    bytes: usize,
    turn: u64,
    log: Weak<Mutex<Inner>>,
}

impl EntryCaches {
    pub(crate) fn new(each_max: usize, all_max: usize) -> Self {
        Self { each_max, held: Mutex::new(Held { bytes_max: all_max, ..Held::default() }) }
    }

    /// Sets the limit for all logs together. It applies from the next append.
    pub(crate) fn set_limit(&self, all_max: usize) {
        self.held.lock().bytes_max = all_max;
    }

    /// The sum of what each log cached after its last append.
    pub(crate) fn used(&self) -> usize {
        self.held.lock().bytes
    }

    /// Records that the log of `range` caches `bytes` after an append. Returns the logs that must drop their caches.
    /// The caller holds this log's lock, and must release it before locking those.
    pub(super) fn note(
        &self,
        range: RangeId,
        log: &Arc<Mutex<Inner>>,
        bytes: usize,
    ) -> Vec<Arc<Mutex<Inner>>> {
        let mut held = self.held.lock();
        held.turn += 1;
        let tail = CacheSize { bytes, turn: held.turn, log: Arc::downgrade(log) };
        let before = held.caches.insert(range, tail).map_or(0, |before| before.bytes);
        held.bytes = held.bytes - before + bytes;
        let all_max = held.bytes_max;
        match held.bytes > all_max {
            // Evict a little extra, so that not every append has to search.
            true => held.take_oldest(all_max / 8 * 7),
            false => Vec::new(),
        }
    }

    /// Removes the closed log of `range` from the accounting.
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

    /// Removes the least recently appended logs until the rest cache at most `bytes`.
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
        assert!(caches.held.lock().caches.is_empty(), "closed logs are removed");
    }
}
