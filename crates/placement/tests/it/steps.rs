//! The steps of single operators.

use std::sync::Arc;

use cribwork_placement::{Operator, Step, StoreState, next_step};
use cribwork_types::{RangeId, ReplicaRole, StoreId};

use crate::model::{Model, describe, range, stores};

fn change(add: Option<u64>, remove: Option<u64>) -> Operator {
    let (add, remove) = (add.map(StoreId), remove.map(StoreId));
    Operator::ChangeReplicas { range: RangeId(1), add, remove }
}

fn transfer(from: u64, to: u64) -> Operator {
    Operator::TransferLeader { range: RangeId(1), from: StoreId(from), to: StoreId(to) }
}

fn model(store_count: u64, members: &[u64]) -> Model {
    Model::new(stores(store_count), vec![range(1, members, 1)])
}

/// Describes the steps of an operator, executing each at once. Stops early if its range is merged away.
pub(crate) fn walk(model: &mut Model, operator: Operator) -> Vec<String> {
    let mut steps = Vec::new();
    let id = operator.range();
    while steps.len() < 20 {
        let Some(range) = model.view.range(id) else {
            break;
        };
        let step = next_step(&operator, range, &model.view, &model.policy);
        steps.push(describe(&step));
        if matches!(step, Step::Wait { .. } | Step::Done | Step::Abort { .. }) {
            break;
        }
        model.execute(id, &step, false);
    }
    steps
}

#[test]
fn a_replica_moves_by_learner_and_one_change() {
    let steps = walk(&mut model(4, &[1, 2, 3]), change(Some(4), Some(2)));
    assert_eq!(steps, ["learner on store 4", "promote replica 1000001, remove 1002", "done"]);
}

#[test]
fn a_leader_transfers_leadership_before_it_is_removed() {
    let mut three = model(4, &[1, 2, 3]);
    three.store_mut(2).leaders = 9;
    let steps = walk(&mut three, change(Some(4), Some(1)));
    let wanted =
        ["learner on store 4", "leader to store 3", "promote replica 1000001, remove 1001", "done"];
    assert_eq!(steps, wanted, "to the store that leads least");
    let mut three = model(4, &[1, 2, 3]);
    three.store_mut(2).leaders = 9;
    three.store_mut(3).slow_for_ms = 1;
    let steps = walk(&mut three, change(Some(4), Some(1)));
    assert_eq!(steps[1], "leader to store 2", "store 3 would evict it again");
    let steps = walk(&mut model(2, &[1]), change(Some(2), Some(1)));
    let alone = [
        "learner on store 2",
        "promote replica 1000001",
        "leader to store 2",
        "remove replica 1001",
        "done",
    ];
    assert_eq!(steps, alone, "the only voter waits for its successor");
}

#[test]
fn a_half_finished_change_is_resumed() {
    let mut model = model(4, &[1, 2, 3]);
    Arc::make_mut(&mut model.view.ranges[0].descriptor).replicas[1].role = ReplicaRole::Learner;
    assert_eq!(walk(&mut model, change(Some(2), None)), ["promote replica 1002", "done"]);
    assert_eq!(walk(&mut model, change(None, Some(4))), ["done"]);
    Arc::make_mut(&mut model.view.ranges[0].descriptor).replicas[2].role = ReplicaRole::Outgoing;
    let steps = walk(&mut model, change(Some(4), Some(2)));
    assert_eq!(steps, ["waits: its leader is finishing a conf change"]);
    model.view.ranges[0].leader = None;
    assert!(walk(&mut model, change(Some(4), Some(2)))[0].starts_with("waits"));
}

#[test]
fn an_obsolete_operator_is_cancelled() {
    let dead = |store| {
        let mut model = model(4, &[1, 2, 3]);
        model.store_mut(store).state = StoreState::Down;
        model
    };
    let steps = walk(&mut dead(4), change(Some(4), Some(2)));
    assert_eq!(steps, ["cancelled: store 4 is down"]);
    let steps = walk(&mut dead(3), change(None, Some(2)));
    assert_eq!(steps, ["cancelled: too few live voters would remain"]);
    assert_eq!(walk(&mut dead(3), change(None, Some(3))), ["remove replica 1003", "done"]);
    let steps = walk(&mut model(1, &[1]), change(None, Some(1)));
    assert_eq!(steps, ["cancelled: its leader must be removed, but no other voter can take over"]);
    let mut model = model(4, &[1, 2, 3]);
    assert_eq!(walk(&mut model, transfer(1, 2)), ["leader to store 2", "done"]);
    assert_eq!(walk(&mut model, transfer(1, 3)), ["cancelled: store 2 is now the leader"]);
    let steps = walk(&mut model, transfer(2, 4));
    assert_eq!(steps, ["cancelled: store 4 no longer holds a voter"]);
}
