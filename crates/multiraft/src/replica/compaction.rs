//! Log compaction, and the progress of the snapshots that hold it back.
//!
//! Three rules compact a log:
//!
//! 1. A log over its limits in entries or bytes is compacted even if a member still needs the entries. By default it
//!    may also grow to the size of its range, because a snapshot would cost more.
//! 2. Entries that all members have are compacted long before that. The limits allow for an absent member and are as
//!    large as a range. When writes spread over many ranges no log reaches them, and a store would hold and compact all
//!    its data twice. TiKV does the same (`raft-log-gc-tick-interval`).
//! 3. While all logs together exceed [the store's budget](crate::store::log_budget), the store cuts some.
//!
//! Safety depends on no rule: a member that needs compacted entries gets a snapshot.

use std::sync::Arc;

use cribwork_types::quirk::fires;
use cribwork_types::scale::scaled;
use cribwork_types::{ReplicaDescriptor, mutant};

use crate::replica::Replica;
use crate::replica::instance::ActiveInstance;
use crate::replica::state::retention::SnapshotProgress;

/// The minimum log size for compacting replicated entries. Each compaction leaves a range deletion in the engine.
const COMPACTED_BYTES_MIN: u64 = 512 << 10;
/// A log of this size is compacted more often, so that most of its entries are deleted before the engine flushes them.
pub(crate) const LARGE_LOG_BYTES: u64 = 1 << 20;
/// A log that is compacted for its size keeps its entries divided by this.
pub(crate) const KEPT_DIVISOR: u64 = 4;

impl Replica {
    /// Tells the replica the estimated size of its range's data.
    #[doc(hidden)]
    pub fn set_data_bytes(&self, bytes: u64) {
        self.retention.set_data_bytes(bytes);
    }

    /// The progress of a snapshot to a member for which `is_awaited` holds. Returns `None` if there is none, or if the
    /// member's store is not live, which a queued snapshot notices only later.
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

/// True if a snapshot is being sent, or a member that got one still lags by more than a compacted log keeps.
fn is_followed(replica: &Replica, active: &ActiveInstance) -> bool {
    let (context, applied) = (replica.context(), replica.applied_index());
    let is_behind = |member: &ReplicaDescriptor| {
        let reached = active.raft.matched(member.id).unwrap_or(0);
        member.id != replica.replica_id()
            && context.liveness.is_live(member.store)
            && reached + context.options.log_entries_kept < applied
    };
    replica.retention.is_held(|| {
        replica.leadership.is_elected() && replica.descriptor().replicas.iter().any(is_behind)
    })
}

impl Replica {
    pub(crate) fn has_large_log(&self) -> bool {
        self.active().is_some_and(|active| active.log.unpurged_bytes() >= scaled(LARGE_LOG_BYTES))
    }

    /// Compacts the log if it exceeds its limits, or if all members have a large part of it.
    ///
    /// Both rules share one request, because openraft ignores a second compaction while the first one runs.
    pub(crate) fn compact_log(&self, active: Arc<ActiveInstance>, periodic: bool) {
        self.retention.set_log_bytes(active.log.unpurged_bytes());
        let excess = self.excess_prefix(&active);
        let has_passed = excess.is_some() || self.retention.has_passed_absent();
        self.retention.set_passed_absent(has_passed && self.has_absent_member());
        if let Some(upto) = self.replicated_prefix(&active, periodic).max(excess) {
            self.start_compaction(active, upto);
        }
    }

    /// Compacts most of the log, whoever needs it, because the store's logs exceed their budget.
    pub(crate) fn cut_log(&self, active: Arc<ActiveInstance>) {
        let applied = self.applied_index();
        let entries = applied.saturating_sub(purged_index(&active));
        let upto = applied.saturating_sub((entries / KEPT_DIVISOR).max(1));
        self.retention.set_passed_absent(self.has_absent_member());
        self.retention.set_floor(upto);
        self.start_compaction(active, upto);
    }

    /// Compacts the log that a follower has kept for a returned member, once that has had its time. The replica may have
    /// quiesced meanwhile. Returns true if it does so.
    pub(crate) fn release_kept_log(self: &Arc<Self>) -> bool {
        let is_due = self.retention.end_catch_up(self.context.runtime.now())
            && self.retention.log_bytes() >= scaled(COMPACTED_BYTES_MIN);
        if is_due {
            let replica = self.clone();
            self.context.runtime.spawn(Box::pin(async move {
                match replica.instance().await {
                    Ok(_) if replica.leadership.is_elected() || replica.has_absent_member() => {}
                    Ok(active) => replica.start_compaction(active, replica.applied_index()),
                    Err(error) => error.log(replica.range_id(), "cannot compact the log"),
                }
            }));
        }
        is_due
    }

