//! Store heartbeats and their effects.

use std::time::{Duration, Instant};

use bytes::Bytes;
use cribwork_placement::Differing;
use cribwork_proto::cribwork::admin::operator::Step;
use cribwork_proto::cribwork::admin::{DecisionInfo, HeartbeatRequest};
use cribwork_router::split;
use cribwork_types::{FeatureLevel, RangeDescriptor, RangeId, ReplicaId, StoreId, key};

use super::harness::{Beat, CLUSTER, Life, eventually};
use crate::place::RangeRow;

fn look(life: &Life, encoded: &[u8]) -> RangeRow {
    // A restarted node has to load the tables first.
    life.wait(life.place.tso(1)).unwrap();
    life.place.range_of(encoded).unwrap()
}

fn leader(life: &Life, encoded: &[u8]) -> Option<StoreId> {
    look(life, encoded).leader.map(|leader| leader.store)
}

fn transfers(beat: &Beat) -> Vec<(u64, u64)> {
    let steps = beat.operators.iter().filter_map(|operator| operator.step.as_ref());
    steps.map(|Step::TransferLeader(transfer)| (transfer.range, transfer.to_store)).collect()
}

/// The ranges below the empty one on top.
fn user_ranges(life: &Life) -> Vec<RangeDescriptor> {
    let ranges = life.plan.ranges.iter();
    ranges.filter(|range| range.span.start != key::top_bound()).cloned().collect()
}

#[test]
fn a_split_is_found_after_a_restart() {
    let life = Life::first(1);
    let parent = life.plan.ranges[0].clone();
    assert_eq!(life.beat(1, true, &[(parent.clone(), 1)]).placement_leader_store, 1);
    let bound = Bytes::from(key::encode(b"m"));
    let ids: Vec<_> =
        parent.replicas.iter().zip(50..).map(|(it, id)| (it.store, ReplicaId(id))).collect();
    let (left, right) = split(&parent, &bound, RangeId(9), &ids).unwrap();
    life.beat(1, false, &[(left.clone(), 1), (right.clone(), 1)]);
    // Late and repeated reports of the old descriptor change nothing.
    life.beat(1, false, &[(parent, 1)]);

    let below = key::encode(b"lzz");
    let life = life.crash();
    for (asked, wanted) in [(&below[..], &left), (&bound[..], &right), (b"", &left)] {
        assert_eq!(*look(&life, asked).descriptor, *wanted);
    }
    assert_eq!(leader(&life, &bound), None, "no store has reported since the restart");
    let beat = life.beat(2, false, &[(right.clone(), 4)]);
    assert!(beat.want_full, "a new leader knows nothing of this store");
    assert!(!life.beat(2, true, &[(right.clone(), 4)]).want_full);
    assert_eq!(leader(&life, &bound), Some(StoreId(2)));
    life.beat(1, true, &[(right.clone(), 3)]);
    assert_eq!(leader(&life, &bound), Some(StoreId(2)), "of an earlier term");
}

#[test]
fn a_store_that_leads_too_much_is_told_to_hand_over() {
    let life = Life::first(16);
    let ranges: Vec<_> = user_ranges(&life).into_iter().map(|range| (range, 1)).collect();
    life.beat(2, true, &[]);
    life.beat(3, true, &[]);
    let mut told = Vec::new();
    eventually("operators", || {
        life.beat(2, true, &[]);
        life.beat(3, true, &[]);
        told = transfers(&life.beat(1, true, &ranges));
        !told.is_empty()
    });
    assert!(told.len() >= 10, "16 of 16 with store 1, so 10 or 11 must go: {told:?}");
    let to = |store| told.iter().filter(|(_, to)| *to == store).count();
    assert!(to(2) >= 5 && to(3) >= 5 && to(1) == 0, "{told:?}");
    assert!(transfers(&life.beat(2, false, &[])).is_empty(), "store 2 has nothing to give");
}

