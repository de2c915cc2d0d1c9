//! Finds the disks that can be lost permanently without losing a quorum.

use std::collections::BTreeSet;
use std::sync::Arc;

use cribwork_types::{RangeDescriptor, ReplicaRole, StoreId};

use crate::cluster::Cluster;

/// Hosts whose disk is dispensable. All nodes must be ready, and each range, including the placement group, must have a
/// quorum elsewhere according to each of its replicas. Stores that were lost earlier do not count.
///
/// Only the leader knows about a pending conf change. That is safe as long as the placement driver makes the changes:
/// it replaces one voter of three at a time.
pub(crate) fn dispensable(cluster: &Cluster<'_>) -> Vec<usize> {
    let hosts = &cluster.hosts;
    if !hosts.iter().all(|host| host.is_ready()) {
        return Vec::new();
    }
    let replicas =
        hosts.iter().filter_map(|host| host.multi()).flat_map(|multi| multi.replicas().to_vec());
    let ranges: Vec<Arc<RangeDescriptor>> = replicas.map(|replica| replica.descriptor()).collect();
    let is_dispensable = |host: &usize| {
        let others = hosts.iter().enumerate().filter(|(other, _)| other != host);
        let others: BTreeSet<StoreId> = others.filter_map(|(_, other)| other.store()).collect();
        ranges.iter().all(|range| keeps_quorum(range, &others))
    };
    (0..hosts.len()).filter(is_dispensable).collect()
}

/// Whether the voters on `stores` form a quorum, in both voter sets of a joint configuration.
fn keeps_quorum(range: &RangeDescriptor, stores: &BTreeSet<StoreId>) -> bool {
    [ReplicaRole::Incoming, ReplicaRole::Outgoing].into_iter().all(|other_set| {
        let voters: Vec<_> = range.voters().filter(|voter| voter.role != other_set).collect();
        let left = voters.iter().filter(|voter| stores.contains(&voter.store)).count();
        left > voters.len() / 2
    })
}

#[cfg(test)]
mod tests {
    use cribwork_types::{ReplicaDescriptor, ReplicaId};

    use super::*;

    #[test]
    fn both_voter_sets_must_keep_a_quorum() {
        use ReplicaRole::{Incoming, Learner, Outgoing, Voter};
        let range = |roles: &[ReplicaRole]| {
            let replica = |(role, id): (&ReplicaRole, u64)| ReplicaDescriptor {
                id: ReplicaId(id),
                store: StoreId(id),
                role: *role,
            };
            let replicas = roles.iter().zip(1..).map(replica).collect();
            RangeDescriptor { replicas, ..RangeDescriptor::default() }
        };
        let keeps = |roles: &[ReplicaRole], stores: &[u64]| {
            keeps_quorum(&range(roles), &stores.iter().copied().map(StoreId).collect())
        };
        assert!(keeps(&[Voter, Voter, Voter], &[1, 2]));
        assert!(!keeps(&[Voter, Voter, Voter], &[3]));
        assert!(!keeps(&[Voter, Voter], &[1]));
        assert!(!keeps(&[Voter, Voter, Voter, Learner], &[1, 4]));
        let joint = [Voter, Voter, Outgoing, Incoming];
        assert!(keeps(&joint, &[1, 2]));
        assert!(keeps(&joint, &[1, 3, 4]));
        assert!(!keeps(&joint, &[1, 3]), "only one voter of the incoming set is left");
        assert!(!keeps(&[], &[1]), "the voters are unknown");
    }
}
