//! Pages of a directory with many ranges.

use bytes::Bytes;
use cribwork_proto::cribwork::admin::{RangeQuery, RangesRequest, RangesResponse};
use cribwork_types::KeyRange;

use super::ranges;
use crate::leader::tests::harness::TestNode;

/// With the empty last range.
const RANGES: usize = 4097;

fn node() -> TestNode {
    let node = TestNode::first(RANGES as u32 - 1);
    node.wait(node.driver.tso(1)).unwrap();
    node
}

fn page(node: &TestNode, request: RangesRequest) -> RangesResponse {
    node.wait(ranges::page(&node.driver, request)).unwrap()
}

#[test]
fn pages_by_key_and_by_offset_list_every_range_once() {
    let node = node();
    let expected: Vec<u64> = node.plan.ranges.iter().map(|range| range.id.get()).collect();
    let ids = |page: &RangesResponse| page.ranges.iter().map(|it| it.id).collect::<Vec<_>>();
    let first = page(&node, RangesRequest::default());
    let start_key = first.ranges.last().unwrap().end.clone();
    let second = page(&node, RangesRequest { start_key: start_key.clone(), ..Default::default() });
    assert_eq!((first.ranges.len(), first.counts), (4096, None));
    assert_eq!([ids(&first), ids(&second)].concat(), expected);

    let ask = |query| {
        page(&node, RangesRequest { start_key: Bytes::new(), limit: 50, query: Some(query) })
    };
    let middle = ask(RangeQuery { offset: 1000, ..Default::default() });
    assert_eq!(ids(&middle), expected[1000..1050]);
    assert_eq!(middle.counts.map(|it| (it.matching, it.all)), Some((RANGES as u64, RANGES as u64)));
    assert_eq!(ids(&ask(RangeQuery { key: Some(start_key), ..Default::default() })), ids(&second));
    let nowhere = ask(RangeQuery { store: Some(9), ..Default::default() });
    assert_eq!(nowhere.counts.map(|it| (it.matching, it.all)), Some((0, RANGES as u64)));
}

#[test]
fn a_listing_leaves_the_lock_free_between_its_batches() {
    let (node, mut visited) = (node(), 0);
    let visit = |range: crate::leader::RangeSummary| {
        // This takes the same lock.
        assert!(node.driver.range_by_id(range.descriptor.id).unwrap().is_some());
        visited += 1;
    };
    node.driver.visit_ranges(&KeyRange::all(), usize::MAX, visit).unwrap();
    assert_eq!(visited, RANGES);
    for limit in [0, 511, 512, 513, 1024] {
        assert_eq!(node.driver.ranges(&KeyRange::all(), limit).unwrap().len(), limit);
    }
}
