//! [`Lifecycle`]: whether a replica has a Raft instance, and what replaces the instance while it has none.
//!
//! Invariants:
//!
//! 1. The instance is set or taken only under the [`BuildLock`], so a replica has at most one open log.
//! 2. While a replica wakes or quiesces, messages wait in a bounded queue, in arrival order. The queue is removed
//!    only when it is empty, so no later message overtakes them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use cribwork_transport::Message;
use cribwork_types::StoreId;
use parking_lot::Mutex;

use crate::context::StoreContext;
use crate::format::log_id::{HardState, LogId};
use crate::options::WAKING_MESSAGES_MAX;
use crate::replica::instance::ActiveInstance;
use crate::replica::state::activity::{Activity, Event};

/// Proof that no other task builds or closes the replica's Raft instance, or opens its log.
pub(crate) struct BuildLock<'a> {
    _guard: tokio::sync::MutexGuard<'a, ()>,
}

/// What the caller of [`Lifecycle::route`] must do with a message.
pub(crate) enum Routed {
    /// Deliver it to this instance.
    Deliver(Arc<ActiveInstance>, Message),
    /// Build an instance: the message is the first in the queue.
    Build,
    /// Nothing: it was queued, or refused because the queue is full.
    Handled,
}

/// The lifecycle state of one replica.
#[derive(Default)]
pub(crate) struct Lifecycle {
    instance: ArcSwapOption<ActiveInstance>,
    building: tokio::sync::Mutex<()>,
    /// Messages that wait while the replica wakes or quiesces; `None` at all other times.
    waiting: Mutex<Option<VecDeque<(StoreId, Message)>>>,
    /// True for a quiesced leader, whose next instance resumes its term.
    resumes_term: AtomicBool,
    /// The end of a quiesced leader's log, if all members have acknowledged it.
    replicated: Mutex<Option<LogId>>,
    /// True while the instance is idle and the ticker's scans leave it out.
    resting: AtomicBool,
    /// The last vote that this replica cast without an instance.
    quiesced_vote: Mutex<Option<HardState>>,
    /// Stores whose members were down when this leader quiesced or won a quiesced election.
    uninformed: Mutex<Vec<StoreId>>,
    /// True once the replica is removed, merged away or half installed. No instance is built then.
    retired: AtomicBool,
    /// When the instance was built, in milliseconds of the runtime clock.
    active_since_ms: AtomicU64,
}

impl Lifecycle {
    pub(crate) fn instance(&self) -> Option<Arc<ActiveInstance>> {
        self.instance.load_full()
    }

    pub(crate) fn active_since_ms(&self) -> u64 {
        self.active_since_ms.load(Ordering::Relaxed)
    }

