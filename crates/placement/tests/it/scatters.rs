//! Scattering ranges that are submitted one after another. See also `scenarios/scatter.txt`.

use std::collections::BTreeSet;

use cribwork_placement::scatter;
use cribwork_types::{RangeId, StoreId};

use crate::model::{Model, Outcome, range, stores};

/// Maximum number of rounds that one range may take.
const ROUNDS_MAX: u32 = 100;

/// Otherwise the drain scheduler would evict them again, in an endless loop.
#[test]
fn a_store_with_a_slow_or_full_disk_gets_no_leaders() {
    let ranges = (1..=6).map(|id| range(id, &[1, 2, 3], 2 + id % 2)).collect();
    let mut model = Model::new(stores(3), ranges);
    let all: BTreeSet<RangeId> = (1..=6).map(RangeId).collect();
    let is_done =
        |model: &Model| scatter(&model.view, &model.policy, &all, &BTreeSet::new()).is_empty();
    assert!(!is_done(&model), "store 1 leads none of them");
    model.store_mut(1).slow_for_ms = 1;
    assert!(is_done(&model));
    model.store_mut(1).slow_for_ms = 0;
    model.store_mut(1).disk_full = true;
    assert!(is_done(&model));
}

/// Counted alone, none of them would have a reason to move.
#[test]
fn ranges_submitted_one_by_one_are_scattered_too() {
    let ranges = (1..=6).map(|id| range(id, &[1, 2, 3], 1)).collect();
    let mut model = Model::new(stores(6), ranges);
    let mut settled = BTreeSet::new();
    for id in (1..=6).map(RangeId) {
        let moving = BTreeSet::from([id]);
        let ended = (0..ROUNDS_MAX).any(|_| {
            let decisions = scatter(&model.view, &model.policy, &moving, &settled);
            assert!(decisions.iter().all(|it| it.subject == id), "{decisions:?}");
            let ended = decisions.is_empty() && model.is_idle();
            model.start(&decisions);
            model.steps(&mut || Outcome::Done);
            ended
        });
        assert!(ended, "range {id} does not settle");
        settled.insert(id);
    }
    for store in (1..=6).map(StoreId) {
        let holds = |it: &&cribwork_placement::RangeView| it.descriptor.replica_on(store).is_some();
        let held = model.view.ranges.iter().filter(holds).count();
        assert!(held >= 2, "store {store} holds {held} of 18 replicas");
    }
}