/// The ranges that `store` leads if three stores share them evenly.
fn third(life: &Life, store: u64) -> Vec<(RangeDescriptor, u64)> {
    let ranges = user_ranges(life).into_iter().enumerate();
    let mine = ranges.filter(|(at, _)| *at as u64 % 3 + 1 == store);
    mine.map(|(_, range)| (range, 1)).collect()
}

#[test]
fn balanced_leaders_stay() {
    let life = Life::first(16);
    // Several periods of the scheduler.
    let until = Instant::now() + Duration::from_millis(1_600);
    while Instant::now() < until {
        for store in 1..=3 {
            assert!(transfers(&life.beat(store, true, &third(&life, store))).is_empty());
        }
    }
}

#[test]
fn a_store_with_a_slow_disk_is_told_to_hand_over_everything() {
    let life = Life::first(16);
    let beat = |store, ms| life.beat_syncing(store, true, &third(&life, store), Some(ms)).operators;
    let mut told = 0;
    eventually("operators", || {
        assert!(beat(2, 4).is_empty() && beat(3, 4).is_empty());
        told = beat(1, 400).len();
        told > 0
    });
    assert_eq!(told, third(&life, 1).len());
    let explained = life.place.explain_store(StoreId(1)).unwrap().decisions;
    let says_why = |it: &DecisionInfo| it.summary.contains("has a slow disk (400 ms a sync)");
    assert!(explained.iter().any(says_why), "{explained:?}");
}

#[test]
fn a_split_makes_a_range_young_and_a_change_of_members_does_not() {
    let life = Life::first(1);
    let parent = life.plan.ranges[0].clone();
    life.beat(1, true, &[(parent.clone(), 1)]);
    let ages = |id: RangeId| {
        let now = life.place.parts().runtime.now();
        let view = life.place.with_lead(|lead| lead.view(now)).unwrap();
        let range = view.range(id).unwrap();
        (range.uncut_ms, range.unchanged_ms)
    };
    let id = parent.id;
    eventually("it grows older", || ages(id).0 > 50);
    let mut moved = parent;
    moved.epoch.conf_ver += 1;
    life.beat(1, false, &[(moved.clone(), 1)]);
    let (uncut, unchanged) = ages(id);
    assert!(uncut > 50 && unchanged < uncut, "{uncut} {unchanged}");

    let bound = Bytes::from(key::encode(b"m"));
    let ids: Vec<_> =
        moved.replicas.iter().zip(50..).map(|(it, id)| (it.store, ReplicaId(id))).collect();
    let (left, right) = split(&moved, &bound, RangeId(9), &ids).unwrap();
    eventually("time passes", || ages(id).1 > 50);
    life.beat(1, false, &[(left, 1), (right, 1)]);
    for id in [id, RangeId(9)] {
        let (uncut, unchanged) = ages(id);
        assert_eq!(uncut, unchanged, "{id}");
    }
}

#[test]
fn stores_tell_a_new_leader_which_replicas_differ() {
    let life = Life::first(100);
    for range in user_ranges(&life) {
        let agreeing = range.replicas[..2].iter().map(|it| it.id).collect();
        let found = Differing { range: range.id, replica: range.replicas[2], agreeing, index: 9 };
        life.wait(life.place.report_differing(&found)).unwrap();
    }
    let told = life.beat(2, true, &[]).differing;
    assert_eq!(told.len(), 100);

    let life = life.crash();
    life.wait(life.place.tso(1)).unwrap();
    let beat = life.beat(2, false, &[]);
    assert!(beat.want_full && beat.differing.is_empty(), "it needs a full report: {beat:?}");
    let request = HeartbeatRequest {
        cluster_id: CLUSTER.get(),
        store: 2,
        address: life.plan.stores[1].address.clone(),
        http: life.plan.stores[1].http.clone(),
        full: true,
        feature_level: FeatureLevel::OWN.0,
        differing: told.clone(),
        ..HeartbeatRequest::default()
    };
    assert_eq!(life.wait(life.place.heartbeat(request)).unwrap().differing, told);
    life.wait(life.place.report_equal(RangeId(told[0].range))).unwrap();
    assert_eq!(life.beat(3, true, &[]).differing, told[1..], "one is consistent again");
}
