//! Consistency checks of running replicas.

use std::time::Duration;

use cribwork_engine::Engine;
use cribwork_multiraft::{CfChecksums, RaftError};
use cribwork_testkit::wait_until;
use cribwork_types::Cf;

use crate::harness::{Cluster, RANGE, one_put, stores};

const LIMIT: Duration = Duration::from_secs(10);

async fn checksums(cluster: &Cluster) -> Vec<CfChecksums> {
    let index = cluster.leader(RANGE).await.start_consistency_check().await.unwrap();
    let mut all = Vec::new();
    for store in stores() {
        all.push(cluster.nodes[&store].multi.checksum_at(RANGE, index, LIMIT).await.unwrap());
    }
    all
}

fn rows(sums: &CfChecksums, family: Cf) -> u32 {
    let (_, sum) = sums.sums.iter().find(|(cf, _)| *cf == family).unwrap();
    (sum >> 32) as u32
}

#[tokio::test(start_paused = true)]
async fn replicas_agree_at_one_entry_while_others_are_written() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader(RANGE).await;
    let writer = tokio::spawn({
        let leader = leader.clone();
        async move {
            for number in 0..400 {
                let token = leader.token().await.unwrap();
                leader.propose(&token, one_put(&format!("k{number}"), "v")).await.unwrap();
            }
        }
    });
    let (mut before, mut compared) = (0, 0);
    while !writer.is_finished() {
        let all = checksums(&cluster).await;
        assert!(all.iter().all(|one| one.sums == all[0].sums), "{all:?}");
        let now = rows(&all[0], Cf::Raw);
        assert!(now >= before, "{now} rows after {before}");
        before = now;
        compared += 1;
    }
    assert!(compared > 0, "the writer was done too soon");
    writer.await.unwrap();
    assert_eq!(rows(&checksums(&cluster).await[0], Cf::Raw), 400);
}

#[tokio::test(start_paused = true)]
async fn an_inconsistent_replica_is_detected() {
    let cluster = Cluster::start().await;
    cluster.put(RANGE, "a", "1").await;
    cluster.settle(RANGE).await;
    let odd = stores()[2];
    cluster.nodes[&odd].engine.write(&one_put("b", "only here")).unwrap();
    let all = checksums(&cluster).await;
    assert_eq!(all[0].sums, all[1].sums);
    assert_ne!(all[0].sums, all[2].sums);
    let differing: Vec<Cf> =
        all[0].sums.iter().zip(&all[2].sums).filter(|(a, b)| a != b).map(|(a, _)| a.0).collect();
    assert_eq!(differing, [Cf::Raw]);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_skipped_the_entry_has_no_checksum() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader(RANGE).await;
    let home = leader.descriptor().replica(leader.replica_id()).unwrap().store;
    let late = stores().into_iter().find(|store| *store != home).unwrap();
    let index = leader.start_consistency_check().await.unwrap();
    let multi = cluster.nodes[&late].multi.clone();
    multi.checksum_at(RANGE, index, LIMIT).await.unwrap();
    // Checksums are kept in memory only.
    cluster.put(RANGE, "a", "1").await;
    cluster.settle(RANGE).await;
    let engine = cluster.kill(late);
    cluster.boot(late, engine);
    wait_until("the replica to be back", || {
        cluster.replica(late, RANGE).is_some_and(|replica| replica.applied_index() > index)
    })
    .await;
    let multi = cluster.nodes[&late].multi.clone();
    match multi.checksum_at(RANGE, index, LIMIT).await {
        // It applied the entry again, and computed the same checksums.
        Ok(again) => {
            let others = cluster.nodes[&home].multi.checksum_at(RANGE, index, LIMIT).await;
            assert_eq!(again.sums, others.unwrap().sums);
        }
        Err(error) => assert!(matches!(error, RaftError::Refused { .. }), "{error}"),
    }
    let never = multi.checksum_at(RANGE, 1_000_000, Duration::from_millis(200)).await;
    assert!(matches!(never, Err(RaftError::Refused { .. })), "{never:?}");
}
