//! How a store starts from what it finds on disk, and handles leader hints. Also the fixtures of other unit tests.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "tests unwrap")]

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_engine::{Engine, MemoryEngine};
use cribwork_testkit::{ManualRuntime, TestRuntime, wait_until};
use cribwork_transport::{Class, Message, SendError};
use cribwork_types::{
    Cf, KeyRange, RangeEpoch, ReplicaDescriptor, ReplicaId, ReplicaRole, Timestamp, WriteBatch, key,
};
use tokio::sync::{mpsc, oneshot};

use super::*;
use crate::apply::{Committed, destroy};
use crate::context::parts::Sender;
use crate::format::command::{Body, Command, Evaluated, ProposalId, SplitCommand, encode_payload};
use crate::format::initial_state::{InitialState, put_record};
use crate::format::log_id::{HardState, LogId};
use crate::format::records::{CommandsEntry, Payload, ReplicaRecord, encode_vote};
use crate::format::{keys, kind, tombstone};
use crate::machine::outcome::ProposalOutcome;
use crate::replica::instance::WriteError;
use crate::snapshot::installation::older_tests;
use crate::testing::{descriptor, open_store};

pub(crate) fn open(engine: Arc<dyn Engine>, store: StoreId) -> MultiRaft {
    open_store(store, engine, ManualRuntime::cooperative())
}

pub(crate) const RANGE: RangeId = RangeId(7);

pub(crate) fn member(id: u64, store: u64) -> ReplicaDescriptor {
    ReplicaDescriptor { id: ReplicaId(id), store: StoreId(store), role: ReplicaRole::Voter }
}

/// Store 2 of a range on two stores, which has stored the vote that made replica 71 on store 1 leader of
/// term 5.
pub(crate) fn follower(initialised: bool) -> MultiRaft {
    follower_with(initialised, WriteBatch::new())
}

/// Like `follower`, with `batch` on its disk too.
pub(crate) fn follower_with(initialised: bool, mut batch: WriteBatch) -> MultiRaft {
    let replicas = vec![member(71, 1), member(72, 2)];
    let descriptor = RangeDescriptor { id: RANGE, replicas, ..RangeDescriptor::default() };
    let engine = MemoryEngine::new();
    put_record(&mut batch, &ReplicaRecord { id: ReplicaId(72), initialised, descriptor });
    let vote = HardState { term: 5, candidate: ReplicaId(71), committed: true };
    batch.put(Cf::Raft, keys::vote(RANGE), encode_vote(vote));
    engine.write(&batch).unwrap();
    open(engine, StoreId(2))
}

/// Store 1 with a new range, whose leader in term 1 is on store `leader`. It uses tokio's clock, and has no ticker.
pub(crate) async fn store_with(
    range: RangeDescriptor,
    leader: u64,
) -> (MultiRaft, Arc<Replica>, Arc<MemoryEngine>) {
    let (engine, id) = (MemoryEngine::new(), range.id);
    let multi = open_store(StoreId(1), engine.clone(), TestRuntime::new());
    let leader = range.replica_on(StoreId(leader)).unwrap();
    multi.create_range(range, leader).await.unwrap();
    let replica = multi.replica(id).unwrap();
    (multi, replica, engine)
}

/// [`RANGE`] with all keys, and the voters 71, 72 and so on.
pub(crate) fn range_on(stores: u64) -> RangeDescriptor {
    descriptor(RANGE, KeyRange::all(), stores)
}

/// The replica of a [`store_with`] after a power cut that keeps `unsynced` unsynced batches.
pub(crate) fn restarted(engine: &MemoryEngine, unsynced: usize) -> Arc<Replica> {
    open_store(StoreId(1), engine.crash_keeping(unsynced), TestRuntime::new())
        .replica(RANGE)
        .unwrap()
}

/// The messages that the store sends from now on. Unlike a network, this starts no ticker.
pub(crate) fn sent_by(multi: &MultiRaft) -> mpsc::Receiver<Message> {
    struct Recorder(mpsc::Sender<Message>);
    impl Sender for Recorder {
        fn send(&self, _: StoreId, _: Class, message: Message) -> Result<(), SendError> {
            let _ = self.0.try_send(message);
            Ok(())
        }
    }
    let (sender, sent) = mpsc::channel(64);
    assert!(multi.node.context.connect(Arc::new(Recorder(sender))));
    sent
}

