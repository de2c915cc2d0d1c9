//! The deletion of expired keys when leaders change.

use super::*;
use crate::tests::expiry::{connect, put, stored};

#[test]
fn a_new_leader_deletes_what_the_old_one_wrote() {
    let mut cluster = Cluster::ready(3, 1);
    let leader = (0..3).find(|at| cluster.leads(*at, RangeId(1))).unwrap();
    let old = cluster.nodes.remove(leader);
    put(&old, &connect(&old), "session", Duration::from_secs(4));
    assert_eq!(stored(&old), 1);
    let has_it = || cluster.nodes.iter().all(|node| stored(node) == 1);
    wait_until_blocking("the followers have the key", has_it);
    old.shutdown();
    wait_until_blocking("the deletion", || cluster.nodes.iter().all(|node| stored(node) == 0));
    cluster.shutdown();
}
