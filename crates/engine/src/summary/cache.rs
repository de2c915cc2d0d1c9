//! The decoded summaries of recently used files. Those of deleted files age out.

use std::collections::HashMap;
use std::sync::Arc;

use super::part::{Part, Summary};

/// Summaries by file number, in two generations. When `current` has half of the memory, it replaces `previous`.
#[derive(Default)]
pub(crate) struct SummaryCache {
    current: HashMap<u64, Arc<Summary>>,
    current_bytes: u64,
    previous: HashMap<u64, Arc<Summary>>,
    bytes_max: u64,
}

impl SummaryCache {
    pub(crate) fn set_limit(&mut self, bytes_max: u64) {
        self.bytes_max = bytes_max;
    }

    pub(crate) fn get(&mut self, file: u64) -> Option<Arc<Summary>> {
        if let Some(summary) = self.previous.remove(&file) {
            self.insert(file, summary);
        }
        self.current.get(&file).cloned()
    }

    pub(crate) fn insert(&mut self, file: u64, summary: Arc<Summary>) {
        let parts: usize = summary.parts.iter().map(Part::memory_bytes).sum();
        let bytes = (size_of::<Summary>() + parts) as u64;
        if self.current_bytes + bytes > self.bytes_max / 2 {
            (self.previous, self.current_bytes) = (std::mem::take(&mut self.current), 0);
        }
        self.current_bytes += bytes;
        self.current.insert(file, summary);
    }
}