fn led_by(multi: &MultiRaft) -> (u64, Option<ReplicaId>) {
    let view = multi.replica(RANGE).unwrap().leader();
    (view.term, view.leader.map(|it| it.id))
}

/// Delivers a message from store 1.
fn tell(multi: &MultiRaft, kind: u8, payload: Bytes) {
    let (range, no_replica) = (RangeId::PLACEMENT, ReplicaId(0));
    let message = Message { range, from: no_replica, to: no_replica, kind, call: 0, payload };
    Inbound { node: multi.node.clone() }.on_message(StoreId(1), message);
}

/// Delivers a liveness heartbeat from store 1.
pub(crate) fn heartbeat_from_store_1(multi: &MultiRaft) {
    tell(multi, kind::LIVENESS, multi.node.context.liveness_heartbeat(StoreId(1)));
}

/// Store 1 is alive, and has said that its replica leads in term 7.
fn led_in_term_7() -> MultiRaft {
    let multi = follower(true);
    assert!(!multi.replica(RANGE).unwrap().has_live_leader(), "no heartbeat yet");
    heartbeat_from_store_1(&multi);
    tell(&multi, kind::LEADER_HINTS, hint(71, 7));
    assert_eq!(led_by(&multi), (7, Some(ReplicaId(71))));
    assert!(multi.replica(RANGE).unwrap().has_live_leader());
    multi
}

fn hint(leader: u64, term: u64) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(1);
    [RANGE.get(), leader, term].iter().for_each(|number| out.put_u64(*number));
    out.freeze()
}

/// A snapshot is preceded by its leader's vote. After a power cut in between, only the vote remains, and the leader
/// does not repeat it.
#[tokio::test]
async fn an_uninitialised_replica_remembers_its_leader() {
    assert_eq!(led_by(&follower(false)), (5, Some(ReplicaId(71))));
}

/// A later start may still finish the installation, so the keys must stay reserved and the replica must not be
/// destroyed.
#[tokio::test]
async fn a_range_that_is_half_installed_is_out_of_service_and_nothing_else_is() {
    let multi = open(older_tests::damaged(), StoreId(1));
    let (range, node) = (older_tests::RANGE, &multi.node);
    let replica = multi.replica(range).unwrap();
    assert!(replica.instance().await.is_err());
    let of = |span| RangeDescriptor { id: RangeId(5), span, ..RangeDescriptor::default() };
    assert!(node.registry.check_overlap(&of(KeyRange::new("a", "c"))).is_err());
    assert!(node.registry.check_overlap(&of(KeyRange::new("a", "b"))).is_ok());
    assert!(destroy::destroy(&node.applier, &replica).is_err());
    assert!(multi.replica(range).is_some());
    assert!(node.context.next_number() > 9, "other snapshots are staged elsewhere");
    // Shutdown does not wait for the stalled installation.
    multi.shutdown().await;
}

/// Otherwise the proposer would time out when a node stops, and not learn that its write is durable.
#[tokio::test]
async fn committed_entries_are_applied_before_the_instance_closes() {
    let multi = follower(true);
    let replica = multi.replica(RANGE).unwrap();
    let active = replica.instance().await.unwrap();
    // Shut down first, so that closing does not wait for that and give the apply task a turn.
    active.raft.shutdown().await;
    let (id, term) = (ProposalId { incarnation: multi.node.context.incarnation, number: 1 }, 5);
    let (caller, mut outcome) = oneshot::channel();
    replica.proposals().pending().register(id.number, term, vec![caller]);
    let evaluated = Evaluated { term, epoch: replica.descriptor().epoch };
    let command = Command { evaluated, body: Body::Barrier }.encode();
    let payload = Payload::Commands(encode_payload(id, &[command]));
    let entry = Committed { position: LogId { term, index: 1 }, payload };
    let applied = multi.node.applier.apply(&replica, active.log.clone(), vec![entry]);
    let (applied, closed) = futures::future::join(applied, replica.finish_instance(&active)).await;
    applied.and(closed).unwrap();
    assert!(matches!(outcome.try_recv(), Ok(ProposalOutcome::Applied(_))));
}

