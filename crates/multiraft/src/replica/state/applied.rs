//! [`AppliedState`]: what a replica has applied. Only the apply task changes it.
//!
//! [`AppliedState::publish`] updates the frozen flag, the applied record, the descriptor and the applied index, in that
//! order. A reader that sees one of them also sees those before it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use cribwork_types::{RangeDescriptor, RangeId, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::context::StoreContext;
use crate::format::records::{AppliedRecord, ReplicaRecord};
use crate::replica::state::leadership::Leadership;

/// The applied state of one replica.
pub(crate) struct AppliedState {
    descriptor: ArcSwap<RangeDescriptor>,
    initialised: AtomicBool,
    record: Mutex<AppliedRecord>,
    index: AtomicU64,
    safe_point: AtomicU64,
    /// True while the range is the source of a prepared merge, and serves neither reads nor writes.
    frozen: AtomicBool,
    /// The range that this one was merged into.
    absorbed_by: Mutex<Option<RangeId>>,
    advanced: Notify,
}

impl AppliedState {
    pub(crate) fn new(replica: ReplicaRecord, applied: AppliedRecord) -> Self {
        Self {
            descriptor: ArcSwap::from_pointee(replica.descriptor),
            initialised: AtomicBool::new(replica.initialised),
            index: AtomicU64::new(applied.position.map_or(0, |at| at.index)),
            safe_point: AtomicU64::new(applied.safe_point.get()),
            frozen: AtomicBool::new(applied.is_frozen()),
            record: Mutex::new(applied),
            absorbed_by: Mutex::new(None),
            advanced: Notify::new(),
        }
    }

    pub(crate) fn descriptor(&self) -> Arc<RangeDescriptor> {
        self.descriptor.load_full()
    }

    pub(crate) fn is_initialised(&self) -> bool {
        self.initialised.load(Ordering::Acquire)
    }

    /// Read access to the applied record. Holding it blocks [`Self::publish`].
    pub(crate) fn record(&self) -> impl std::ops::Deref<Target = AppliedRecord> + '_ {
        self.record.lock()
    }

    pub(crate) fn index(&self) -> u64 {
        self.index.load(Ordering::Acquire)
    }

    pub(crate) fn safe_point(&self) -> Timestamp {
        Timestamp(self.safe_point.load(Ordering::SeqCst))
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.frozen.load(Ordering::SeqCst)
    }

    pub(crate) fn absorbed_by(&self) -> Option<RangeId> {
        *self.absorbed_by.lock()
    }

    /// Completes the next time entries are applied. Call it before checking the index.
    pub(crate) fn advanced(&self) -> Notified<'_> {
        self.advanced.notified()
    }

    /// Raises the GC safe point. Call it before writing deletions that the safe point allows, so that no engine
    /// snapshot shows them under the old safe point.
    pub(crate) fn raise_safe_point(&self, to: Timestamp) {
        self.safe_point.fetch_max(to.get(), Ordering::SeqCst);
    }

    pub(crate) fn mark_absorbed(&self, target: RangeId) {
        *self.absorbed_by.lock() = Some(target);
    }

    /// Publishes what the apply task has written. `descriptor` is the new descriptor, if it has changed.
    pub(crate) fn publish(
        &self,
        applied: AppliedRecord,
        descriptor: Option<Arc<RangeDescriptor>>,
        leadership: &Leadership,
        context: &StoreContext,
    ) {
        if self.frozen.swap(applied.is_frozen(), Ordering::SeqCst) != applied.is_frozen() {
            leadership.notify();
        }
        let position = applied.position;
        // A task that sees a joint membership in the descriptor may leave it at once. The lease must count both
        // voter sets before that, so the record goes first. A conf change that reads the record must not find an older
        // descriptor afterwards, so the record stays locked until both are published.
        let members = descriptor.iter().flat_map(|descriptor| &descriptor.replicas);
        members.for_each(|member| context.note_peer(member.store));
        let mut record = self.record.lock();
        *record = applied;
        if let Some(descriptor) = descriptor {
            self.descriptor.store(descriptor);
            self.initialised.store(true, Ordering::Release);
        }
        drop(record);
        if let Some(position) = position {
            self.index.store(position.index, Ordering::Release);
            self.advanced.notify_waiters();
        }
    }
}
