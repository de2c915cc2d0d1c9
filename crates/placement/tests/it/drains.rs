//! A drained store takes replicas only if no other store can.

use cribwork_placement::{ReplicationFactor, StoreState};

use crate::model::{Model, range, stores};

/// One range on `members`, and store 4 drained.
fn drained(store_count: u64, members: &[u64]) -> Model {
    let mut model = Model::new(stores(store_count), vec![range(1, members, 1)]);
    model.store_mut(4).state = StoreState::Draining;
    model
}

fn held_after_loss(mut model: Model) -> Vec<u64> {
    model.kill(3);
    model.pass(model.policy.repair_after_ms);
    model.settle();
    model.held()
}

#[test]
fn a_lost_replica_is_rebuilt_on_a_drained_store_if_there_is_no_other() {
    assert_eq!(held_after_loss(drained(5, &[1, 2, 3])), [1, 1, 0, 0, 1]);
    let held = held_after_loss(drained(4, &[1, 2, 3]));
    assert_eq!(held, [1, 1, 0, 1], "a drain kept a range from being repaired");
}

#[test]
fn a_range_grows_onto_a_drained_store_if_there_is_no_other() {
    let mut model = drained(5, &[1, 2, 3]);
    model.policy.replication_factor = ReplicationFactor::new(5).unwrap();
    model.settle();
    assert_eq!(model.held(), [1; 5]);
    let mut model = drained(4, &[1]);
    model.settle();
    assert_eq!(model.held(), [1, 1, 1, 0]);
}

#[test]
fn a_leader_is_decommissioned_although_all_other_stores_are_drained() {
    let mut model = drained(4, &[1, 2, 3]);
    model.store_mut(1).state = StoreState::Decommissioning;
    model.store_mut(2).state = StoreState::Draining;
    model.store_mut(3).state = StoreState::Draining;
    model.settle();
    assert_eq!(model.held(), [0, 1, 1, 1]);
}
