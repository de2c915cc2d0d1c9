//! The slow-request log: its rate limit, its lines, and the ring of recent entries.

use std::collections::VecDeque;
use std::time::Duration;

use cribwork_types::redact::{self, Shown};

use super::record::{RequestTrace, millis};
use super::stage::Stage;

/// The most entries in any one second.
const ENTRIES_PER_SECOND: usize = 10;
/// The entries that stay in memory.
const ENTRIES_MAX: usize = 256;
/// A line shows at most this much of a key.
const KEY_BYTES_MAX: usize = 128;

/// An entry of the slow-request log, without its key.
#[derive(Clone, Debug)]
pub struct SlowRequest {
    /// The number of the entry since the process started, from 1.
    pub sequence: u64,
    /// The request.
    pub request: RequestTrace,
    /// The slow requests since the previous entry that were over the rate limit.
    pub left_out: u64,
}

/// The recent entries, oldest first, each with its time on the runtime's clock.
#[derive(Default)]
pub(super) struct SlowLog {
    entries: VecDeque<(Duration, SlowRequest)>,
    left_out: u64,
}

impl SlowLog {
    /// Adds an entry, and returns the number left out before it. Returns `None` if it is left out itself.
    pub(super) fn admit(&mut self, now: Duration, request: &RequestTrace) -> Option<u64> {
        let oldest_counted = self.entries.iter().nth_back(ENTRIES_PER_SECOND - 1);
        if oldest_counted.is_some_and(|(at, _)| now < *at + Duration::from_secs(1)) {
            self.left_out += 1;
            return None;
        }
        if self.entries.len() == ENTRIES_MAX {
            self.entries.pop_front();
        }
        let sequence = self.entries.back().map_or(1, |(_, last)| last.sequence + 1);
        let left_out = std::mem::take(&mut self.left_out);
        self.entries.push_back((now, SlowRequest { sequence, request: request.clone(), left_out }));
        Some(left_out)
    }

    pub(super) fn entries(&self) -> Vec<SlowRequest> {
        self.entries.iter().map(|(_, entry)| entry.clone()).collect()
    }
}

/// Writes an entry to the node's log. It is no warning, because a healthy cluster has long scans and lock waits too.
pub(super) fn write_line(request: &RequestTrace, key: &[u8], left_out: u64) {
    let key = match key.len() > KEY_BYTES_MAX && !redact::is_enabled() {
        true => format!("{}...", Shown(&key[..KEY_BYTES_MAX])),
        false => Shown(key).to_string(),
    };
    let trace_id = request.parent.map(|parent| format!("{:032x}", parent.trace_id));
    let in_stage = |stage: Stage| millis(request.stages.get(stage));
    tracing::info!(
        user = request.user.as_deref(),
        call = request.call,
        namespace = request.namespace.as_deref(),
        range = request.range.get(),
        key = key.as_str(),
        start_ts = request.start_ts.map(|ts| ts.get().to_string()),
        outcome = request.outcome,
        took_ms = millis(request.took),
        admission_ms = in_stage(Stage::Admission),
        latches_ms = in_stage(Stage::Latches),
        lock_wait_ms = in_stage(Stage::LockWait),
        evaluation_ms = in_stage(Stage::Evaluation),
        replication_ms = in_stage(Stage::Replication),
        apply_ms = in_stage(Stage::Apply),
        trace_id = trace_id.as_deref(),
        left_out = (left_out > 0).then_some(left_out),
        "slow request"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_second_has_more_than_ten_entries_and_the_rest_are_counted() {
        let mut log = SlowLog::default();
        let mut admit = |ms: u64| log.admit(Duration::from_millis(ms), &RequestTrace::default());
        assert!((900..910).all(|ms| admit(ms) == Some(0)));
        let later = [910, 1000, 1899, 1900, 1900, 1901, 1902].map(admit);
        assert_eq!(later, [None, None, None, Some(3), None, Some(1), Some(0)]);
    }

    #[test]
    fn the_ring_keeps_the_newest_entries() {
        let mut log = SlowLog::default();
        for second in 0..300 {
            log.admit(Duration::from_secs(second), &RequestTrace::default());
        }
        assert!(log.entries().iter().map(|entry| entry.sequence).eq(45..=300_u64));
    }
}
