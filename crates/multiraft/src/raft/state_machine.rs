//! The apply task as openraft's state machine. It forwards committed entries, so that one engine write serves all
//! groups.

use std::io;
use std::marker::PhantomData;
use std::sync::Arc;

use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, hold_up};
use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::{AsyncRuntime, OptionalSend, RaftSnapshotBuilder};

use super::types;
use super::types::{
    CommittedLeaderId, Nothing, OnStore, RaftLogId, RaftSnapshotMeta, RaftStoredMembership, Types,
};
use crate::apply::{Applier, Committed};
use crate::format::records::AppliedRecord;
use crate::log::RangeLog;
use crate::replica::Replica;
use crate::snapshot::RangeSnapshot;

/// The data is boxed, because each instance cycles through a queue of 4,096 commands, all as large as the variant that
/// holds a snapshot.
pub(super) type RaftSnapshot = Snapshot<CommittedLeaderId, u64, OnStore, Box<RangeSnapshot>>;

pub(super) struct StateMachine<A> {
    applier: Arc<Applier>,
    replica: Arc<Replica>,
    /// The log of the same instance.
    log: Arc<RangeLog>,
    runtime: PhantomData<fn() -> A>,
}

impl<A> StateMachine<A> {
    pub(super) fn new(applier: Arc<Applier>, replica: Arc<Replica>, log: Arc<RangeLog>) -> Self {
        Self { applier, replica, log, runtime: PhantomData }
    }

    /// Takes a snapshot of the current state. That costs only a metadata read, so none is cached.
    fn snapshot(&self) -> io::Result<Option<RaftSnapshot>> {
        let Some((applied, data)) = RangeSnapshot::take(&self.replica).map_err(io::Error::other)?
        else {
            return Ok(None);
        };
        Ok(Some(Snapshot { meta: meta(&applied), snapshot: Box::new(data) }))
    }
}

pub(super) fn stored_membership(applied: &AppliedRecord) -> RaftStoredMembership {
    match applied.members_at {
        None => RaftStoredMembership::default(),
        Some(at) => {
            RaftStoredMembership::new(Some(types::log_id(at)), types::membership(&applied.members))
        }
    }
}

fn meta(applied: &AppliedRecord) -> RaftSnapshotMeta {
    RaftSnapshotMeta {
        last_log_id: applied.position.map(types::log_id),
        last_membership: stored_membership(applied),
    }
}

/// The applied record that a snapshot with this metadata leaves behind.
pub(super) fn applied_record(meta: &RaftSnapshotMeta) -> AppliedRecord {
    AppliedRecord {
        position: meta.last_log_id.as_ref().map(types::position),
        members_at: meta.last_membership.log_id().as_ref().map(types::position),
        members: types::members(meta.last_membership.membership()).into(),
        // The rest comes with the snapshot itself.
        ..AppliedRecord::default()
    }
}

impl<A: AsyncRuntime> RaftSnapshotBuilder<Types<A>> for StateMachine<A> {
    type SnapshotData = Box<RangeSnapshot>;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        self.snapshot()?.ok_or_else(|| io::Error::other("nothing is applied yet"))
    }
}

impl<A: AsyncRuntime> RaftStateMachine<Types<A>> for StateMachine<A> {
    type SnapshotData = Box<RangeSnapshot>;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, RaftStoredMembership)> {
        let applied = self.replica.applied_record();
        Ok((applied.position.map(types::log_id), stored_membership(&applied)))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types<A>>>> + Unpin + OptionalSend,
    {
        let (mut committed, mut responders) = (Vec::new(), Vec::new());
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            committed.push(Committed {
                position: types::position(&entry.log_id),
                payload: types::payload(&entry.payload),
            });
            responders.extend(responder);
        }
        hold_up(Quirk::HeldApply, &*self.replica.context().runtime).await;
        match self.applier.apply(&self.replica, self.log.clone(), committed).await {
            // openraft's core has stopped and is only draining its queue. The next instance applies these entries and
            // reports their outcomes.
            Err(_) if self.log.is_closed() => return Ok(()),
            applied => applied.map_err(io::Error::other)?,
        }
        self.log.note_applied(self.replica.applied_index());
        for responder in responders {
            responder.send(Nothing);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        Self::new(self.applier.clone(), self.replica.clone(), self.log.clone())
    }

    async fn install_snapshot(
        &mut self,
        meta: &RaftSnapshotMeta,
        snapshot: Box<RangeSnapshot>,
    ) -> io::Result<()> {
        if self.log.is_closed() {
            // openraft does not wait for its state machine when it stops, so the next instance may already exist.
            return Err(io::Error::other("this instance of the replica is closed"));
        }
        let installed =
            self.applier.install(&self.replica, self.log.clone(), applied_record(meta), *snapshot);
        installed.await.map_err(io::Error::other)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        if mutant!(SnapshotMissing) {
            return Ok(None);
        }
        self.snapshot()
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use openraft_rt_tokio::TokioRuntime;

    use super::*;
    use crate::format::log_id::LogId;
    use crate::format::records::Payload;
    use crate::store::tests::{RANGE, follower};

    /// openraft's state machine task outlives its core, and may still have queued entries that a later instance has
    /// applied.
    #[tokio::test]
    async fn a_closed_instance_applies_nothing_more() {
        let multi = follower(true);
        let replica = multi.replica(RANGE).unwrap();
        let open = || {
            let context = replica.context();
            let (engine, writer) = (context.engine.clone(), context.writer.clone());
            RangeLog::open(RANGE, engine, writer, context.caches.clone()).unwrap()
        };
        let (old, new) = (open(), open());
        let machine = |log: &Arc<RangeLog>| {
            StateMachine::<TokioRuntime>::new(
                multi.node.applier.clone(),
                replica.clone(),
                log.clone(),
            )
        };
        let entry = |index| Ok((types::entry(LogId { term: 5, index }, Payload::Blank), None));
        let applied = || replica.context().metrics.applied_entries.get();
        machine(&old).apply(stream::iter([entry(1)])).await.unwrap();
        assert_eq!((replica.applied_index(), applied()), (1, 1));
        old.close();
        machine(&old).apply(stream::iter([entry(2)])).await.unwrap();
        assert_eq!(replica.applied_index(), 1, "a closed instance applied an entry");
        machine(&new).apply(stream::iter([entry(2), entry(3)])).await.unwrap();
        machine(&old).apply(stream::iter([entry(2)])).await.unwrap();
        assert_eq!((replica.applied_index(), applied()), (3, 3));
    }
}
