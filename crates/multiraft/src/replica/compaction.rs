//! Entries that every member has are dropped long before a log reaches its bound.
//!
//! That bound is for a member that is away, and as large as a range. Where writes spread over many ranges no log gets
//! there: a store would hold all its data twice, and compact it twice. TiKV does the same (`raft-log-gc-tick-interval`).
//!
//! Nothing rests on this for safety: whoever misses what was dropped gets a snapshot.

use std::sync::atomic::Ordering;

use cribwork_types::ReplicaDescriptor;

use crate::replica::Replica;

/// A log is trimmed when it holds so much. Each cut leaves a range deletion in the store.
const TRIMMED_BYTES_MIN: u64 = 512 << 10;

impl Replica {
    /// Drops what was applied at the last call, some seconds ago, if all members were there then and are now. A leader
    /// knows what they have. A follower, which may lead next, gives them those seconds. True if a cut has begun.
    pub(crate) fn trim_log(&self) -> bool {
        let Some(live) = self.live() else { return false };
        let (shared, range) = (self.shared(), self.descriptor());
        let all_live = range.replicas.iter().all(|member| shared.liveness.is_live(member.store));
        let next = if all_live { self.applied_index() } else { 0 };
        let upto = live.trim_to.swap(next, Ordering::Relaxed).min(next);
        let has_it = |member: &ReplicaDescriptor| live.raft.matched(member.id) >= Some(upto);
        if live.log.unpurged_bytes() < TRIMMED_BYTES_MIN
            || upto <= live.log.bounds().0.map_or(0, |purged| purged.index)
            || self.is_elected() && !range.replicas.iter().all(has_it)
        {
            return false;
        }
        shared.metrics.log_cuts.inc();
        shared.runtime.spawn(Box::pin(async move { live.raft.cut_log(upto).await }));
        true
    }
}
