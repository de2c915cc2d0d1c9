//! A namespace after `store recover`.

use cribwork_tests::{run, wait_until};

use super::{LIMIT, connect, start};

#[test]
fn a_recovered_namespace_gives_out_no_lost_revision_again() {
    let (mut cluster, etcd) = start(3);
    let kept = etcd.put("k", "kept").unwrap();
    // After this, every replica has the write.
    assert_eq!(cluster.json(&["verify"])["ok"], true);
    cluster.node(2).kill9();
    let lost = wait_until("the other nodes take a write", LIMIT, || {
        etcd.put("k", "lost").map_err(|it| it.to_string())
    });
    cluster.node(0).kill9();
    cluster.node(1).kill9();
    let survivor = cluster.node(2).flags().data.clone();
    run(&["store", "recover", survivor.to_str().unwrap(), "--yes"], LIMIT).ok();

    cluster.node(2).restart();
    let etcd = connect(&mut cluster, 2, "default");
    let pair = etcd.get("k").unwrap().unwrap();
    assert!(pair.value == "kept" && pair.mod_revision == kept, "{pair:?}");
    let next = etcd.put("k", "new").unwrap();
    assert!(next > lost + 1, "{next} follows {lost}");
    let resumed = etcd.watch(lost + 1).response().unwrap();
    assert_eq!((resumed.canceled, resumed.compact_revision), (true, next - 1));

    cluster.node(2).kill9();
    cluster.node(2).restart();
    assert_eq!(connect(&mut cluster, 2, "default").put("k", "newer").unwrap(), next + 1);
}
