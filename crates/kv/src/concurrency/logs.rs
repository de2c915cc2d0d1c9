//! Predicts the keys of the next entries of logs, so that a command can latch them before it reads the counters.
//!
//! Commands that append to one log take turns, and each leaves the new count for the next. A wrong prediction costs one
//! more evaluation.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange, log_key};
use parking_lot::Mutex;

use super::latches::{HeldLatches, Latches, slot};

/// Most logs whose counts are known. Beyond that, all are forgotten.
const COUNTS_MAX: usize = 16_384;

pub(crate) struct Logs {
    turns: Arc<Latches>,
    /// By the slot of the counter.
    counts: Mutex<HashMap<u64, u64>>,
}

impl Logs {
    pub(crate) fn new(waiters_max: usize) -> Self {
        Self { turns: Latches::new(waiters_max), counts: Mutex::default() }
    }

    /// Waits for the turn at the logs of these counters. `None` if too many commands wait.
    pub(crate) async fn take_turn(&self, appends: &BTreeMap<Bytes, u64>) -> Option<HeldLatches> {
        let slots = appends.keys().map(|counter| slot(Cf::Lock, counter)).collect();
        self.turns.acquire(slots, || {}).await.ok()
    }

    /// The keys in `range` that so many `appends` to each counter will probably get.
    pub(crate) fn next_keys(
        &self,
        appends: &BTreeMap<Bytes, u64>,
        range: &KeyRange,
    ) -> BTreeSet<Bytes> {
        let counts = self.counts.lock();
        let keys = appends.iter().flat_map(|(counter, appends)| {
            let count = counts.get(&slot(Cf::Lock, counter)).copied().unwrap_or(0);
            let prefix = log_key::prefix_of_counter(counter).unwrap_or(counter);
            (count + 1..=count + appends).map(move |number| log_key::entry(prefix, number))
        });
        keys.filter(|key| range.contains(key)).collect()
    }

    pub(crate) fn note_counts(&self, new: &BTreeMap<Bytes, u64>) {
        if new.is_empty() {
            return;
        }
        let mut counts = self.counts.lock();
        if counts.len() + new.len() > COUNTS_MAX {
            counts.clear();
        }
        counts.extend(new.iter().map(|(counter, count)| (slot(Cf::Lock, counter), *count)));
    }
}
