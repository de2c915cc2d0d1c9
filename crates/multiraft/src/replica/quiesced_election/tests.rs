//! Which votes a quiesced replica grants, and which requests it leaves to an instance.

use cribwork_engine::{Engine, MemoryEngine};
use cribwork_testkit::ManualRuntime;
use cribwork_types::{Cf, RangeDescriptor, ReplicaId, Timestamp, WriteBatch};

use super::*;
use crate::format::initial_state::InitialState;
use crate::format::keys;
use crate::format::records::{Payload, ReplicaRecord, encode_entry};
use crate::store::tests::{RANGE, member};
use crate::testing::open_store;

const END: LogId = LogId { term: 5, index: 0 };

/// Store 2 of a new range on three, in term 5.
fn disk() -> Arc<MemoryEngine> {
    let replicas = (1..=3).map(|number| member(number, number)).collect();
    let descriptor = RangeDescriptor { id: RANGE, replicas, ..RangeDescriptor::default() };
    let record = ReplicaRecord { id: ReplicaId(2), initialised: true, descriptor };
    let (leader, safe_point) = (ReplicaId(1), Timestamp::ZERO);
    let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
    InitialState { record, leader, term: END.term, keep_vote: false, safe_point, destroyed: None }
        .write(&mut batch);
    engine.write(&batch).unwrap();
    engine.sync().unwrap();
    engine
}

fn voter(engine: Arc<MemoryEngine>, age_ms: u64) -> Arc<Replica> {
    let clock = ManualRuntime::cooperative();
    let multi = open_store(StoreId(2), engine, clock.clone());
    clock.set_ms(age_ms);
    multi.replica(RANGE).unwrap()
}

/// Whether the vote is granted; `None` if an instance must decide.
async fn ask(voter: &Arc<Replica>, kind: u8, who: u64, term: u64, last: LogId) -> Option<bool> {
    let (from, to) = (ReplicaId(who), voter.replica_id());
    let vote = HardState { term, candidate: from, committed: false };
    let payload = Candidacy { vote, last: Some(last), transfer: false }.encode();
    let request = Message { range: RANGE, from, to, kind, call: 1, payload };
    voter.vote_quiesced(StoreId(who), &request).await.map(|ballot| ballot.granted)
}

#[tokio::test]
async fn one_vote_in_a_term_also_after_a_power_cut() {
    let engine = disk();
    let replica = voter(engine.clone(), 1000);
    assert_eq!(ask(&replica, kind::PRE_VOTE, 1, 6, END).await, Some(true));
    assert_eq!(ask(&replica, kind::VOTE, 3, 6, END).await, Some(true), "a pre-vote is not binding");
    let restarted = voter(engine.crash_keeping(0), 1000);
    let granted = ask(&restarted, kind::VOTE, 1, 6, END).await;
    assert_eq!(granted, None, "the replica voted twice in one term");
    assert_eq!(ask(&restarted, kind::VOTE, 1, 7, END).await, Some(true));
}

#[tokio::test]
async fn a_vote_lease_of_an_earlier_incarnation_is_honoured() {
    let granted = ask(&voter(disk(), 100), kind::VOTE, 3, 6, END).await;
    assert_eq!(granted, Some(false), "the replica voted within one lease of its restart");
}

#[tokio::test]
async fn a_log_that_differs_is_left_to_an_instance() {
    for last in [LogId { term: 4, index: 9 }, LogId { index: 1, ..END }] {
        let granted = ask(&voter(disk(), 1000), kind::VOTE, 3, 6, last).await;
        assert_eq!(granted, None, "a quiesced replica voted for a different log");
    }
}

/// The entry may change the members, or be a write that a leader has to know.
#[tokio::test]
async fn a_replica_with_unapplied_entries_needs_an_instance() {
    let (engine, mut batch) = (disk(), WriteBatch::new());
    batch.put(Cf::Raft, keys::entry(RANGE, 1), encode_entry(END.term, &Payload::Blank));
    engine.write(&batch).unwrap();
    let replica = voter(engine, 1000);
    let granted = ask(&replica, kind::VOTE, 3, 6, LogId { index: 1, ..END }).await;
    assert_eq!(granted, None, "a replica with unapplied entries joined a quiesced election");
    assert_eq!(replica.campaign_quiesced().await, Err(NotElected::NeedsInstance));
}

#[tokio::test]
async fn an_isolated_replica_stays_quiesced_and_keeps_its_term() {
    let replica = voter(disk(), 1000);
    assert_eq!(replica.campaign_quiesced().await, Err(NotElected::Refused));
    assert_eq!((replica.active().is_none(), replica.leader().term), (true, END.term));
}
