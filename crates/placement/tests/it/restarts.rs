//! A store that has just restarted gets no leaders.

use std::collections::BTreeSet;

use cribwork_placement::{Operator, StoreState, schedule_during_restarts};
use cribwork_types::StoreId;

use crate::model::{Model, range, stores};

/// Three stores, of which the first leads all six ranges.
fn unbalanced() -> Model {
    Model::new(stores(3), (1..=6).map(|id| range(id, &[1, 2, 3], 1)).collect())
}

/// The sorted targets of the planned transfers.
fn targets(model: &Model, restarting: &[u64]) -> Vec<u64> {
    let restarting: BTreeSet<_> = restarting.iter().copied().map(StoreId).collect();
    let decisions = schedule_during_restarts(&model.view, &model.policy, &restarting);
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
    assert_eq!(targets(&model, &[1]), [2, 2, 2, 3, 3, 3]);
    assert_eq!(targets(&model, &[2]), [3; 6]);
    assert!(targets(&model, &[2, 3]).is_empty());
}
