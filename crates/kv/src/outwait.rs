//! Reads that find a key locked by a transaction that is just being finished here.
//!
//! Their clients would ask the transaction's primary what became of it, and then have the lock finished: two round
//! trips and maybe a write, to learn what is on its way already. So a read waits until whoever holds the latch of the
//! key lets go, and looks again, once. What it finds then is the answer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_multiraft::Replica;
use cribwork_proto::kvrpcpb::{KeyError, KvPair};
use cribwork_types::{Cf, RuntimeExt};

use crate::core::Core;
use crate::latches::slot;

/// Longest wait. A write that takes longer may have lost its majority.
pub(crate) const WAIT_MAX: Duration = Duration::from_millis(100);

/// The keys (plain) that `errors` say are locked.
pub(crate) fn locked_keys<'e>(errors: impl Iterator<Item = &'e KeyError>) -> Vec<Bytes> {
    errors.filter_map(|error| error.locked.as_ref()).map(|lock| lock.key.clone()).collect()
}

/// The same of what was read.
pub(crate) fn locked_pairs(pairs: &[KvPair]) -> Vec<Bytes> {
    locked_keys(pairs.iter().filter_map(|pair| pair.error.as_deref()))
}

impl Core {
    /// True if a read that has found `keys` (plain) locked had better wait.
    pub(crate) fn is_being_written(&self, keys: &[Bytes]) -> bool {
        keys.iter().any(|key| self.latches.is_held(slot(Cf::Lock, key)))
    }

    /// Waits until the writes are over that are under way on `keys` (plain), which were found locked. False if there
    /// are none, or if it takes too long: another look would find the same.
    pub(crate) async fn outwait(&self, replica: &Arc<Replica>, keys: &[Bytes]) -> bool {
        let watch = |key: &Bytes| self.latches.watch(slot(Cf::Lock, key));
        let writes: Vec<_> = keys.iter().filter_map(watch).collect();
        if writes.is_empty() {
            return false;
        }
        // They may be waiting for others to go with.
        replica.hurry_proposals();
        let all_over = async {
            for write in writes {
                // An error is what tells that it is over.
                let _ = write.await;
            }
        };
        self.runtime.timeout(WAIT_MAX, all_over).await.is_ok()
    }
}
