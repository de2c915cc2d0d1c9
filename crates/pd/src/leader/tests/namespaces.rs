//! etcd namespaces: their settings, their heads, and their rows beside the placement tables.

use cribwork_proto::cribwork::admin::MergeRequest;
use cribwork_types::namespace::{self, Name};
use cribwork_types::{Cf, KeyRange, RangeId, WriteBatch, key};

use super::harness::TestNode;
use crate::leader::meta_storage::Stored;

#[test]
fn heartbeat_responses_carry_the_settings() {
    let node = TestNode::first(1);
    let sent = || node.heartbeat(2, true, &[]).etcd.map(|it| (it.history_ms, it.index_bytes_max));
    let set = |name, value| node.wait(node.driver.config(name, Some(value)));
    assert_eq!(sent(), Some((24 * 3_600_000, 4 << 30)));
    set("etcd_history", "0s").unwrap();
    set("etcd-index-max", "16MiB").unwrap();
    for (name, value) in [("etcd_history", "10ms"), ("etcd_index_max", "0B")] {
        assert!(set(name, value).is_err(), "{name}={value}");
    }
    assert_eq!(sent(), Some((0, 16 << 20)));
}

#[test]
fn the_tables_load_beside_the_rows_of_a_namespace() {
    let node = TestNode::first(1);
    node.wait(node.driver.tso(1)).unwrap();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Meta, namespace::area().start, "not a placement row");
    node.engine().write(&batch).unwrap();
    assert!(Stored::load(&*node.engine().snapshot()).unwrap().cluster.is_some());
}

#[test]
fn an_ordered_merge_of_a_head_is_refused_on_either_side() {
    let node = TestNode::first(1);
    let name: Name = Name::DEFAULT.parse().unwrap();
    let segment = [name.prefix(), &key::encode(b"l")].concat();
    let top = node.plan.ranges.last().unwrap();
    let parts = [
        (top.id, KeyRange::new(key::top_bound(), name.start().clone())),
        (RangeId(50), KeyRange::new(name.start().clone(), segment.clone())),
        (RangeId(51), KeyRange::new(segment, "")),
    ];
    let led = parts.map(|(id, span)| {
        let mut range = top.clone();
        (range.id, range.span, range.epoch.version) = (id, span, top.epoch.version + 2);
        (range, 1)
    });
    node.heartbeat(1, true, &led);
    for range in [top.id.get(), 50] {
        let error = node.driver.merge(&MergeRequest { range, watched: 0 }).unwrap_err().to_string();
        assert!(error.contains("range 50 is the head of etcd namespace default"), "{error}");
    }
    let explained = node.driver.explain_range(RangeId(51)).unwrap().decisions;
    assert!(explained.iter().any(|it| it.summary.contains("splits its own ranges")));
}
