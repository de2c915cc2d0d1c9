//! Feature gates for rolling upgrades.
//!
//! Raft logs outlive builds, and nodes are upgraded one at a time. A replica stops at an entry that its build does not
//! support, because skipping it would make the replica inconsistent. A new kind of entry is therefore written only once
//! every store supports it. Each build has a *feature level*, the number of features that it supports. The placement
//! driver tracks the minimum level of all stores, which never decreases. CockroachDB's cluster version and TiKV's
//! feature gates work the same way.
//!
//! To add a kind of log entry, or a kind of row in the placement driver's tables, add a constant to
//! [`FeatureLevel`] and check it before the first proposal. [`Feature`] names only the first three, because programs
//! may match on it exhaustively.

use std::fmt;

/// A format that older builds cannot read. Variants are in order of introduction, and are never removed or reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// The log entries of a range merge.
    Merge,
    /// The log entries that delete obsolete MVCC versions and expired raw values.
    GarbageCollection,
    /// The flow-control request that a sender of a large snapshot makes to the receiver.
    StagedSnapshots,
}

impl Feature {
    /// All features, oldest first.
    const ALL: [Feature; 3] =
        [Feature::Merge, Feature::GarbageCollection, Feature::StagedSnapshots];

    /// The name in user-facing messages.
    pub const fn name(self) -> &'static str {
        match self {
            Feature::Merge => "merging ranges",
            Feature::GarbageCollection => "garbage collection",
            Feature::StagedSnapshots => "snapshot flow control",
        }
    }
}

/// The number of features that a build supports or a cluster has enabled. Builds without feature levels omit the field,
/// which decodes as 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The level of the change feed: the rows of cursors, and the log entry and record of destroyed history.
    pub const FEED: FeatureLevel = FeatureLevel(Feature::ALL.len() as u32 + 1);
    /// The level of the security policy and its row.
    pub const SECURITY: FeatureLevel = FeatureLevel(Self::FEED.0 + 1);
    /// The level of etcd namespaces: ranges with rows in the `meta` column family, and rights on their keys.
    pub const ETCD: FeatureLevel = FeatureLevel(Self::SECURITY.0 + 1);
    /// The level of restores that bring back a whole cluster: the row that records restores for the change feed.
    #[doc(hidden)]
    pub const RESTORE: FeatureLevel = FeatureLevel(Self::ETCD.0 + 1);
    /// The level of large clusters: range bounds that are not encodings, and the settings that limit moves.
    #[doc(hidden)]
    pub const GROWTH: FeatureLevel = FeatureLevel(Self::RESTORE.0 + 1);
    /// The level of one-shot transactions.
    #[doc(hidden)]
    pub const ONE_SHOT: FeatureLevel = FeatureLevel(Self::GROWTH.0 + 1);
    /// The level of clusters whose nodes are far apart.
    #[doc(hidden)]
    pub const DISTANCE: FeatureLevel = FeatureLevel(Self::ONE_SHOT.0 + 1);
    /// The level of what users of etcd and TiKV bring along: keyspaces, and the users and alarms of a namespace.
    #[doc(hidden)]
    pub const MIGRATION: FeatureLevel = FeatureLevel(Self::DISTANCE.0 + 1);
    /// The level of data directories that state their feature level, so that an older build does not open them, and of
    /// the receipts that `Commit` leaves in locks and commit records.
    #[doc(hidden)]
    pub const SAFEGUARDS: FeatureLevel = FeatureLevel(Self::MIGRATION.0 + 1);
    /// The level of the rows that identify the cluster's history, and of deleted keyspaces that still have keys.
    #[doc(hidden)]
    pub const HISTORY: FeatureLevel = FeatureLevel(Self::SAFEGUARDS.0 + 1);
    /// The level at which every store checks reads on the batch stream, and limits the values of a batch get.
    #[doc(hidden)]
    pub const ONE_ROUND: FeatureLevel = Self::HISTORY;
    /// The level of deadlines in locks and commit records, of logs, and of waiting transactions.
    #[doc(hidden)]
    pub const APPLICATIONS: FeatureLevel = Self::HISTORY;
    /// The level at which ranges grow beyond 256 MiB. An older placement leader would have them split again.
    #[doc(hidden)]
    pub const LARGE_RANGES: FeatureLevel = Self::HISTORY;
    /// The level of encrypted stores.
    #[doc(hidden)]
    pub const ENCRYPTION: FeatureLevel = Self::HISTORY;
    /// The level of this build.
    pub const OWN: FeatureLevel = Self::HISTORY;

    /// True if this level includes `feature`.
    pub const fn has(self, feature: Feature) -> bool {
        self.0 > feature as u32
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_includes_all_earlier_features() {
        for (place, feature) in Feature::ALL.into_iter().enumerate() {
            assert_eq!(feature as usize, place, "in order");
            assert!(FeatureLevel::OWN.has(feature));
            assert!(!FeatureLevel(place as u32).has(feature));
            assert!(FeatureLevel(place as u32 + 1).has(feature));
        }
    }
}
