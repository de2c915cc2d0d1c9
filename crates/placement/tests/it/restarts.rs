//! A store that has just restarted gets no leaders, and one that keeps restarting blocks no repair.

use std::collections::BTreeSet;
use std::sync::Arc;

use cribwork_placement::{
    Decision, HOT_RANGES, Operator, RangeView, Step, StoreState, schedule_during_restarts,
};
use cribwork_types::{RangeId, ReplicaDescriptor, ReplicaId, ReplicaRole, StoreId};

use crate::model::{Model, range, stores};

/// Three stores, of which the first leads all six ranges.
fn unbalanced() -> Model {
    Model::new(stores(3), (1..=6).map(|id| range(id, &[1, 2, 3], 1)).collect())
}

fn plan(model: &Model, restarting: &[u64]) -> Vec<Decision> {
    let restarting: BTreeSet<_> = restarting.iter().copied().map(StoreId).collect();
    schedule_during_restarts(&model.view, &model.policy, &restarting)
}

/// The sorted targets of the planned transfers.
fn targets(model: &Model, restarting: &[u64]) -> Vec<u64> {
    let decisions = plan(model, restarting);
    let target = |operator| match operator {
        Some(Operator::TransferLeader { to, .. }) => to.get(),
        other => panic!("unexpected operator {other:?}"),
    };
    let mut targets: Vec<_> = decisions.iter().map(|it| target(it.operator)).collect();
    targets.sort_unstable();
    targets
}

#[test]
fn leader_balance_skips_a_restarting_store() {
    assert_eq!(targets(&unbalanced(), &[]), [2, 2, 3, 3]);
    assert_eq!(targets(&unbalanced(), &[2]), [3, 3, 3]);
}

#[test]
fn a_drain_skips_a_restarting_target_but_not_a_restarting_source() {
    let mut model = unbalanced();
    model.store_mut(1).state = StoreState::Draining;
    assert_eq!(targets(&model, &[1]), [2, 2, 2, 3, 3, 3], "leaders stayed on a draining store");
    assert_eq!(targets(&model, &[2]), [3; 6]);
    assert!(targets(&model, &[2, 3]).is_empty());
}

#[test]
fn hot_leaders_skip_a_restarting_store() {
    let ranges = (0..12).map(|id| range(id + 1, &[1, 2, 3], id / 4 + 1));
    let mut model = Model::new(stores(3), ranges.collect());
    model.view.ranges[..4].iter_mut().for_each(|it| it.load = 3_000);
    // Store 1 exchanges half of its hot leaders for cold ones.
    assert_eq!(targets(&model, &[2]), [1, 1, 3, 3]);
    assert_eq!(targets(&model, &[3]), [1, 1, 2, 2]);
}

#[test]
fn hot_replicas_stay_while_any_store_restarts() {
    // Stores 1 to 3 are equally busy and share no range with the others, so only a replica move can relieve them.
    let busy = (0..12).map(|id| RangeView { load: 3_000, ..range(id + 1, &[1, 2, 3], id % 3 + 1) });
    // The others hold and lead slightly less, so the move does not unbalance replicas or leaders.
    let idle = (12..23).map(|id| range(id + 1, &[4, 5, 6], id % 3 + 4));
    let model = Model::new(stores(6), busy.chain(idle).collect());
    let planned = &plan(&model, &[])[0];
    assert_eq!(planned.scheduler, HOT_RANGES);
    assert!(matches!(planned.operator, Some(Operator::ChangeReplicas { .. })), "{planned:?}");
    assert!(plan(&model, &[4]).is_empty());
}

#[test]
fn a_store_that_keeps_restarting_helps_to_replace_a_dead_voter_while_it_runs() {
    let id = RangeId(1);
    let mut model = Model::new(stores(4), vec![range(1, &[1, 2, 3], 2)]);
    model.kill(2);
    model.kill(3);
    model.pass(model.policy.repair_after_ms);
    let running = |model: &Model| {
        let mut view = model.indexed();
        view.absent_but_running.insert(StoreId(2));
        view
    };
    assert!(plan(&model, &[]).is_empty());
    let planned = running(&model).schedule(&model.policy, &BTreeSet::new());
    let repair =
        Operator::ChangeReplicas { range: id, add: Some(StoreId(4)), remove: Some(StoreId(3)) };
    assert_eq!(planned[0].operator, Some(repair));
    let descriptor = Arc::make_mut(&mut model.range_mut(id).descriptor);
    let learner =
        ReplicaDescriptor { id: ReplicaId(1004), store: StoreId(4), role: ReplicaRole::Learner };
    descriptor.replicas.push(learner);
    let step = running(&model).next_step(&repair, &model.view.ranges[0], &model.policy);
    assert!(matches!(step, Step::ChangeMembers { .. }), "{step:?}");
}
