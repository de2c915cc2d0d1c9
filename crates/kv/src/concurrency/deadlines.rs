//! The deadlines of the commit records that this store has applied, until the worker that deletes expired keys takes them.

use bytes::Bytes;
use cribwork_mvcc::deadline_of;
use cribwork_types::{Cf, Mutation, WriteBatch, key};
use parking_lot::Mutex;

/// The memory for deadlines that wait for the worker.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// The deadlines that were applied in some period, in Unix milliseconds.
#[derive(Debug, Default)]
pub struct AppliedDeadlines {
    /// Each with its encoded key.
    pub keys: Vec<(u64, Bytes)>,
    /// The earliest of those that found no room.
    pub missed_ms: Option<u64>,
    bytes: usize,
}

/// Collects [`AppliedDeadlines`].
#[derive(Default)]
pub(crate) struct Deadlines(Mutex<AppliedDeadlines>);

impl Deadlines {
    /// Notes the deadlines in `batch`. It takes no lock if there is none.
    pub(crate) fn applied(&self, batch: &WriteBatch) {
        let mut deadlines = batch.mutations.iter().filter_map(deadline_and_key).peekable();
        if deadlines.peek().is_none() {
            return;
        }
        let mut waiting = self.0.lock();
        for (deadline_ms, encoded) in deadlines {
            let bytes = size_of::<(u64, Bytes)>() + encoded.len();
            if waiting.bytes + bytes <= WAITING_BYTES_MAX {
                waiting.bytes += bytes;
                // A slice would keep the whole log entry in memory.
                waiting.keys.push((deadline_ms, Bytes::copy_from_slice(encoded)));
            } else {
                waiting.missed_ms = Some(waiting.missed_ms.unwrap_or(u64::MAX).min(deadline_ms));
            }
        }
    }

    pub(crate) fn take(&self) -> AppliedDeadlines {
        std::mem::take(&mut *self.0.lock())
    }
}

fn deadline_and_key(mutation: &Mutation) -> Option<(u64, &[u8])> {
    let Mutation::Put { cf: Cf::Write, key, value } = mutation else { return None };
    Some((deadline_of(value)?.physical_ms(), key::split_versioned(key).ok()?.0))
}

#[cfg(test)]
mod tests {
    use cribwork_types::Timestamp;

    use super::*;

    #[test]
    fn deadlines_beyond_the_limit_leave_their_earliest() {
        const KEY_BYTES: usize = 4096;
        let count = (WAITING_BYTES_MAX / KEY_BYTES) as u64;
        let stored = Bytes::from(key::encode_versioned(&[7; KEY_BYTES], Timestamp(9)));
        let mut batch = WriteBatch::new();
        batch.put(Cf::Write, stored.clone(), [&b"\x01P\x00"[..], &[0; 8]].concat());
        for deadline_ms in 1..=count {
            let record = [&b"\x01P\x08"[..], &[0; 8], &deadline_ms.to_be_bytes()].concat();
            batch.put(Cf::Write, stored.clone(), record);
        }
        let deadlines = Deadlines::default();
        deadlines.applied(&batch);
        let taken = deadlines.take();
        assert_eq!(taken.keys[0], (1, key::encode(&[7; KEY_BYTES]).into()));
        assert_eq!(taken.missed_ms, Some(taken.keys.len() as u64 + 1));
        assert_eq!(deadlines.take().missed_ms, None);
    }
}
