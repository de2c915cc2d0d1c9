//! Power cuts during the installation of a snapshot.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cribwork_engine::{DiskSpace, Engine, MemoryEngine};
use cribwork_multiraft::{MultiRaftOptions, stored_logs};
use cribwork_testkit::wait_until;
use cribwork_types::{Cf, Mutation, StoreId, WriteBatch};

use crate::dying::dying_disk;
use crate::harness::{Cluster, RANGE, stores};

/// A mutation of the batch that replaces a range.
fn replaces(mutation: &Mutation) -> bool {
    matches!(mutation, Mutation::DeleteRange { cf: Cf::Raw, .. })
}

/// What a store holds of the keys `old`, which is deleted while it is away, and `new`.
fn held(engine: &MemoryEngine) -> [bool; 2] {
    ["old", "new"].map(|name| engine.get(Cf::Raw, name.as_bytes()).unwrap().is_some())
}

/// Options that compact logs early.
fn short_logs(options: &mut MultiRaftOptions) {
    options.log_entries_max = 40;
    options.log_entries_kept = 5;
}

/// A snapshot takes seconds.
fn slow(options: &mut MultiRaftOptions) {
    short_logs(options);
    options.snapshot_bytes_per_second = 200_000;
}

/// Options that stage every snapshot, with flow control from the start.
fn staged(options: &mut MultiRaftOptions) {
    short_logs(options);
    options.snapshot_memory_bytes_max = 0;
    options.snapshot_unasked_bytes = 0;
}

/// Crashes with `unsynced` unsynced batches on disk. The store must hold `left` afterwards, and `found` after its next
/// start.
async fn the_power_goes(
    tune: fn(&mut MultiRaftOptions),
    unsynced: usize,
    left: [bool; 2],
    found: [bool; 2],
) {
    let mut cluster = Cluster::start_tuned(tune).await;
    cluster.put(RANGE, "old", "v").await;
    cluster.settle(RANGE).await;
    let leader = cluster.leader(RANGE).await;
    let home = leader.descriptor().replica(leader.replica_id()).unwrap().store;
    let behind = stores().into_iter().find(|store| *store != home).unwrap();
    // Everything that it has applied must be there.
    let engine = cluster.kill_keeping(behind, usize::MAX);
    assert_eq!(held(&engine), [true, false]);

    let mut delete = WriteBatch::new();
    delete.delete(Cf::Raw, "old");
    leader.propose(&leader.token().await.unwrap(), delete).await.unwrap();
    for _ in 0..120 {
        cluster.put(RANGE, "new", "v").await;
    }
    cluster.wait_for_cut_log(home, RANGE).await;
    let (disk, is_dead) = dying_disk(&engine, replaces);
    cluster.boot_behind(behind, engine, disk.clone());
    wait_until("the installation", || is_dead.load(Ordering::SeqCst)).await;

    let engine = cluster.kill_keeping(behind, unsynced);
    assert_eq!(held(&engine), left);
    cluster.boot(behind, engine);
    assert_eq!(held(&cluster.nodes[&behind].engine), found);
    cluster.settle(RANGE).await;
    assert_eq!(held(&cluster.nodes[&behind].engine), [false, true]);
}

#[tokio::test(start_paused = true)]
async fn an_unsynced_installation_leaves_the_old_data() {
    the_power_goes(short_logs, 0, [true, false], [true, false]).await;
}

#[tokio::test(start_paused = true)]
async fn an_installation_that_reached_the_disk_is_whole() {
    the_power_goes(short_logs, usize::MAX, [false, true], [false, true]).await;
}

#[tokio::test(start_paused = true)]
async fn an_unsynced_large_snapshot_installation_leaves_the_old_data() {
    the_power_goes(staged, 0, [true, false], [true, false]).await;
}

#[tokio::test(start_paused = true)]
async fn the_installation_of_a_large_snapshot_is_ended_by_the_next_start() {
    the_power_goes(staged, usize::MAX, [false, false], [false, true]).await;
}

