//! The heads of etcd namespaces are not merged, and balancing does not move their leaders.

use std::collections::BTreeSet;
use std::sync::Arc;

use cribwork_placement::{
    Decision, HOT_RANGES, LEADER_BALANCE, MERGE, Operator, REPLICA_BALANCE, RangeView,
    ReplicationFactor, Step, StoreState, explain_range, next_step, scatter, schedule,
};
use cribwork_types::namespace::Name;
use cribwork_types::{RangeId, StoreId, key};

use crate::model::{Model, range, stores};

/// A range of the namespace `name` that store 1 leads: its head if `suffix` is empty, or else a segment.
fn part(id: u64, on: &[u64], name: &str, suffix: &str) -> RangeView {
    let (mut view, name) = (range(id, on, 1), name.parse::<Name>().unwrap());
    Arc::make_mut(&mut view.descriptor).span.start = match suffix {
        "" => name.start().clone(),
        _ => [name.prefix(), &key::encode(suffix.as_bytes())].concat().into(),
    };
    view
}

/// Six busy heads or segments with replicas `on` some of `count` stores.
fn six(count: u64, on: &[u64], suffix: &str) -> Model {
    let busy = |id| RangeView { load: 5_000, ..part(id, on, &format!("n{id}"), suffix) };
    let mut model = Model::new(stores(count), (1..=6).map(busy).collect());
    model.policy.replication_factor = ReplicationFactor::new(on.len() as _).unwrap();
    model.pass(60_000);
    model
}

fn planned(model: &Model) -> Vec<Decision> {
    schedule(&model.view, &model.policy)
}

fn scattered(model: &Model) -> Vec<Decision> {
    scatter(&model.view, &model.policy, &(1..=6).map(RangeId).collect(), &BTreeSet::new())
}

fn why(model: &Model, id: u64, scheduler: &str) -> String {
    let decisions = explain_range(&model.view, &model.policy, RangeId(id));
    decisions.into_iter().find(|it| it.scheduler == scheduler).unwrap().summary
}

#[test]
fn only_a_drain_moves_the_leader_of_a_head() {
    let segments = six(3, &[1, 2, 3], "l");
    assert!(!planned(&segments).is_empty() && !scattered(&segments).is_empty());
    let mut heads = six(3, &[1, 2, 3], "");
    assert!(planned(&heads).is_empty() && scattered(&heads).is_empty());
    for scheduler in [LEADER_BALANCE, HOT_RANGES] {
        assert!(why(&heads, 1, scheduler).contains("head of an etcd namespace"), "{scheduler}");
    }
    heads.store_mut(1).state = StoreState::Draining;
    let leaves = |it: &Decision| {
        matches!(it.operator, Some(Operator::TransferLeader { from: StoreId(1), .. }))
    };
    assert!(planned(&heads).iter().any(leaves));
}

#[test]
fn balancing_moves_the_followers_of_a_head_but_not_the_replica_of_its_leader() {
    let segments = six(3, &[1], "l");
    assert!(!planned(&segments).is_empty() && !scattered(&segments).is_empty());
    let heads = six(3, &[1], "");
    assert!(planned(&heads).is_empty() && scattered(&heads).is_empty());
    assert!(why(&heads, 1, REPLICA_BALANCE).contains("head of an etcd namespace"));
    let moves = planned(&six(4, &[1, 2, 3], ""));
    let moves_follower = |it: &Decision| {
        matches!(it.operator, Some(Operator::ChangeReplicas { remove: Some(StoreId(2 | 3)), .. }))
    };
    assert!(!moves.is_empty() && moves.iter().all(moves_follower), "{moves:?}");
}

#[test]
fn segments_are_merged_but_heads_are_not() {
    let parts = [(1, "a", ""), (2, "a", "l1"), (3, "a", "l2"), (4, "b", "")];
    let ranges = parts.map(|(id, name, suffix)| part(id, &[1, 2, 3], name, suffix));
    let mut model = Model::new(stores(3), ranges.into());
    model.policy.merge_below_bytes = 8 << 20;
    model.pass(60_000);
    let merge = |range, into| Operator::Merge { range: RangeId(range), into: RangeId(into) };
    let merges = planned(&model).into_iter().filter(|it| it.scheduler == MERGE);
    assert_eq!(merges.map(|it| it.operator).collect::<Vec<_>>(), [Some(merge(3, 2))]);
    for (head, source) in [(1, 2), (4, 4)] {
        let reason = format!("range {head} is the head of etcd namespace");
        assert!(why(&model, head, MERGE).contains(&reason));
        let range = model.view.range(RangeId(source)).unwrap();
        let step = next_step(&merge(source, source - 1), range, &model.view, &model.policy);
        assert!(matches!(&step, Step::Abort { why } if why.contains(&reason)), "{step:?}");
    }
}
