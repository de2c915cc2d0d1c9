//! [`Replica`]: one member of a range. Its fields live in [`state`], and the other files implement its operations.
//!
//! * Raft instance: [`instance`] (the traits), [`lifecycle`], [`quiesce`], [`replace`].
//! * Writes: [`propose`], [`pending`], [`deferred_follower`], [`disk_usage`].
//! * Reads: [`read`] (lease reads and ReadIndex), [`leader_lease`], [`follower_read`], [`fence`].
//! * Leadership: [`leadership`], [`campaign`], [`quiesced_election`], [`leader_discovery`], [`transfer`],
//!   [`withdrawal`].
//! * Range changes: [`split`], [`merge`], [`conf_change`].
//! * Upkeep: [`compaction`], [`consistency_check`], [`load`].
//! * Simulator only: [`mutants`].

pub(crate) mod campaign;
pub(crate) mod compaction;
pub(crate) mod conf_change;
pub(crate) mod consistency_check;
pub(crate) mod deferred_follower;
pub(crate) mod disk_usage;
pub(crate) mod fence;
pub(crate) mod follower_read;
pub(crate) mod instance;
pub(crate) mod leader_discovery;
pub(crate) mod leader_lease;
pub(crate) mod leadership;
pub(crate) mod lifecycle;
pub(crate) mod load;
pub(crate) mod merge;
mod mutants;
pub(crate) mod pending;
pub(crate) mod propose;
pub(crate) mod quiesce;
pub(crate) mod quiesced_election;
pub(crate) mod read;
pub(crate) mod replace;
pub(crate) mod split;
pub(crate) mod state;
#[cfg(test)]
mod tests;
pub(crate) mod transfer;
mod withdrawal;

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{RangeDescriptor, RangeId, ReplicaId, Timestamp};

use crate::context::StoreContext;
use crate::format::log_id::HardState;
use crate::format::records::{AppliedRecord, ReplicaRecord};
use crate::replica::instance::{ActiveInstance, Host};
use crate::replica::load::LoadMeter;
use crate::replica::state::activity::{Activity, Event};
use crate::replica::state::applied::AppliedState;
use crate::replica::state::backlog::Backlog;
use crate::replica::state::history::{History, HistoryState};
use crate::replica::state::leadership::Leadership;
use crate::replica::state::lifecycle::Lifecycle;
use crate::replica::state::proposals::Proposals;
use crate::replica::state::retention::LogRetention;

/// Whether a replica holds a Raft instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// Quiesced: only a descriptor. The first use builds a Raft instance.
    Cold,
    /// Active: the replica has a Raft instance.
    Live,
    /// Created by a message for a range whose data this store does not have. It waits for a snapshot.
    Uninitialised,
}

impl ReplicaState {
    /// The name used in output for people and scripts.
    pub const fn name(self) -> &'static str {
        match self {
            ReplicaState::Cold => "cold",
            ReplicaState::Live => "live",
            ReplicaState::Uninitialised => "uninitialised",
        }
    }
}

/// A durable vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedVote {
    /// The term of the vote.
    pub term: u64,
    /// The replica voted for.
    pub candidate: ReplicaId,
    /// True if the candidate was elected, possibly without this vote: a replica that voted for another candidate also
    /// follows the winner.
    pub leads: bool,
}

/// One member of a range on this store.
pub struct Replica {
    context: Arc<StoreContext>,
    host: Arc<dyn Host>,
    range: RangeId,
    id: ReplicaId,
    applied: AppliedState,
    leadership: Leadership,
    proposals: Proposals,
    backlog: Backlog,
    lifecycle: Lifecycle,
    retention: LogRetention,
    activity: Activity,
    history: HistoryState,
}

impl Replica {
    pub(crate) fn new(
        context: Arc<StoreContext>,
        host: Arc<dyn Host>,
        record: ReplicaRecord,
        applied: AppliedRecord,
    ) -> Arc<Self> {
        Arc::new(Self {
            retention: LogRetention::new(&context.logs),
            context,
            host,
            range: record.descriptor.id,
            id: record.id,
            leadership: Leadership::new(record.id),
            history: HistoryState::new(applied.destroyed.clone()),
            applied: AppliedState::new(record, applied),
            proposals: Proposals::default(),
            backlog: Backlog::default(),
            lifecycle: Lifecycle::default(),
            activity: Activity::default(),
        })
    }

    pub(crate) fn host(&self) -> &Arc<dyn Host> {
        &self.host
    }

    pub(crate) fn applied(&self) -> &AppliedState {
        &self.applied
    }

    pub(crate) fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    pub(crate) fn proposals(&self) -> &Proposals {
        &self.proposals
    }

    pub(crate) fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    pub(crate) fn lifecycle(&self) -> &Lifecycle {
        &self.lifecycle
    }