/// A cluster with a replica that gets a snapshot as soon as it starts: its store, and what that holds.
async fn one_behind(tune: fn(&mut MultiRaftOptions)) -> (Cluster, StoreId, Arc<MemoryEngine>) {
    let mut cluster = Cluster::start_tuned(tune).await;
    cluster.put(RANGE, "old", "v").await;
    cluster.settle(RANGE).await;
    let leader = cluster.leader(RANGE).await;
    let home = leader.descriptor().replica(leader.replica_id()).unwrap().store;
    let behind = stores().into_iter().find(|store| *store != home).unwrap();
    let engine = cluster.kill_keeping(behind, usize::MAX);
    for number in 0..10 {
        cluster.put(RANGE, &format!("large {number}"), &"x".repeat(60_000)).await;
    }
    for _ in 0..120 {
        cluster.put(RANGE, "new", "v").await;
    }
    let disk = cluster.nodes[&home].engine.clone();
    // Wait until no further compaction is needed.
    wait_until("a short log", || {
        let logs = stored_logs(&*disk.snapshot()).unwrap();
        logs.iter().all(|log| log.cut.is_some() && log.entries.len() <= 45)
    })
    .await;
    (cluster, behind, engine)
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_too_large_for_one_batch_is_ingested() {
    let (mut cluster, behind, engine) = one_behind(staged).await;
    cluster.boot(behind, engine);
    cluster.settle(RANGE).await;
    let engine = &cluster.nodes[&behind].engine;
    assert_eq!(held(engine), [true, true]);
    for number in 0..10 {
        let value = engine.get(Cf::Raw, format!("large {number}").as_bytes()).unwrap();
        assert_eq!(value.map(|value| value.len()), Some(60_000), "{number}");
    }
    let incoming = engine.incoming().unwrap();
    wait_until("the files to be deleted", || incoming.sets().unwrap().is_empty()).await;
}

/// A write that fails for lack of space would stop the node.
#[tokio::test(start_paused = true)]
async fn a_snapshot_that_would_fill_the_disk_is_refused_before_anything_is_replaced() {
    let (mut cluster, behind, engine) = one_behind(staged).await;
    // The snapshot has 600 kB.
    let space = DiskSpace { capacity_bytes: 100 << 20, available_bytes: 400_000 };
    let (disk, is_dead) = dying_disk(&engine, replaces);
    disk.set_disk_space(space);
    cluster.boot_behind(behind, engine.clone(), disk.clone());
    wait_until("the snapshot to be refused", || {
        cluster.counted("cribwork_raft_snapshots_refused_total") > 0
    })
    .await;
    assert!(!is_dead.load(Ordering::SeqCst), "the installation has begun");
    assert_eq!(held(&engine), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn replicated_entries_are_compacted_early_and_missing_ones_are_kept() {
    // Each log is checked every 50 periods.
    let quick = |options: &mut MultiRaftOptions| options.liveness_period /= 10;
    let mut cluster = Cluster::start_tuned(quick).await;
    let [home, other, away] = stores();
    let engine = cluster.kill(away);
    for _ in 0..12 {
        cluster.put(RANGE, "large", &"x".repeat(60_000)).await;
    }
    let heard = cluster.wire.delivered(home, other);
    wait_until("three checks", || cluster.wire.delivered(home, other) > heard + 160).await;
    assert_eq!(cluster.counted("cribwork_raft_log_cuts_total"), 0);
    cluster.boot(away, engine);
    for store in stores() {
        cluster.wait_for_cut_log(store, RANGE).await;
    }
    assert_eq!(cluster.counted("cribwork_raft_snapshots_installed_total"), 0);
}

/// Otherwise the engine would flush most of the entries.
#[tokio::test(start_paused = true)]
async fn a_leader_compacts_a_large_log_at_its_next_check() {
    let cluster = Cluster::start_tuned(|_| {}).await;
    cluster.put(RANGE, "large", &"x".repeat(2 << 20)).await;
    cluster.settle(RANGE).await;
    let begun = tokio::time::Instant::now();
    cluster.wait_for_cut_log(stores()[0], RANGE).await;
    assert!(begun.elapsed().as_millis() < 600, "{:?}", begun.elapsed());
}

/// Otherwise the log would start after the end of the installed snapshot, and another snapshot would be needed.
#[tokio::test(start_paused = true)]
async fn the_log_behind_a_snapshot_is_kept_while_it_is_sent() {
    let (mut cluster, behind, engine) = one_behind(slow).await;
    cluster.boot(behind, engine);
    wait_until("a snapshot to be sent", || cluster.counted("cribwork_raft_snapshots_sending") == 1)
        .await;
    // More than normally forces a compaction, but less than the snapshot.
    for _ in 0..130 {
        cluster.put(RANGE, "new", "v").await;
    }
    assert_eq!(cluster.counted("cribwork_raft_snapshots_installed_total"), 0, "it takes seconds");
    cluster.settle(RANGE).await;
    assert_eq!(cluster.counted("cribwork_raft_snapshots_installed_total"), 1);
}

#[tokio::test(start_paused = true)]
async fn sending_a_snapshot_counts_as_progress_only_for_its_receiver() {
    let (mut cluster, behind, engine) = one_behind(slow).await;
    cluster.boot(behind, engine);
    let leader = cluster.leader(RANGE).await;
    let sent = || leader.snapshot_progress(|member| member.store == behind);
    wait_until("data on its way", || sent().is_some_and(|sent| sent.sent_bytes > 0)).await;
    assert_eq!(leader.snapshot_progress(|member| member.store != behind), None);
    cluster.settle(RANGE).await;
    wait_until("the answer", || sent().is_none()).await;
}
