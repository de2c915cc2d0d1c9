//! The workloads that only some runs have, and the seeds that select them.

use cribwork_types::seeded::Bug;

use super::{
    FIRST_BACKUP_SEED, FIRST_ETCD_SCENARIO_SEED, FIRST_ETCD_SEED, FIRST_FEED_SEED,
    FIRST_OPERATOR_SEED, FIRST_SCENARIO_SEED, FIRST_TENANT_SEED,
};

/// Number of seeds from the first of one workload to the first of the next.
const BLOCK: u64 = FIRST_FEED_SEED - FIRST_BACKUP_SEED;

/// What a run adds to the raw operations and transactions that all runs have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    Basic,
    Backups,
    Feeds,
    Tenants,
    Etcd,
    /// etcd clients, of which some only grant and revoke leases. No seed selects it.
    EtcdLeaseChurn,
    /// etcd clients, of which one renews leases through losses of quorum. No seed selects it.
    EtcdLeaseOutages,
    /// An operator who changes the cluster.
    Operator,
}

impl Workload {
    pub(super) fn of(seed: u64) -> Self {
        match seed {
            ..FIRST_BACKUP_SEED => Self::Basic,
            FIRST_BACKUP_SEED..FIRST_FEED_SEED => Self::Backups,
            FIRST_FEED_SEED..FIRST_TENANT_SEED => Self::Feeds,
            FIRST_TENANT_SEED..FIRST_ETCD_SEED => Self::Tenants,
            FIRST_ETCD_SEED..FIRST_OPERATOR_SEED => Self::Etcd,
            FIRST_OPERATOR_SEED.. => Self::Operator,
        }
    }
}

/// The first seed of the workload that `bug` needs, if it needs one. [`Bug`] is frozen, and grouped by area.
fn first_seed(bug: Bug) -> Option<u64> {
    let areas = [
        (Bug::BackupWithoutHold..=Bug::RestorePastTarget, FIRST_BACKUP_SEED),
        (Bug::FeedUnnoted..=Bug::CursorUnfenced, FIRST_FEED_SEED),
        (Bug::SecondariesUnauthorized..=Bug::InlineReadUnauthorized, FIRST_TENANT_SEED),
        (Bug::EtcdEmptyRevision..=Bug::EtcdCheckpointKept, FIRST_ETCD_SEED),
    ];
    areas.into_iter().find(|(bugs, _)| bugs.contains(&bug)).map(|(_, first)| first)
}

/// `seed` if it runs the workload that `bug` needs, and otherwise the corresponding seed of that workload.
#[doc(hidden)]
pub fn workload_seed(bug: Bug, seed: u64) -> u64 {
    let other = first_seed(bug).filter(|first| Workload::of(*first) != Workload::of(seed));
    other.map_or(seed, |first| first + seed % BLOCK)
}

/// The seed that corresponds to `seed` among the scenarios of the workload that `bug` needs, if seeds select any.
#[doc(hidden)]
pub fn scenario_seed(bug: Bug, seed: u64) -> Option<u64> {
    match first_seed(bug) {
        None => Some(FIRST_SCENARIO_SEED + seed % BLOCK),
        Some(FIRST_ETCD_SEED) => Some(FIRST_ETCD_SCENARIO_SEED + seed % BLOCK),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mutant_is_sought_in_seeds_that_run_its_workload() {
        for (bug, seed, scenario) in [
            (Bug::TimestampsFrozen, 7, Some(10_007)),
            (Bug::CursorBeforeManifest, 20_007, None),
            (Bug::SplitForgetsCommits, 30_007, None),
            (Bug::OutcomeBelieved, 40_007, None),
            (Bug::EtcdRingGap, 50_007, Some(60_007)),
            (Bug::InspectionWakes, 7, Some(10_007)),
        ] {
            assert_eq!((workload_seed(bug, 7), scenario_seed(bug, 7)), (seed, scenario), "{bug:?}");
        }
        assert_eq!(workload_seed(Bug::EtcdRingGap, 60_001), 60_001);
        assert_eq!(workload_seed(Bug::FeedUntiled, 60_001), 30_001);
    }
}
