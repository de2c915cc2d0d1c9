//! The memory of a store's Raft groups: its limits, its use, and the replacement of instances that have grown.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cribwork_types::quirk::fires;
use futures::future::join_all;

use crate::replica::Replica;
use crate::store::{MultiRaft, Node};

/// The most instances that are replaced at once. They share the log syncs that closing needs.
const REPLACED_MAX: usize = 32;

/// Bytes for each use of memory, summed over all ranges of a store.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RaftMemory {
    /// Raft instances, as an estimate. Over the limit, idle ones are closed early and grown ones are replaced.
    pub instances: usize,
    /// The newest entries of each log. Over the limit, the least recently appended logs drop theirs.
    pub entry_caches: usize,
    /// Entries from leaders that are not durable yet. Over the limit, appends are refused and sent again later.
    pub incoming_entries: usize,
    /// Committed entries that wait to be applied. Over the limit, further ones stay in the log.
    pub apply_backlog: usize,
    /// Recent commits and locks, for change feeds. Over the limit, feeds scan the engine instead.
    pub journal: usize,
}

impl MultiRaft {
    /// Sets the limits on the store's memory. None of them holds up the placement group.
    #[doc(hidden)]
    pub fn set_memory_limits(&self, limits: RaftMemory) {
        let context = &self.node.context;
        context.instances.set_limit(limits.instances);
        context.caches.set_limit(limits.entry_caches);
        context.incoming_entries.set_limit(limits.incoming_entries);
        let backlog = if fires("full-apply-backlog", 1) { 0 } else { limits.apply_backlog };
        context.apply_backlog.set_limit(backlog);
        context.journal.set_limit(limits.journal);
    }

    /// The memory in use. It reads counters, and visits no replica.
    #[doc(hidden)]
    pub fn memory_used(&self) -> RaftMemory {
        let context = &self.node.context;
        RaftMemory {
            instances: context.instances.used(),
            entry_caches: context.caches.used(),
            incoming_entries: context.incoming_entries.used(),
            apply_backlog: context.apply_backlog.used(),
            journal: context.journal.used(),
        }
    }

    /// The bytes of incoming snapshots that wait to be written.
    #[doc(hidden)]
    pub fn staged_snapshot_bytes(&self) -> usize {
        self.node.context.staged_snapshots.used()
    }
}

/// While the instances exceed their limit, replaces the largest of those that take more than an equal share.
pub(super) fn replace_grown_instances(node: &Node) {
    let context = &node.context;
    let is_injected = fires("grown-instances", 16);
    let is_due = is_injected || context.instances.is_spent();
    // Closing waits for the log and the apply task. If they stall, no further replica stops to wait with them.
    if !is_due || context.is_replacing.load(Ordering::Acquire) {
        return;
    }
    let count = context.metrics.live_replicas.get().max(1) as usize;
    let share = context.instances.limit() / count;
    // A replica that is not written any more must come to quiesce, also in the simulator.
    let has_grown = |it: &Arc<Replica>| match is_injected {
        true => !it.activity().is_unwritten(),
        false => it.has_grown(share),
    };
    let prepare = |it: Arc<Replica>| it.prepare_replacement().map(|bytes| (bytes, it));
    let active = node.registry.active_replicas();
    let mut grown: Vec<_> = active.into_iter().filter(has_grown).filter_map(prepare).collect();
    if grown.is_empty() {
        return;
    }
    grown.sort_by_key(|(bytes, _)| Reverse(*bytes));
    grown.truncate(REPLACED_MAX);
    let work: Vec<_> = grown.into_iter().map(|(_, replica)| replica.replace_instance()).collect();
    context.is_replacing.store(true, Ordering::Release);
    let done = context.clone();
    context.runtime.spawn(Box::pin(async move {
        join_all(work).await;
        done.is_replacing.store(false, Ordering::Release);
    }));
}
