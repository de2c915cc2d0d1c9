//! Entries that every member has are dropped long before a log reaches its bound.
//!
//! That bound is for a member that is away, and as large as a range. Where writes spread over many ranges no log gets
//! there: a store would hold all its data twice, and compact it twice. TiKV does the same (`raft-log-gc-tick-interval`).
//!
//! Nothing rests on this for safety: whoever misses what was dropped gets a snapshot.

use std::sync::Arc;

use cribwork_types::ReplicaDescriptor;

use crate::replica::Replica;
use crate::replica::instance::LiveInstance;
use crate::replica::state::retention::SnapshotProgress;

/// A log is trimmed when it holds so much. Each cut leaves a range deletion in the store.
const TRIMMED_BYTES_MIN: u64 = 512 << 10;

impl Replica {
    /// Drops what was applied at the last call, some seconds ago, if all members were there then and are now. A leader
    /// knows what they have. A follower, which may lead next, gives them those seconds. True if a cut has begun.
    pub(crate) fn trim_log(&self) -> bool {
        let Some(live) = self.live() else { return false };
        let (context, range) = (self.context(), self.descriptor());
        let all_live = range.replicas.iter().all(|member| context.liveness.is_live(member.store));
        let next = if all_live { self.applied_index() } else { 0 };
        let upto = live.advance_compactable(next);
        let has_it = |member: &ReplicaDescriptor| live.raft.matched(member.id) >= Some(upto);
        if live.log.unpurged_bytes() < TRIMMED_BYTES_MIN
            || upto <= live.log.bounds().0.map_or(0, |purged| purged.index)
            || self.leadership.is_elected() && !range.replicas.iter().all(has_it)
        {
            return false;
        }
        context.metrics.log_cuts.inc();
        context.runtime.spawn(Box::pin(async move { live.raft.cut_log(upto).await }));
        true
    }
}

impl Replica {
    /// How far a snapshot of this range has got that is on its way to a member that `is_awaited`. None if none is, or
    /// if the member's store is silent: a snapshot that waits for its turn notices that late.
    pub fn snapshot_progress(
        &self,
        is_awaited: impl Fn(&ReplicaDescriptor) -> bool,
    ) -> Option<SnapshotProgress> {
        let matches = |member: &ReplicaDescriptor| {
            is_awaited(member) && self.context.liveness.is_live(member.store)
        };
        self.retention.find_progress(&self.descriptor().replicas, matches)
    }
}

/// Whether a member is sent a snapshot, or had one and is still behind by more than a log keeps.
fn is_followed(replica: &Replica, live: &LiveInstance) -> bool {
    let (context, applied) = (replica.context(), replica.applied_index());
    let is_behind = |member: &ReplicaDescriptor| {
        let reached = live.raft.matched(member.id).unwrap_or(0);
        member.id != replica.replica_id()
            && context.liveness.is_live(member.store)
            && reached + context.options.log_entries_kept < applied
    };
    replica.retention.is_held(|| {
        replica.leadership.is_elected() && replica.descriptor().replicas.iter().any(is_behind)
    })
}

impl Replica {
    /// Compacts a log that exceeds its limits.
    pub(crate) fn bound_log(&self, live: Arc<LiveInstance>) {
        let context = &self.context;
        let (purged, _) = live.log.bounds();
        let applied = self.applied_index();
        let held = applied.saturating_sub(purged.map_or(0, |purged| purged.index));
        let options = &context.options;
        let entries_max = options.log_entries_max + options.log_entries_kept;
        let long = held > entries_max;
        let heavy = live.log.unpurged_bytes() > options.log_bytes_max;
        let far = held > 2 * entries_max || live.log.unpurged_bytes() > 2 * options.log_bytes_max;
        // Who is sent a large snapshot needs all that is written meanwhile. As long as that is less than the
        // snapshot, another one would cost more.
        let is_followed = is_followed(self, &live);
        let room = if is_followed { self.retention.allowance() } else { 0 };
        let far = far && live.log.unpurged_bytes() >= room;
        if far || !is_followed {
            self.retention.clear_allowance();
        }
        // openraft cuts nothing that is on its way to a member. One that is so slow that the log grows to
        // twice its bound has to give way, and gets a snapshot.
        self.retention.set_floor(if far { applied - held / 2 } else { 0 });
        // What a snapshot under way ends at is needed behind it: cut further, it would be followed by
        // another one, and so for ever. Up to a bound.
        let snapshot_needs_it = is_followed && !far;
        if (long || heavy) && !snapshot_needs_it {
            context.metrics.log_cuts.inc();
            // A heavy log of few entries is cut down to a few.
            let keep = if long { options.log_entries_kept } else { (held / 4).max(1) };
            let upto = applied.saturating_sub(keep);
            context.runtime.spawn(Box::pin(async move { live.raft.cut_log(upto).await }));
        }
    }
}
