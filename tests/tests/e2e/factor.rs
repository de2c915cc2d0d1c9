//! Ranges and the placement group follow the configured replication factor and zones.

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_tests::{Cluster, Workload, assert_sound, wait_until};
use serde_json::Value;

use crate::placement_group::{members, status};

/// Allows for moving replicas on a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

/// The stores of each range, if all replicas vote.
pub(crate) fn voters(cluster: &Cluster) -> Result<Vec<BTreeSet<u64>>, String> {
    let ranges = cluster.json(&["ranges"]);
    let stores = |range: &Value| {
        let replicas = range["replicas"].as_array().expect("a list of replicas");
        match replicas.iter().all(|replica| replica["role"] == "voter") {
            true => Ok(replicas.iter().filter_map(|replica| replica["store"].as_u64()).collect()),
            false => Err(range.to_string()),
        }
    };
    ranges.as_array().expect("a list of ranges").iter().map(stores).collect()
}

#[test]
fn the_replication_factor_changes_while_money_moves() {
    let cluster = Cluster::with_ranges(5, 2);
    let bank = Workload::start(&cluster, ["bank", "--workers", "4", "--ranges", "2"]);
    for factor in [3, 5, 1] {
        cluster.run(&["config", "set", "replication_factor", &factor.to_string()]).ok();
        wait_until("all ranges to have as many replicas", LIMIT, || {
            let voters = voters(&cluster)?;
            match voters.iter().all(|stores| stores.len() == factor) {
                true => Ok(()),
                false => Err(format!("{factor} wanted: {voters:?}")),
            }
        });
        wait_until("placement to have as many members, but three at least", LIMIT, || {
            let members = members(&status(&cluster));
            match members.len() == factor.max(3) {
                true => Ok(()),
                false => Err(format!("{factor} wanted: {members:?}")),
            }
        });
    }
    let report = bank.finish();
    assert_sound(&report);
}

/// Three nodes in two zones leave no choice. With one in a third zone there is one, for every range.
#[test]
fn replicas_spread_over_zones_as_soon_as_there_are_enough() {
    let mut cluster = Cluster::in_zones(&["a", "a", "b"], 3);
    cluster.run(&["kv", "put", "k", "v"]).ok();
    let before = voters(&cluster).expect("nothing moves");
    assert!(before.iter().all(|stores| *stores == BTreeSet::from([1, 2, 3])), "{before:?}");
    cluster.grow_in(&["c"]);
    wait_until("every range to be in three zones", LIMIT, || {
        let voters = voters(&cluster)?;
        let only = BTreeSet::from([3, 4]);
        match voters.iter().all(|stores| stores.len() == 3 && stores.is_superset(&only)) {
            true => Ok(()),
            false => Err(format!("{voters:?}")),
        }
    });
    wait_until("placement to be in three zones", LIMIT, || {
        let members = members(&status(&cluster));
        match members.len() == 3 && members.ends_with(&[3, 4]) {
            true => Ok(()),
            false => Err(format!("{members:?}")),
        }
    });
    assert_eq!(cluster.run(&["kv", "get", "k"]).ok().trim(), "v");
}
