//! Decides which node is sick, and puts the leaders where its role needs them.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::sick::etcd;
use crate::sickness::Role;

/// The number of nodes. Each workload has as many ranges.
pub(super) const NODES: usize = 3;
/// The prefixes of the bank's and the register workload's keys, in hexadecimal.
const BANK_HEX: &str = "62616e6b";
const REGISTER_HEX: &str = "77726567";
const ARRANGE_LIMIT: Duration = Duration::from_secs(30);

/// The numbers of nodes, counted from 0.
#[derive(Clone, Copy, Debug)]
pub(super) struct Places {
    placement_leader: usize,
    etcd_leader: usize,
    /// `None` if the fault affects all nodes.
    pub(super) sick: Option<usize>,
}

impl Places {
    /// No command moves the placement leader, so the other places follow from it.
    pub(super) fn choose(cluster: &Cluster, role: Option<Role>) -> anyhow::Result<Self> {
        let leader =
            cluster.stop.wait("a placement leader", ARRANGE_LIMIT, || placement_leader(cluster))?;
        Ok(Self::around(leader, role))
    }

    /// Gives the sick node only `role`. A leader's first follower is the next node.
    fn around(placement_leader: usize, role: Option<Role>) -> Self {
        let after = |steps: usize| (placement_leader + steps) % NODES;
        let (etcd_leader, sick) = match role {
            Some(Role::PlacementLeader) => (after(1), Some(after(0))),
            Some(Role::EtcdLeader) => (after(2), Some(after(2))),
            Some(Role::FirstFollower) => (after(0), Some(after(1))),
            None => (after(1), None),
        };
        Self { placement_leader, etcd_leader, sick }
    }

    /// Waits for the workloads' splits, and gives the ranges to the nodes in turn. So each node leads one range of each
    /// workload, and the balancer has no reason to move any.
    pub(super) fn arrange(self, cluster: &Cluster) -> anyhow::Result<()> {
        cluster.stop.wait("the leaders are in their places", ARRANGE_LIMIT, || {
            let ranges = ranges(cluster)?;
            let count = |hex: &str| ranges.iter().filter(|it| start(it).starts_with(hex)).count();
            ensure!(count(BANK_HEX).min(count(REGISTER_HEX)) >= NODES, "splits are missing");
            // The etcd namespace is in the last range.
            for (steps, range) in ranges.iter().rev().enumerate() {
                let node = (self.etcd_leader + steps) % NODES;
                if leader(range) != Some(node) {
                    let (id, store) = (range["id"].to_string(), (node + 1).to_string());
                    cluster.command(&["transfer-leader", &id, &store])?;
                }
            }
            self.check(cluster)
        })
    }

    /// Fails if the placement group or the etcd namespace has another leader.
    fn check(self, cluster: &Cluster) -> anyhow::Result<()> {
        ensure!(placement_leader(cluster)? == self.placement_leader, "the placement leader moved");
        let address =
            cluster.nodes[self.etcd_leader].setup.etcd.as_ref().context("no etcd port")?;
        let store = etcd::leader(address)?;
        ensure!(store == self.etcd_leader + 1, "store {store} leads the etcd namespace");
        Ok(())
    }
}

/// A prefix of raw keys in a range that `node` does not lead.
pub(super) fn prefix_followed_by(cluster: &Cluster, node: usize) -> anyhow::Result<String> {
    let ranges = ranges(cluster)?;
    let found =
        ranges.iter().find(|it| start(it).starts_with(REGISTER_HEX) && leader(it) != Some(node));
    Ok(format!("0x{}", start(found.context("one node leads all ranges")?)))
}

/// The ranges, in key order.
pub(super) fn ranges(cluster: &Cluster) -> anyhow::Result<Vec<Value>> {
    Ok(serde_json::from_value(cluster.command(&["ranges"])?)?)
}

fn start(range: &Value) -> &str {
    range["start_hex"].as_str().unwrap_or_default()
}

fn leader(range: &Value) -> Option<usize> {
    node_of(&range["leader_store"])
}

fn placement_leader(cluster: &Cluster) -> anyhow::Result<usize> {
    node_of(&cluster.command(&["status"])?["placement_leader"]).context("no placement leader")
}

fn node_of(store: &Value) -> Option<usize> {
    (store.as_u64()? as usize).checked_sub(1)
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn the_sick_node_has_its_role_and_no_other() {
        for leader in 0..NODES {
            for &role in Role::value_variants() {
                let places = Places::around(leader, Some(role));
                let sick = places.sick.unwrap();
                assert_eq!(sick == leader, role == Role::PlacementLeader);
                assert_eq!(sick == places.etcd_leader, role == Role::EtcdLeader);
                for leader in [leader, places.etcd_leader] {
                    assert_eq!(sick == (leader + 1) % NODES, role == Role::FirstFollower);
                }
            }
        }
    }
}