/// Store 2 has voted for replica 81 of the right side before it applies the split: as an uninitialised replica, or with
/// only the vote left. The split makes 81 the leader of term 5, and must not overwrite the vote.
#[tokio::test]
async fn a_split_keeps_a_vote_that_was_given_before() {
    let (right, term) = (RangeId(8), 5);
    let of = |id, first, second| {
        let replicas = vec![member(first, 1), member(second, 2)];
        RangeDescriptor { id, replicas, ..RangeDescriptor::default() }
    };
    let vote = encode_vote(HardState { term: 9, candidate: ReplicaId(81), committed: false });
    for has_replica in [true, false] {
        let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
        let (id, descriptor) = (ReplicaId(72), of(RANGE, 71, 72));
        let record = ReplicaRecord { id, initialised: true, descriptor };
        let (leader, safe_point) = (ReplicaId(71), Timestamp::ZERO);
        InitialState { record, leader, term, keep_vote: false, safe_point, destroyed: None }
            .write(&mut batch);
        if has_replica {
            let (id, descriptor) = (ReplicaId(82), of(right, 81, 82));
            put_record(&mut batch, &ReplicaRecord { id, initialised: false, descriptor });
        }
        batch.put(Cf::Raft, keys::vote(right), vote.clone());
        engine.write(&batch).unwrap();

        let multi = open(engine, StoreId(2));
        let left = multi.replica(RANGE).unwrap();
        let split = SplitCommand {
            key: key::encode(b"m").into(),
            right,
            replicas: vec![(StoreId(1), ReplicaId(81)), (StoreId(2), ReplicaId(82))],
            leader: StoreId(1),
        };
        let evaluated = Evaluated { term, epoch: left.descriptor().epoch };
        let command = Command { evaluated, body: Body::Split(split) }.encode();
        let id = ProposalId { incarnation: 0, number: 1 };
        let payload = Payload::Commands(encode_payload(id, &[command]));
        let entry = Committed { position: LogId { term, index: 1 }, payload };
        let log = left.instance().await.unwrap().log.clone();
        multi.node.applier.apply(&left, log, vec![entry]).await.unwrap();
        assert_eq!(left.descriptor().epoch.version, evaluated.epoch.version + 1, "it is split");
        assert_eq!(multi.replica(right).unwrap().is_initialised(), !has_replica);
        let kept = multi.node.context.engine.get(Cf::Raft, &keys::vote(right)).unwrap();
        assert_eq!(kept, Some(vote.clone()));
    }
}

/// The range that has absorbed all others, at `version`.
fn whole_range(version: u64) -> RangeDescriptor {
    let epoch = RangeEpoch { version, ..RangeEpoch::INITIAL };
    RangeDescriptor { id: RangeId(1), span: KeyRange::all(), epoch, replicas: vec![member(11, 1)] }
}

/// It missed its removal, and no member of its range is left to tell it.
#[tokio::test]
async fn an_uninitialised_replica_is_removed_once_its_range_is_merged() {
    let multi = open(MemoryEngine::new(), StoreId(2));
    let source = RangeDescriptor {
        id: RANGE,
        span: KeyRange::new(key::encode(b"m"), Bytes::new()),
        replicas: vec![member(71, 1), member(72, 2)],
        ..whole_range(4)
    };
    let (host, sender) = (multi.node.as_host(), (StoreId(1), ReplicaId(71)));
    multi.node.applier.make_uninitialised(&host, &source, ReplicaId(72), sender);
    assert!(!multi.replica(RANGE).unwrap().is_initialised());
    assert!(multi.replica_for_key(&source.span.start).is_none(), "it owns no keys");
    assert!(!multi.remove_if_merged(RANGE, &whole_range(3)), "that is from before the split");
    assert!(multi.remove_if_merged(RANGE, &whole_range(5)));
    wait_until("the replica to be destroyed", || multi.replica(RANGE).is_none()).await;
    let destroyed = tombstone::read(multi.node.context.engine.as_ref(), RANGE).unwrap();
    assert_eq!(destroyed, Some(ReplicaId(72)));
}

