//! The cluster's feature level. Stores report the level that their builds support, and the cluster's level rises once
//! all of them support a higher one, unless the setting `hold_features` is on.

use cribwork_placement::{PlacementPolicy, StoreState, common_level};
use cribwork_types::{Feature, FeatureLevel, StoreId};

use super::Place;
use super::lead::Lead;
use super::rows;
use cribwork_rpc::{ServerError, StoreInfo};

impl Lead {
    /// The last reported feature level of each store that is not decommissioned.
    fn known(&self) -> impl Iterator<Item = (StoreId, Option<FeatureLevel>)> {
        let stays = |info: &&StoreInfo| info.state != StoreState::Decommissioned;
        let stores = self.stores.values().filter(stays);
        stores.map(move |info| (info.id, self.heard.get(&info.id).map(|heard| heard.features)))
    }

    /// The highest level that the cluster could use. Never above this build's, because this node must read the tables.
    fn common_level(&self) -> FeatureLevel {
        if self.settings.holds_features() {
            return self.features;
        }
        let said = self.known().map(|(_, known)| known);
        common_level(self.features, said.chain([Some(FeatureLevel::OWN)]))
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
}

impl Place {
    /// The feature level that all stores support.
    pub(crate) fn features(&self) -> Result<FeatureLevel, ServerError> {
        self.with_lead(|lead| lead.features)
    }

    /// Raises the feature level if all stores now support a higher one.
    pub(super) async fn agree_on_features(&self) -> Result<(), ServerError> {
        if self.with_lead(|lead| lead.common_level() == lead.features)? {
            return Ok(());
        }
        let plan = |lead: &Lead| {
            let level = lead.common_level();
            let news = level > lead.features;
            Ok((news.then(|| rows::features(level)).into_iter().collect(), level))
        };
        let level = self.change(plan, |lead, level| lead.features = *level).await?;
        tracing::info!(%level, "raised the feature level, which all nodes now support");
        Ok(())
    }
}