    pub(crate) fn retention(&self) -> &LogRetention {
        &self.retention
    }

    pub(crate) fn activity(&self) -> &Activity {
        &self.activity
    }

    pub(crate) fn history_state(&self) -> &HistoryState {
        &self.history
    }

    pub(crate) fn context(&self) -> &Arc<StoreContext> {
        &self.context
    }

    /// The range.
    pub fn range_id(&self) -> RangeId {
        self.range
    }

    /// This member's id.
    pub fn replica_id(&self) -> ReplicaId {
        self.id
    }

    /// The bounds, epoch and members as applied on this store.
    pub fn descriptor(&self) -> Arc<RangeDescriptor> {
        self.applied.descriptor()
    }

    /// Index of the last applied entry.
    pub fn applied_index(&self) -> u64 {
        self.applied.index()
    }

    /// Whether the replica is active, quiesced or uninitialised.
    pub fn state(&self) -> ReplicaState {
        match (self.applied.is_initialised(), self.active()) {
            (false, _) => ReplicaState::Uninitialised,
            (true, Some(_)) => ReplicaState::Live,
            (true, None) => ReplicaState::Cold,
        }
    }

    /// Bytes of commands applied here since the process started. Size estimators use it to decide when to measure
    /// again.
    pub fn written_bytes(&self) -> u64 {
        self.activity.written_bytes()
    }

    /// When a request or a message last used this replica, in milliseconds of the runtime clock. For observers.
    pub fn last_use_ms(&self) -> u64 {
        self.activity.last_use_ms()
    }

    /// The meter on which request handlers count the load of this range.
    pub fn load(&self) -> &LoadMeter {
        self.activity.load()
    }

    /// The last vote that this replica made durable since its instance was built or closed. For observers.
    pub fn saved_vote(&self) -> Option<SavedVote> {
        let saved =
            self.active().map_or(self.lifecycle.quiesced_vote(), |active| active.log.saved_vote());
        let HardState { term, candidate, committed } = saved?;
        Some(SavedVote { term, candidate, leads: committed })
    }

    /// The term and index up to which this replica has acknowledged its log as durable, since its instance was built.
    /// For observers.
    pub fn acknowledged_log(&self) -> Option<(u64, u64)> {
        self.active()?.log.acked().map(|at| (at.term, at.index))
    }

    /// False while the replica waits for its first snapshot: [`ReplicaState::Uninitialised`].
    pub fn is_initialised(&self) -> bool {
        self.applied.is_initialised()
    }

    pub(crate) fn applied_record(&self) -> AppliedRecord {
        self.applied.record().clone()
    }

    /// The GC safe point; versions below it may be gone. An engine snapshot taken before this call holds everything
    /// that a read at this timestamp or later needs.
    pub fn safe_point(&self) -> Timestamp {
        self.applied.safe_point()
    }

    /// What a change feed needs to know about this replica. It covers every engine snapshot taken before this call, as
    /// long as the range's version is unchanged.
    pub fn history(&self) -> History {
        self.history.get(None, || self.safe_point())
    }

    /// As [`Replica::history`], with only the newest destruction of any of the encoded keys in `spans`.
    #[doc(hidden)]
    pub fn history_of(&self, spans: &cribwork_types::SpanSet) -> History {
        self.history.get(Some(spans), || self.safe_point())
    }

    /// The destroyed spans. Together with a [safe point](Self::safe_point) that is read afterwards, they cover every
    /// engine snapshot taken before this call.
    #[doc(hidden)]
    pub fn destroyed_spans(&self) -> Option<Arc<crate::format::destroyed::DestroyedSpans>> {
        self.history.destroyed()
    }

    /// Rows deleted here since the process started, whether or not they existed. A range deletion counts as many rows.
    pub fn deleted_rows(&self) -> u64 {
        self.activity.deleted_rows()
    }

    pub(crate) fn active(&self) -> Option<Arc<ActiveInstance>> {
        self.lifecycle.instance()
    }

    /// Publishes what the apply task has written. `descriptor` is the new descriptor, if it has changed.
    pub(crate) fn publish(&self, applied: AppliedRecord, descriptor: Option<Arc<RangeDescriptor>>) {
        self.applied.publish(applied, descriptor, &self.leadership, &self.context);
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.context.now_ms()
    }

    /// Records that `event` happens now.
    pub(crate) fn note(&self, event: Event) {
        self.activity.note(event, self.now_ms().max(1));
    }

    /// True if `event` happened within the last `period`.
    fn within(&self, event: Event, period: Duration) -> bool {
        let at = self.activity.last_ms(event);
        at != 0 && self.now_ms().saturating_sub(at) <= period.as_millis() as u64
    }

    fn note_read(&self) {
        let now = self.now_ms().max(1);
        self.activity.note(Event::Read, now);
        self.context.note_read(now);
    }
}