    fn start_compaction(&self, active: Arc<ActiveInstance>, upto: u64) {
        self.context.metrics.log_cuts.inc();
        self.context.runtime.spawn(Box::pin(async move { active.raft.compact_log(upto).await }));
    }

    fn has_absent_member(&self) -> bool {
        self.descriptor().replicas.iter().any(|it| !self.context.liveness.is_live(it.store))
    }

    /// On a `periodic` check, the index that was applied at the previous one, a second ago or more, if all members were
    /// live then and are now. A follower, which may lead next, relies on the delay. A leader lowers the index to what
    /// all members have, so with a large log it needs no delay. Absent members that need a snapshot do not count.
    ///
    /// A follower cannot see how far a returned member has caught up, so it keeps its log for some time.
    fn replicated_prefix(&self, active: &ActiveInstance, periodic: bool) -> Option<u64> {
        let leads = self.leadership.is_elected();
        let is_urgent = leads && active.log.unpurged_bytes() >= scaled(LARGE_LOG_BYTES);
        if !periodic && !is_urgent {
            return None;
        }
        let (liveness, range) = (&self.context.liveness, self.descriptor());
        let is_live = |member: &ReplicaDescriptor| liveness.is_live(member.store);
        let has_passed_absent = self.retention.has_passed_absent();
        let members = range.replicas.iter().filter(|it| !has_passed_absent || is_live(it));
        let all_live = members.clone().all(is_live);
        let is_needed = self.retention.observe_absence(!all_live, self.context.runtime.now());
        let is_kept =
            if leads || mutant!("follower-forgets-absence") { !all_live } else { is_needed };
        let applied = if is_kept { 0 } else { self.applied_index() };
        let delayed = if periodic { active.advance_compactable(applied) } else { 0 };
        let upto = if is_urgent { applied } else { delayed };
        let matched = members.map(|member| active.raft.matched(member.id));
        let upto = if leads { upto.min(matched.min()??) } else { upto };
        let is_due = active.log.unpurged_bytes() >= scaled(COMPACTED_BYTES_MIN)
            && upto > purged_index(active);
        is_due.then_some(upto)
    }

    /// The index up to which a log over its limits is compacted, even if a member still needs those entries. Also
    /// updates the retention floor and the allowance for snapshots.
    fn excess_prefix(&self, active: &ActiveInstance) -> Option<u64> {
        let (options, applied) = (&self.context.options, self.applied_index());
        let (entries, bytes) =
            (applied.saturating_sub(purged_index(active)), active.log.unpurged_bytes());
        let entries_max = options.log_entries_max + options.log_entries_kept;
        let bytes_max = scaled(options.log_bytes_max);
        let may_grow = options.has_default_log_limits() || fires("long-logs", 1);
        let is_cheap = may_grow && bytes < self.retention.data_bytes();
        let (long, heavy) = (entries > entries_max && !is_cheap, bytes > bytes_max && !is_cheap);
        // The receiver of a large snapshot needs all entries written meanwhile. While they are smaller than the
        // snapshot, keeping them is cheaper than sending another one.
        let is_followed = is_followed(self, active);
        let allowance = if is_followed { self.retention.allowance() } else { 0 };
        let far =
            (entries > 2 * entries_max || bytes > 2 * bytes_max) && bytes >= allowance && !is_cheap;
        if far || !is_followed {
            self.retention.clear_allowance();
        }
        // openraft purges no entry that is in flight to a member. A member so slow that the log grows to twice its
        // limit loses its append stream and gets a snapshot.
        self.retention.set_floor(if far { applied - entries / 2 } else { 0 });
        // Compacting past a snapshot in flight would make its receiver need another one, again and again.
        let snapshot_needs_it = is_followed && !far;
        // A log of few but large entries keeps a quarter of them.
        let keep = if long { options.log_entries_kept } else { (entries / KEPT_DIVISOR).max(1) };
        ((long || heavy) && !snapshot_needs_it).then(|| applied.saturating_sub(keep))
    }
}

fn purged_index(active: &ActiveInstance) -> u64 {
    active.log.bounds().0.map_or(0, |purged| purged.index)
}