    pub(crate) async fn lock(&self) -> BuildLock<'_> {
        BuildLock { _guard: self.building.lock().await }
    }

    pub(crate) fn try_lock(&self) -> Option<BuildLock<'_>> {
        Some(BuildLock { _guard: self.building.try_lock().ok()? })
    }

    /// True if another task is closing `instance`, or has closed it. That tells an intended stop from a failure.
    pub(crate) fn is_closing(&self, instance: &Arc<ActiveInstance>) -> bool {
        self.try_lock().is_none() || self.instance().is_none_or(|now| !Arc::ptr_eq(&now, instance))
    }

    /// Drops the quiesced state, and then publishes a new instance.
    pub(crate) fn activate(&self, _: &BuildLock<'_>, instance: Arc<ActiveInstance>, now_ms: u64) {
        self.set_resumes_term(false);
        *self.replicated.lock() = None;
        *self.quiesced_vote.lock() = None;
        *self.uninformed.lock() = Vec::new();
        self.active_since_ms.store(now_ms, Ordering::Relaxed);
        self.instance.store(Some(instance));
    }

    /// Drops the instance, which has been shut down.
    pub(crate) fn deactivate(&self, _: &BuildLock<'_>) {
        self.instance.store(None);
    }

    /// Takes the instance if `check` returns a value for it. No other task can get a new reference while `check` runs.
    pub(crate) fn take_instance_if<T>(
        &self,
        _: &BuildLock<'_>,
        check: impl FnOnce(&Arc<ActiveInstance>) -> Option<T>,
    ) -> Option<(Arc<ActiveInstance>, T)> {
        let instance = self.instance.swap(None)?;
        let Some(checked) = check(&instance) else {
            self.instance.store(Some(instance));
            return None;
        };
        Some((instance, checked))
    }

    /// Routes an inbound message. Its arrival is recorded under the queue lock, so [`Self::hold_messages`] cannot miss
    /// it.
    pub(crate) fn route(
        &self,
        from: StoreId,
        message: Message,
        activity: &Activity,
        context: &StoreContext,
    ) -> Routed {
        let mut waiting = self.waiting.lock();
        activity.note(Event::Message, context.now_ms());
        if let Some(queue) = waiting.as_mut() {
            if queue.len() < WAKING_MESSAGES_MAX {
                queue.push_back((from, message));
            } else {
                context.refuse(from, &message);
            }
            return Routed::Handled;
        }
        match self.instance() {
            Some(instance) => Routed::Deliver(instance, message),
            None => {
                *waiting = Some(VecDeque::from([(from, message)]));
                Routed::Build
            }
        }
    }

    /// Starts queueing messages if they are not queued already and `condition` holds. After a true result the caller
    /// must end the queue with [`Self::next_waiting`] or [`Self::release_messages`].
    pub(crate) fn hold_messages(&self, condition: impl FnOnce() -> bool) -> bool {
        let mut waiting = self.waiting.lock();
        if waiting.is_some() || !condition() {
            return false;
        }
        *waiting = Some(VecDeque::new());
        true
    }

    /// Takes the oldest queued message. If there is none, stops queueing.
    pub(crate) fn next_waiting(&self) -> Option<(StoreId, Message)> {
        let mut waiting = self.waiting.lock();
        let next = waiting.as_mut().and_then(VecDeque::pop_front);
        if next.is_none() {
            *waiting = None;
        }
        next
    }

    /// Stops queueing if no message has arrived. Otherwise returns false, and the caller must deliver the messages.
    pub(crate) fn release_messages(&self) -> bool {
        let mut waiting = self.waiting.lock();
        waiting.take_if(|queue| queue.is_empty());
        waiting.is_none()
    }

    pub(crate) fn resumes_term(&self) -> bool {
        self.resumes_term.load(Ordering::Acquire)
    }

    pub(super) fn set_resumes_term(&self, resumes: bool) {
        self.resumes_term.store(resumes, Ordering::Release);
    }

    /// Records that the instance closed with its vote unchanged, and its log still ending at `last`. If it `leads`, all
    /// members have that log, and the next instance resumes its term.
    pub(crate) fn note_quiesced(&self, _: &BuildLock<'_>, leads: bool, last: LogId) {
        *self.replicated.lock() = leads.then_some(last);
        self.set_resumes_term(leads);
    }

    pub(crate) fn replicated(&self) -> Option<LogId> {
        *self.replicated.lock()
    }

    /// Makes the next instance ask each member for the end of its log.
    pub(crate) fn forget_replicated(&self) {
        *self.replicated.lock() = None;
    }

    pub(crate) fn is_resting(&self) -> bool {
        self.resting.load(Ordering::Acquire)
    }

    pub(crate) fn begin_rest(&self, _: &BuildLock<'_>) {
        self.resting.store(true, Ordering::Release);
    }

    /// Returns true if the instance was resting.
    pub(crate) fn end_rest(&self) -> bool {
        self.is_resting() && self.resting.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn quiesced_vote(&self) -> Option<HardState> {
        *self.quiesced_vote.lock()
    }

    pub(crate) fn note_quiesced_vote(&self, _: &BuildLock<'_>, vote: HardState) {
        *self.quiesced_vote.lock() = Some(vote);
    }

    /// Records the stores that have missed entries or an election, unless an instance exists and replicates to them anyway.
    pub(crate) fn note_uninformed(&self, _: &BuildLock<'_>, stores: impl Iterator<Item = StoreId>) {
        if self.instance().is_none() {
            *self.uninformed.lock() = stores.collect();
        }
    }

    pub(crate) fn note_informed(&self, store: StoreId) {
        self.uninformed.lock().retain(|other| *other != store);
    }

    pub(crate) fn any_uninformed(&self, matches: impl Fn(&StoreId) -> bool) -> bool {
        self.uninformed.lock().iter().any(matches)
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Acquire)
    }

    /// Takes the replica out of service permanently.
    pub(crate) fn retire(&self) {
        self.retired.store(true, Ordering::Release);
    }

    /// Retires the replica in order to destroy it. Returns false if it is already retired.
    pub(crate) fn begin_removal(&self) -> bool {
        !self.retired.swap(true, Ordering::AcqRel)
    }

    /// Ends a failed removal. Unless the replica `stays_retired`, it returns to service and can be removed again.
    pub(crate) fn abort_removal(&self, stays_retired: bool) {
        self.retired.store(stays_retired, Ordering::Release);
    }
}
