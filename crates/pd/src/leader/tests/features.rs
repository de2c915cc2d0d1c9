//! The feature level during a rolling upgrade.

use cribwork_proto::cribwork::admin::{MergeRequest, RegisterRequest};
use cribwork_types::{CodedError, FeatureLevel, StoreId};

use super::harness::Life;
use cribwork_rpc::ServerError;

/// The level of builds without merges.
const OLD: FeatureLevel = FeatureLevel(0);
const NEW: FeatureLevel = FeatureLevel::OWN;

fn merge(life: &Life) -> Result<(), ServerError> {
    life.place.merge(&MergeRequest { range: 1, watched: 0 }).map(drop)
}

fn register(life: &Life, feature_level: u32) -> Result<u64, ServerError> {
    let request = RegisterRequest {
        address: "new:1".to_owned(),
        instance: 5,
        feature_level,
        ..RegisterRequest::default()
    };
    life.wait(life.place.register(request)).map(|answer| answer.store_id)
}

#[test]
fn what_is_new_waits_for_the_last_node() {
    let life = Life::first(2);
    let led: Vec<_> = life.plan.ranges.iter().map(|range| (range.clone(), 1)).collect();
    // The first node is upgraded and leads placement; the second runs the old build, the third is down.
    life.beat(1, true, &led);
    assert_eq!(life.beat_of_build(2, OLD).unwrap().feature_level, OLD.0);
    match merge(&life).unwrap_err() {
        ServerError::NotAgreed { stores, .. } => assert_eq!(stores, [StoreId(2), StoreId(3)]),
        error => panic!("{error}"),
    }
    assert_eq!(life.beat_of_build(3, NEW).unwrap().feature_level, OLD.0);
    assert_eq!(life.beat_of_build(2, NEW).unwrap().feature_level, NEW.0, "the last one");
    merge(&life).unwrap();

    // From now on the old build cannot rejoin, even after a change of placement leader.
    let life = life.crash();
    assert_eq!(life.beat_of_build(2, NEW).unwrap().feature_level, NEW.0);
    for refused in [life.beat_of_build(3, OLD).map(drop), register(&life, OLD.0).map(drop)] {
        let error = refused.unwrap_err();
        assert_eq!(error.code(), "CW-SERVER-OLD-BUILD", "{error}");
        assert!(error.to_string().contains("level 0"), "{error}");
    }
    assert_eq!(register(&life, NEW.0).unwrap(), 4);
}

#[test]
fn a_held_level_does_not_rise_until_it_is_released() {
    let hold = |life: &Life, value| life.wait(life.place.config("hold_features", Some(value)));
    let level_with = |life: &Life, third| {
        life.beat_of_build(1, NEW).unwrap();
        life.beat_of_build(2, NEW).unwrap();
        FeatureLevel(life.beat_of_build(3, third).unwrap().feature_level)
    };
    let life = Life::first(2);
    assert_eq!(level_with(&life, OLD), OLD);
    hold(&life, "on").unwrap();
    assert_eq!(level_with(&life, NEW), OLD, "all nodes are upgraded");
    assert_eq!(merge(&life).unwrap_err().code(), "CW-SERVER-NOT-AGREED");

    let life = life.crash();
    assert_eq!(level_with(&life, NEW), OLD, "the next leader holds it too");
    assert_eq!(level_with(&life, OLD), OLD, "a node can go back");
    hold(&life, "off").unwrap();
    assert_eq!(level_with(&life, NEW), NEW);
    hold(&life, "on").unwrap();
    assert_eq!(level_with(&life, NEW), NEW, "the level never falls");
}
