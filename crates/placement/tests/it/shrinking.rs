//! Which voters a range loses when it has too many.

use cribwork_placement::{Operator, StoreState};
use cribwork_types::{RangeId, StoreId};

use crate::model::{Model, range, stores};
use crate::steps::walk;

/// A range with five voters, of which three are wanted.
fn five_voters() -> Model {
    Model::new(stores(5), vec![range(1, &[1, 2, 3, 4, 5], 1)])
}

fn removal(store: u64) -> Operator {
    Operator::ChangeReplicas { range: RangeId(1), add: None, remove: Some(StoreId(store)) }
}

fn planned(model: &Model, suspects: &[u64]) -> Option<Operator> {
    let mut view = model.indexed();
    view.suspects = suspects.iter().copied().map(StoreId).collect();
    view.explain_range(&model.policy, RangeId(1))[0].operator
}

#[test]
fn a_suspect_goes_before_its_store_heartbeats_time_out() {
    let mut model = five_voters();
    assert_eq!(planned(&model, &[]), Some(removal(5)));
    assert_eq!(planned(&model, &[3]), Some(removal(3)));
    model.kill(2);
    assert_eq!(planned(&model, &[3]), Some(removal(2)));
}

#[test]
fn a_dead_voter_goes_before_a_live_one_that_is_being_decommissioned() {
    let mut model = five_voters();
    model.store_mut(4).state = StoreState::Decommissioning;
    assert_eq!(planned(&model, &[]), Some(removal(4)));
    model.kill(2);
    model.kill(3);
    assert_eq!(planned(&model, &[]), Some(removal(3)));
}

#[test]
fn the_removal_of_a_live_voter_is_cancelled_when_another_one_dies() {
    let mut model = five_voters();
    model.kill(2);
    let cancelled = "cancelled: another of its voters is down, and is removed first";
    assert_eq!(walk(&mut model, removal(5)), [cancelled]);
    assert_eq!(walk(&mut model, removal(2)), ["remove replica 1002", "done"]);
}
