//! Writes whose outcome is unknown, or that are only partly written.

use std::time::Duration;

use cribwork_multiraft::MultiRaftOptions;
use cribwork_namespace::{Conditions, Draft, FailureKind, Inputs, Request};
use cribwork_proto::etcd::etcdserverpb::PutRequest;
use cribwork_transport::Class;

use super::harness::{CLUSTER, Cluster, head, pairs, put};

/// Runs `calls`, and drops all log entries until shortly after the first proposal has timed out. It then commits.
async fn with_late_commit<T>(cluster: &Cluster, calls: impl Future<Output = T>) -> T {
    let parts = cluster.clients[0].parts();
    let outage = MultiRaftOptions::new(parts.store).fate_timeout + Duration::from_millis(200);
    let (runtime, until) = (parts.runtime.clone(), parts.runtime.now() + outage);
    cluster.network.drop_if(move |_, class, _| class == Class::Data && runtime.now() < until);
    calls.await
}

#[tokio::test(start_paused = true)]
async fn a_write_with_an_unknown_outcome_is_not_repeated() {
    let cluster = Cluster::start().await;
    let client = &cluster.clients[0];
    client.call(put("z")).await.unwrap();
    let outcome = with_late_commit(&cluster, client.call(put("a"))).await;
    client.call(put("z")).await.unwrap();
    let pair = pairs(client).await.remove(0);
    assert_eq!((pair.key, pair.version), ("a".into(), 1), "one put was applied twice");
    assert_eq!(outcome.unwrap_err().kind, FailureKind::Undetermined);
}

#[tokio::test(start_paused = true)]
async fn a_write_with_an_unknown_outcome_keeps_its_revision() {
    let cluster = Cluster::start().await;
    let client = &cluster.clients[0];
    client.call(put("a")).await.unwrap();
    let outcome = with_late_commit(&cluster, client.call(put("b"))).await;
    assert_eq!(outcome.unwrap_err().kind, FailureKind::Undetermined);
    client.call(put("c")).await.unwrap();
    let revisions: Vec<_> = pairs(client).await.iter().map(|it| it.mod_revision).collect();
    assert_eq!(revisions, [2, 3, 4], "two writes got the same revision");
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_undoes_a_partly_written_batch() {
    let cluster = Cluster::start().await;
    let old = &cluster.clients[0];
    let view = head(old).read().await.unwrap();
    let conditions = Conditions {
        cluster: CLUSTER.get(),
        has_segments: false,
        now_ms: 0,
        is_disk_full: false,
        index_bytes_max: u64::MAX,
        reply_bytes_max: usize::MAX,
    };
    let mut draft = Draft::open(&old.name, view.snapshot, conditions).unwrap();
    for key in ["a", "b", "c", "d"] {
        let large =
            PutRequest { key: key.into(), value: vec![0; 1 << 20].into(), ..Default::default() };
        draft.evaluate(&Request::Put(large), &Inputs::default()).unwrap();
    }
    let [first, _] = draft.commit().entries.try_into().unwrap();
    head(old).propose(&view.token, first).await.unwrap();

    let new = cluster.fail_over().await;
    new.call(put("z")).await.unwrap();
    let keys: Vec<_> = pairs(new).await.into_iter().map(|it| it.key).collect();
    assert_eq!(keys, ["z"], "a later write exposed a partly written revision");
}
