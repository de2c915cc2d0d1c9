//! What a leader may do after a pause, a restart, a close or a conf change.
#![allow(clippy::unwrap_used, reason = "tests unwrap")]

use cribwork_engine::{Engine, MemoryEngine};
use cribwork_testkit::TestRuntime;
use cribwork_types::{BoxFuture, Cf, Runtime, StoreId, WriteBatch};

use super::*;
use crate::apply::tests::row;
use crate::error::RaftError;
use crate::replica::instance::{ChangeBasis, ChangeError, ConfChange};
use crate::store::tests::{RANGE, member, range_on, restarted, store_with};
use crate::testing::open_store;

/// Changes the key `k` after each clock reading, as another thread may while the reader is paused.
struct WritingClock {
    inner: Arc<TestRuntime>,
    engine: Arc<MemoryEngine>,
}

impl Runtime for WritingClock {
    fn now(&self) -> Duration {
        let (now, mut batch) = (self.inner.now(), WriteBatch::new());
        let before = self.engine.get(Cf::Raw, b"k").unwrap().unwrap_or_default();
        batch.put(Cf::Raw, "k", "v".repeat(before.len() + 1));
        self.engine.write(&batch).unwrap();
        now
    }

    fn wall_ms(&self) -> u64 {
        self.inner.wall_ms()
    }

    fn random_u64(&self) -> u64 {
        self.inner.random_u64()
    }

    fn spawn(&self, task: BoxFuture<()>) {
        self.inner.spawn(task);
    }

    fn spawn_worker(&self, name: &str, worker: BoxFuture<()>) {
        self.inner.spawn_worker(name, worker);
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        self.inner.sleep(duration)
    }
}

/// The lease may have expired after the check, and the replica's data may have been removed.
#[tokio::test(start_paused = true)]
async fn a_lease_read_sees_nothing_from_after_its_lease_check() {
    let engine = MemoryEngine::new();
    let clock = WritingClock { inner: TestRuntime::new(), engine: engine.clone() };
    let multi = open_store(StoreId(1), engine.clone(), Arc::new(clock));
    multi.create_range(range_on(1), member(71, 1)).await.unwrap();
    let read = multi.replica(RANGE).unwrap().read().await.unwrap();
    let (seen, newest) = (read.snapshot.get(Cf::Raw, b"k"), engine.get(Cf::Raw, b"k"));
    assert_ne!(seen, newest, "a read took its snapshot after its lease check");
}

/// It may have lost entries that followers have, and would give their log ids to other commands.
#[tokio::test(start_paused = true)]
async fn a_restarted_leader_does_not_write_in_its_old_term() {
    let (_multi, leader, engine) = store_with(range_on(1), 1).await;
    let token = leader.token().await.unwrap();
    let written = restarted(&engine, 0).propose(&token, row(Cf::Raw, "k", "v")).await;
    let is_refused = matches!(written, Err(RaftError::NotLeader { .. }));
    assert!(is_refused, "a restarted leader wrote in its old term: {written:?}");
}

#[tokio::test(start_paused = true)]
async fn a_closed_instance_cannot_overwrite_the_vote_of_the_next() {
    let (multi, replica, engine) = store_with(range_on(3), 2).await;
    let vote = |term| HardState { term, candidate: ReplicaId(73), committed: false };
    let closed = replica.instance().await.unwrap();
    multi.close_instance(RANGE).await.unwrap();
    replica.instance().await.unwrap().log.save_vote(vote(3)).await.unwrap();
    let late = closed.log.save_vote(vote(2)).await;
    assert_eq!(restarted(&engine, 0).leader().term, 3, "a closed instance overwrote a later vote");
    assert!(late.is_err());
}

/// Both changes were checked before either was applied, and found no member on store 2.
#[tokio::test(start_paused = true)]
async fn a_conf_change_that_was_checked_against_older_members_is_refused() {
    let (_multi, leader, _) = store_with(range_on(1), 1).await;
    let basis = ChangeBasis { term: 1, members_at: leader.applied_record().members_at };
    let raft = leader.instance().await.unwrap().raft.clone();
    let add = |id| raft.change_members(basis, ConfChange::AddLearner(ReplicaId(id), StoreId(2)));
    add(72).await.unwrap();
    let stale = add(73).await;
    assert_eq!(
        leader.descriptor().replicas.len(),
        2,
        "a stale conf change put two replicas on one store"
    );
    assert!(matches!(stale, Err(ChangeError::Refused(_))), "{stale:?}");
}