/// Release 7855a27 recorded no keys for an uninitialised replica.
#[tokio::test]
async fn an_uninitialised_replica_without_keys_is_not_taken_for_merged() {
    let multi = follower(false);
    assert_eq!(multi.replica(RANGE).unwrap().merge_key(), None);
    assert!(!multi.remove_if_merged(RANGE, &whole_range(5)));
}

/// The proposal never entered the log, so its callers may retry elsewhere at once.
#[tokio::test]
async fn an_instance_that_has_stopped_takes_no_proposal() {
    let active = follower(true).replica(RANGE).unwrap().instance().await.unwrap();
    active.raft.shutdown().await;
    let refused = active
        .raft
        .write(5, CommandsEntry::new(5, ProposalId { incarnation: 1, number: 1 }, &[]))
        .await;
    assert!(matches!(refused, Err(WriteError::NotLeader)), "{refused:?}");
}

/// A vote for a candidate of an earlier term may be saved after a leader hint has reported a later term.
#[tokio::test]
async fn a_late_vote_hides_no_newer_leader() {
    let multi = led_in_term_7();
    let late = HardState { term: 6, candidate: ReplicaId(72), committed: false };
    multi.replica(RANGE).unwrap().vote_changed(late);
    assert_eq!(led_by(&multi), (7, Some(ReplicaId(71))));
    multi.replica(RANGE).unwrap().vote_changed(HardState { term: 8, ..late });
    assert_eq!(led_by(&multi), (8, None));
}

/// Otherwise a member that was down while its leader was deposed would never vote again.
#[tokio::test]
async fn a_deposed_leader_denies_its_leadership() {
    let multi = led_in_term_7();
    tell(&multi, kind::LEADER_HINTS, hint(0, 7));
    assert!(multi.replica(RANGE).unwrap().has_live_leader(), "it has nothing newer to tell");
    tell(&multi, kind::LEADER_HINTS, hint(0, 8));
    assert!(!multi.replica(RANGE).unwrap().has_live_leader());
    assert_eq!(led_by(&multi), (7, None));
}

/// A follower with a slow disk may answer an append after its leader's store has restarted. The new incarnation must
/// not take that for the response to one of its own RPCs.
#[tokio::test]
async fn a_response_to_an_earlier_incarnation_is_dropped() {
    let store_1 = || open(MemoryEngine::new(), StoreId(1));
    let (asked, _) = store_1().node.context.rpcs.open(StoreId(2), Duration::ZERO);
    let multi = store_1();
    let mut asked_now: Vec<_> =
        (0..1000).map(|_| multi.node.context.rpcs.open(StoreId(2), Duration::ZERO)).collect();
    let (range, payload) = (RangeId::PLACEMENT, Bytes::from_static(b"late"));
    let (from, to) = (ReplicaId(0), ReplicaId(0));
    let late = Message { range, from, to, kind: kind::APPEND + 1, call: asked, payload };
    Inbound { node: multi.node.clone() }.on_message(StoreId(2), late);
    for (_, answer) in &mut asked_now {
        assert_eq!(answer.try_recv(), Err(oneshot::error::TryRecvError::Empty));
    }
}

#[tokio::test]
async fn a_refusal_names_no_leader_that_has_crashed() {
    let multi = led_in_term_7();
    let named = || match multi.replica(RANGE).unwrap().not_leader() {
        RaftError::NotLeader { leader, .. } => leader.map(|it| it.id),
        other => panic!("{other}"),
    };
    assert_eq!(named(), Some(ReplicaId(71)));
    Inbound { node: multi.node.clone() }.on_disconnected(StoreId(1));
    assert_eq!((multi.store_has_crashed(StoreId(1)), named()), (true, None));
    heartbeat_from_store_1(&multi);
    assert_eq!(named(), Some(ReplicaId(71)), "it was only the connection");
}

#[tokio::test]
async fn a_restart_of_its_store_ends_a_leadership() {
    let (multi, store_1) = (led_in_term_7(), open(MemoryEngine::new(), StoreId(1)));
    tell(&multi, kind::LIVENESS, store_1.node.context.liveness_heartbeat(StoreId(2)));
    assert!(multi.store_is_live(StoreId(1)));
    let is_led = multi.replica(RANGE).unwrap().has_live_leader();
    assert!(!is_led, "a restarted store was still taken for the leader");
}
