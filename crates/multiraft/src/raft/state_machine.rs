//! The apply task as openraft's state machine. It forwards committed entries, so that one engine write serves all
//! groups.
//!
//! A range's backlog is applied in pieces, and the pieces of all ranges share a budget. A range waits for room before
//! it reads a piece, and holds none while it waits. So the apply task alone frees the budget, and no wait is circular.

use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::Poll;

use cribwork_types::quirk::{Quirk, hold_up};
use cribwork_types::{RangeId, mutant};
use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::{AsyncRuntime, OptionalSend, RaftSnapshotBuilder};

use super::types;
use super::types::{
    CommittedLeaderId, Nothing, OnStore, RaftLogId, RaftSnapshotMeta, RaftStoredMembership, Types,
};
use crate::apply::task::commands_bytes;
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
        let context = self.replica.context();
        let mut has_more = true;
        while has_more {
            if self.replica.range_id() != RangeId::PLACEMENT {
                context.apply_backlog.wait_for_room().await;
            }
            let (mut committed, mut responders) = (Vec::new(), Vec::new());
            let mut next = Poll::Ready(entries.next().await);
            while let Poll::Ready(Some(item)) = next {
                let (entry, responder) = item?;
                committed.push(Committed {
                    position: types::position(&entry.log_id),
                    payload: types::payload(&entry.payload),
                });
                responders.extend(responder);
                next = futures::poll!(entries.next());
            }
            has_more = next.is_pending();
            hold_up(Quirk::HeldApply, &*context.runtime).await;
            let _charge = context.apply_backlog.charge(commands_bytes(&committed));
            match self.applier.apply(&self.replica, self.log.clone(), committed).await {
                // openraft's core has stopped and is only draining its queue. The next instance applies these entries
                // and reports their outcomes. openraft expects the stream to be read to its end.
                Err(_) if self.log.is_closed() => continue,
                applied => applied.map_err(io::Error::other)?,
            }
            self.log.note_applied(self.replica.applied_index());
            for responder in responders {
                responder.send(Nothing);
            }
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
        if mutant!("snapshot-missing") {
            return Ok(None);
        }
        self.snapshot()
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::{Cf, WriteBatch};
    use futures::{TryStreamExt, stream};
    use openraft::RaftLogReader;
    use openraft_rt_tokio::TokioRuntime;

    use super::*;
    use crate::format::command::{Body, Command, Evaluated, ProposalId, encode_payload};
    use crate::format::log_id::LogId;
    use crate::format::records::{Payload, encode_entry};
    use crate::raft::log_store::LogStore;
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

    #[tokio::test]
    async fn a_backlog_waits_for_room_and_is_applied_in_pieces() {
        let multi = follower(true);
        let replica = multi.replica(RANGE).unwrap();
        let (context, log) = (replica.context(), replica.open_log().unwrap());
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, "key", vec![0_u8; 400 << 10]);
        let evaluated = Evaluated { term: 5, epoch: replica.descriptor().epoch };
        let command = Command { evaluated, body: Body::Write(batch) }.encode();
        let payload = encode_payload(ProposalId { incarnation: 1, number: 1 }, &[command]);
        let encoded = encode_entry(5, &Payload::Commands(payload));
        let entries = (0..=6).map(|index| (LogId { term: 5, index }, encoded.clone())).collect();
        log.append(entries, Box::new(|_| {})).await.unwrap();

        let mut reader = LogStore::<TokioRuntime>::new(replica.clone(), log.clone());
        let backlog = reader.entries_stream(1..7_u64).await.map_ok(|entry| (entry, None));
        let applier = multi.node.applier.clone();
        let mut machine = StateMachine::<TokioRuntime>::new(applier, replica.clone(), log);
        context.apply_backlog.set_limit(1);
        let other_range = context.apply_backlog.charge(1);
        let mut applying = Box::pin(machine.apply(Box::pin(backlog)));
        assert!(futures::poll!(&mut applying).is_pending());
        assert_eq!(context.apply_backlog.used(), 1, "entries were read without room");
        drop(other_range);
        applying.await.unwrap();
        assert_eq!((replica.applied_index(), context.metrics.apply_rounds.get()), (6, 3));
        assert_eq!(context.apply_backlog.used(), 0);
    }
}
