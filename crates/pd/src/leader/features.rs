//! The cluster's feature level. Stores report the level that their builds support, and the cluster's level rises once
//! all of them support a higher one, unless the setting `hold_features` is on.

use cribwork_placement::{ExtraPolicy, PlacementPolicy, StoreState, common_level};
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_types::{Feature, FeatureLevel, StoreId, mutant};

use super::PlacementDriver;
use super::meta_storage;
use super::state::LeaderState;

impl LeaderState {
    /// The last reported feature level of each store that is not decommissioned.
    pub(super) fn known(&self) -> impl Iterator<Item = (StoreId, Option<FeatureLevel>)> {
        let is_current = |info: &&StoreInfo| info.state != StoreState::Decommissioned;
        let stores = self.stores.values().filter(is_current);
        stores
            .map(move |info| (info.id, self.store_stats.get(&info.id).map(|stats| stats.features)))
    }

    /// The highest level that the cluster could use. Never above this build's, because this node must read the tables.
    pub(super) fn common_level(&self) -> FeatureLevel {
        // Level 0 is no release's level: a new cluster has it until all its stores have reported.
        let has_level = self.features > FeatureLevel(0) || mutant!("held-at-level-0");
        if self.settings.holds_features() && has_level {
            return self.features;
        }
        let reported = self.known().map(|(_, known)| known);
        common_level(self.features, reported.chain([Some(FeatureLevel::OWN)]))
    }

    /// Rejects a feature that not every store supports.
    pub(super) fn check_feature(&self, feature: Feature) -> Result<(), ServerError> {
        if self.features.has(feature) {
            return Ok(());
        }
        let lacks = |known: Option<FeatureLevel>| known.is_none_or(|level| !level.has(feature));
        let stores = self.known().filter(|(_, known)| lacks(*known)).map(|(store, _)| store);
        Err(ServerError::NotAgreed { feature, stores: stores.collect() })
    }

    /// Rejects a build that cannot read what the other nodes have written or may write at any time.
    pub(super) fn check_build(&self, knows: FeatureLevel) -> Result<(), ServerError> {
        match knows < self.features {
            true => Err(ServerError::OldBuild { knows, needed: self.features }),
            false => Ok(()),
        }
    }

    /// The scheduling policy, without the features that the cluster cannot use yet.
    pub(super) fn policy(&self) -> PlacementPolicy {
        let mut policy = self.settings.policy();
        if !self.features.has(Feature::Merge) {
            policy.merge_below_bytes = 0;
        }
        policy
    }

    /// The further limits of the schedulers. An older placement leader ignores copysets and the sizes of disks, so no
    /// replica moves for their sake until an upgrade is complete.
    pub(super) fn extra_policy(&self) -> ExtraPolicy {
        ExtraPolicy {
            regroups: self.features >= FeatureLevel::GROWTH,
            ..self.settings.extra_policy()
        }
    }
}

impl PlacementDriver {
    /// The feature level that all stores support.
    pub(crate) fn features(&self) -> Result<FeatureLevel, ServerError> {
        self.with_state(|state| state.features)
    }

    /// Raises the feature level if all stores now support a higher one.
    pub(super) async fn raise_feature_level(&self) -> Result<(), ServerError> {
        if self.with_state(|state| state.common_level() == state.features)? {
            return Ok(());
        }
        let plan = |state: &LeaderState| {
            let level = state.common_level();
            let mut rows = Vec::new();
            if level > state.features {
                rows.push(meta_storage::features(level));
                if level >= FeatureLevel::RESTORE {
                    rows.push(meta_storage::created_at(state.created_at));
                }
                if level >= FeatureLevel::HISTORY {
                    rows.push(meta_storage::era(state.lineage.own()));
                    let drains = state.drained_ms.iter();
                    rows.extend(drains.map(|(store, ms)| meta_storage::drained(*store, Some(*ms))));
                }
            }
            Ok((rows, level))
        };
        let level = self.change(plan, |state, level| state.features = *level).await?;
        tracing::info!(%level, "raised the feature level, which all nodes now support");
        Ok(())
    }
}
