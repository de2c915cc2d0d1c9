//! Two of three stores are permanently lost. The ranges continue on the third, and are re-replicated.

use std::collections::BTreeMap;

use cribwork_engine::{Engine, MemoryEngine};
use cribwork_multiraft::{Continuation, FreeIds, Recovery, ReplicaChange, StoreView};
use cribwork_testkit::wait_until;
use cribwork_types::{RangeId, ReplicaId, StoreId};

use crate::conf_change::change_range;
use crate::harness::{Cluster, RANGE, bound, stores};
use crate::splits::{RIGHT, new_range};

/// Waits until all members have on their disks what the leader has applied.
async fn wait_for_disks(cluster: &Cluster, range: RangeId) {
    let wanted = cluster.leader(range).await.applied_index();
    wait_until("all logs to be on disk", || {
        stores().into_iter().all(|store| {
            let log = cluster.replica(store, range).and_then(|replica| replica.acknowledged_log());
            log.is_some_and(|(_, index)| index >= wanted)
        })
    })
    .await;
}

/// Makes the replicas on this store the only ones; which ranges there were.
fn recover(store: StoreId, engine: &MemoryEngine) -> Vec<RangeId> {
    let snapshot = engine.snapshot();
    let view = StoreView { store, snapshot: &*snapshot };
    let free = FreeIds { range: RangeId(100), replica: ReplicaId(1000) };
    let plan = Recovery::new(&[view]).unwrap().plan(&BTreeMap::new(), free).unwrap();
    engine.write(&plan.writes[&store]).unwrap();
    engine.sync().unwrap();
    let alone = plan.ranges.iter().filter(|it| it.goes_on == Continuation::Alone);
    alone.map(|it| it.descriptor.id).collect()
}

/// Adds a voter on `store` to a range.
async fn grow(cluster: &Cluster, range: RangeId, store: StoreId) {
    let id = ReplicaId(2000 + 10 * range.get() + store.get());
    change_range(cluster, range, ReplicaChange::AddLearner { id, store }).await;
    let promote = ReplicaChange::Members { promote: vec![id], remove: vec![] };
    change_range(cluster, range, promote).await;
}

#[tokio::test(start_paused = true)]
async fn a_sole_survivor_recovers_and_re_replicates() {
    let mut cluster = Cluster::start().await;
    cluster.put(RANGE, "a", "1").await;
    let leader = cluster.leader(RANGE).await;
    let token = leader.token().await.unwrap();
    leader.split(&token, bound("m"), new_range()).await.unwrap();
    cluster.put(RANGE, "b", "2").await;
    cluster.put(RIGHT, "z", "3").await;
    for range in [RANGE, RIGHT] {
        wait_for_disks(&cluster, range).await;
    }
    // A power cut: what was applied last is in the logs only.
    let [lost, replaced, last] = stores();
    let old = cluster.kill(lost);
    cluster.kill(replaced);
    let engine = cluster.kill(last);
    assert_eq!(recover(last, &engine), [RANGE, RIGHT]);
    cluster.boot(last, engine);
    for (range, name, value) in [(RANGE, "a", "1"), (RANGE, "b", "2"), (RIGHT, "z", "3")] {
        assert_eq!(cluster.get(range, name).await.as_deref(), Some(value.as_bytes()), "{name}");
    }
    cluster.put(RANGE, "c", "4").await;

    // A lost store that returns is no longer a member.
    cluster.boot(lost, old);
    wait_until("the replicas of before to go", || {
        [RANGE, RIGHT].into_iter().all(|range| cluster.replica(lost, range).is_none())
    })
    .await;
    cluster.boot(replaced, MemoryEngine::new());
    for range in [RANGE, RIGHT] {
        grow(&cluster, range, lost).await;
        grow(&cluster, range, replaced).await;
        cluster.settle(range).await;
    }
    cluster.kill(last);
    assert_eq!(cluster.get(RANGE, "c").await.as_deref(), Some(&b"4"[..]));
    assert_eq!(cluster.get(RIGHT, "z").await.as_deref(), Some(&b"3"[..]));
}
