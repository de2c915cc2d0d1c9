//! The handling of an inconsistent replica.

use cribwork_placement::{
    Decision, HEAL, InconsistentReplica, Operator, REPAIR, StoreState, replace_inconsistent,
    schedule,
};
use cribwork_types::{RangeId, ReplicaId, StoreId};

use crate::model::{Model, range, stores};
use crate::steps::walk;

/// Two ranges on three stores, led by the first.
fn model() -> Model {
    Model::new(stores(3), vec![range(1, &[1, 2, 3], 1), range(2, &[1, 2, 3], 1)])
}

/// Marks the replica of range 1 on `store` as inconsistent with the other two.
fn found(model: &Model, store: u64) -> InconsistentReplica {
    let descriptor = &model.view.range(RangeId(1)).unwrap().descriptor;
    let replica = descriptor.replica_on(StoreId(store)).unwrap();
    let others = descriptor.voters().map(|voter| voter.id).filter(|id| *id != replica.id);
    InconsistentReplica {
        range: RangeId(1),
        replica,
        agreeing: others.collect::<Vec<ReplicaId>>(),
        index: 9,
    }
}

fn decide(model: &Model, store: u64, replaces: bool) -> Decision {
    let decision = replace_inconsistent(&model.view, &model.policy, &found(model, store), replaces);
    assert_eq!((decision.subject, decision.scheduler), (RangeId(1), HEAL));
    assert!(decision.summary.contains("is inconsistent at index 9"), "{decision:?}");
    decision
}

#[test]
fn it_is_removed_and_re_replicated() {
    let mut model = model();
    let kept = decide(&model, 3, false);
    assert!(kept.operator.is_none() && kept.summary.contains("it stays"), "{kept:?}");
    let range = RangeId(1);
    let remove = Operator::ChangeReplicas { range, add: None, remove: Some(StoreId(3)) };
    assert_eq!(decide(&model, 3, true).operator, Some(remove));
    walk(&mut model, remove);
    let decisions = schedule(&model.view, &model.policy);
    let repaired = &decisions[0];
    let add = Operator::ChangeReplicas { range, add: Some(StoreId(3)), remove: None };
    assert_eq!((repaired.scheduler, repaired.operator), (REPAIR, Some(add)));
}

#[test]
fn it_loses_leadership_even_if_it_may_not_be_replaced() {
    let mut model = model();
    let to = |to| Operator::TransferLeader { range: RangeId(1), from: StoreId(1), to: StoreId(to) };
    for replaces in [false, true] {
        assert_eq!(decide(&model, 1, replaces).operator, Some(to(2)));
    }
    model.store_mut(2).slow_for_ms = 1;
    let chosen = decide(&model, 1, false).operator;
    assert_eq!(chosen, Some(to(3)), "store 2 would evict it again");
    // A transfer deletes nothing, so one consistent replica is enough.
    model.kill(2);
    assert_eq!(decide(&model, 1, false).operator, Some(to(3)));
}

/// Store 1 leads no ranges, so every scheduler would choose it.
#[test]
fn no_scheduler_returns_the_leadership_to_it() {
    let decide = |leaders: [u64; 2], drained: Option<u64>| -> Vec<Operator> {
        let ranges = vec![range(1, &[1, 2, 3], leaders[0]), range(2, &[1, 2, 3], leaders[1])];
        let mut model = Model::new(stores(3), ranges);
        model.view.differing.insert((RangeId(1), StoreId(1)));
        if let Some(store) = drained {
            model.store_mut(store).state = StoreState::Draining;
        }
        schedule(&model.view, &model.policy).into_iter().filter_map(|it| it.operator).collect()
    };
    let transfer = |range, from, to| Operator::TransferLeader {
        range: RangeId(range),
        from: StoreId(from),
        to: StoreId(to),
    };
    assert_eq!(decide([2, 2], None), [transfer(2, 2, 1)]);
    assert_eq!(decide([3, 2], Some(3)), [transfer(1, 3, 2), transfer(2, 2, 1)]);
}

#[test]
fn it_stays_while_a_consistent_replica_is_down_or_a_range_needs_repair() {
    let mut silent = model();
    silent.kill(2);
    let kept = decide(&silent, 3, true);
    assert!(kept.operator.is_none() && kept.summary.contains("too few"), "{kept:?}");
    let ranges = vec![range(1, &[1, 2, 3], 1), range(2, &[1, 2], 1)];
    let kept = decide(&Model::new(stores(3), ranges), 3, true);
    assert!(kept.operator.is_none() && kept.summary.contains("repairs come first"), "{kept:?}");
}
