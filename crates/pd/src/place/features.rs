//! Which features the cluster may use: stores say what their builds know, and the level rises with the last,
//! unless the setting `hold_features` is on.

use cribwork_placement::{PlacementPolicy, StoreState, common_level};
use cribwork_types::{Feature, FeatureLevel, StoreId};

use super::Place;
use super::lead::Lead;
use super::rows;
use cribwork_rpc::{ServerError, StoreInfo};

impl Lead {
    /// What the stores that are not gone for good have said last.
    fn known(&self) -> impl Iterator<Item = (StoreId, Option<FeatureLevel>)> {
        let stays = |info: &&StoreInfo| info.state != StoreState::Decommissioned;
        let stores = self.stores.values().filter(stays);
        stores.map(move |info| (info.id, self.heard.get(&info.id).map(|heard| heard.features)))
    }

    /// The level that the cluster could be at. Whatever stores say, this node reads the tables.
    fn common_level(&self) -> FeatureLevel {
        if self.settings.holds_features() {
            return self.features;
        }
        let said = self.known().map(|(_, known)| known);
        common_level(self.features, said.chain([Some(FeatureLevel::OWN)]))
    }

    /// Refuses what not every store can read.
    pub(super) fn check_feature(&self, feature: Feature) -> Result<(), ServerError> {
        if self.features.has(feature) {
            return Ok(());
        }
        let lacks = |known: Option<FeatureLevel>| known.is_none_or(|level| !level.has(feature));
        let stores = self.known().filter(|(_, known)| lacks(*known)).map(|(store, _)| store);
        Err(ServerError::NotAgreed { feature, stores: stores.collect() })
    }

    /// Refuses a build that cannot read what the others have written, or may write at any time.
    pub(super) fn check_build(&self, knows: FeatureLevel) -> Result<(), ServerError> {
        match knows < self.features {
            true => Err(ServerError::OldBuild { knows, needed: self.features }),
            false => Ok(()),
        }
    }

    /// What the schedulers may do.
    pub(super) fn policy(&self) -> PlacementPolicy {
        let mut policy = self.settings.policy();
        if !self.features.has(Feature::Merge) {
            policy.merge_below_bytes = 0;
        }
        policy
    }
}

impl Place {
    /// Which features may be used: all stores know them.
    pub(crate) fn features(&self) -> Result<FeatureLevel, ServerError> {
        self.with_lead(|lead| lead.features)
    }

    /// Raises the level, if all stores know more by now.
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
        tracing::info!(%level, "all nodes know these features: they may be used");
        Ok(())
    }
}
