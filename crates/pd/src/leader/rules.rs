//! Placement rules: checking and storing them, reporting how far they are met, and splitting ranges at their bounds.
//! The rule `NAME` is the cluster setting `rule.NAME`.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cribwork_placement::{Layout, Rule, StoreState};
use cribwork_proto::cribwork::admin::Setting;
use cribwork_rpc::ServerError;
use cribwork_types::{FeatureLevel, RangeId, RuntimeExt, StoreId};
use futures::future::join_all;

use super::PlacementDriver;
use super::meta_storage;
use super::settings::RULE_PREFIX;
use super::state::LeaderState;

/// The value of a rule that does not exist. Setting it removes a rule.
const NONE: &str = "none";
/// Timeout of one split. A later tick repeats it.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(10);

impl LeaderState {
    /// The zone of each store that is not being removed.
    fn zones(&self) -> Vec<&str> {
        let leaving = [StoreState::Decommissioning, StoreState::Decommissioned];
        let staying = self.stores.values().filter(|store| !leaving.contains(&store.state));
        staying.map(|store| store.zone.as_str()).collect()
    }

    /// Parses a rule, and rejects it unless this cluster can meet it.
    fn checked_rule(&self, name: &str, text: &str) -> Result<Rule, String> {
        let rule = Rule::parse(name, text)?;
        // An older placement leader would ignore the rule, and undo its placement.
        if self.features < FeatureLevel::DISTANCE {
            return Err("rules need all nodes upgraded, and hold_features off".to_owned());
        }
        let (voters, factor) = (rule.voter_count(), self.settings.replication_factor().get());
        if voters < factor {
            return Err(format!(
                "{voters} voters are fewer than the replication_factor of {factor}"
            ));
        }
        if let Some(why) = rule.obstacle(&self.zones()) {
            return Err(format!("{why}; `cribwork nodes` lists the zones"));
        }
        self.directory.rules().conflict(&rule).map_or(Ok(rule), Err)
    }

    /// All rules, each with its status.
    pub(super) fn rule_settings(&self) -> impl Iterator<Item = Setting> {
        let is_split = self.missing_bounds().is_empty();
        self.directory.rules().all().iter().enumerate().map(move |(at, rule)| {
            let status = match rule.obstacle(&self.zones()) {
                Some(why) => format!("Impossible: {why}."),
                None if !is_split => "Not met: ranges are being split at the rules' bounds.".into(),
                None => self.compliance(at, rule),
            };
            setting(rule.name(), rule.to_string(), status)
        })
    }

    /// Says how many ranges meet the rule with the index `at`.
    fn compliance(&self, at: usize, rule: &Rule) -> String {
        let zone = |store: &StoreId| self.stores.get(store).map_or("", |it| it.zone.as_str());
        let shortfall = |layout: &Layout, has_non_voters: bool| {
            let [voters, learners] = [layout.voters(), layout.learners()]
                .map(|stores| stores.iter().map(zone).collect::<Vec<_>>());
            let learners = has_non_voters.then_some(&learners[..]);
            rule.shortfall(&voters, learners, layout.leader().as_ref().map(zone))
        };
        let (mut all, mut unmet, mut example) = (0, 0, None);
        for (layout, ranges) in self.directory.layouts().filter(|it| it.0.rule() == Some(at)) {
            all += ranges;
            if let Some(why) = shortfall(layout, true) {
                (unmet, example) = (unmet + ranges, Some(why));
            }
        }
        let group = self.group.as_ref();
        let group =
            group.map(|it| Layout::under(self.directory.rules(), &it.descriptor, it.leader));
        let of_group =
            group.filter(|it| it.rule() == Some(at)).and_then(|it| shortfall(&it, false));
        match (example, of_group) {
            (Some(why), _) => format!("Not met by {unmet} of {all} ranges: one has {why}."),
            (None, Some(why)) => format!("Not met by the placement group: it has {why}."),
            (None, None) => format!("Met by {all} of {all} ranges."),
        }
    }

    /// Names the rule of a range, and says if the cluster cannot meet it.
    pub(super) fn describe_rule(&self, range: RangeId) -> Option<String> {
        let descriptor = match range {
            RangeId::PLACEMENT => &self.group.as_ref()?.descriptor,
            _ => &self.directory.map().get_by_id(range)?.descriptor,
        };
        let rule = self.directory.rules().of(descriptor)?;
        let obstacle =
            rule.obstacle(&self.zones()).map(|why| format!(", which is impossible: {why}"));
        Some(format!("range {range}: follows rule {}{}", rule.name(), obstacle.unwrap_or_default()))
    }

    /// The bounds of rules that lie inside each range.
    fn missing_bounds(&self) -> BTreeMap<RangeId, Vec<Bytes>> {
        let mut missing = BTreeMap::<_, Vec<_>>::new();
        for bound in self.directory.rules().bounds() {
            let range = self.directory.map().get(bound).map(|entry| &entry.descriptor);
            if let Some(range) = range.filter(|range| range.span.start != *bound) {
                missing.entry(range.id).or_default().push(bound.clone());
            }
        }
        missing
    }
}

fn setting(name: &str, value: String, meaning: String) -> Setting {
    Setting { key: format!("{RULE_PREFIX}{name}"), is_default: Some(value == NONE), value, meaning }
}

impl PlacementDriver {
    /// Returns the rule `name`. With a `value`, changes it first.
    pub(super) async fn rule(
        &self,
        name: &str,
        value: Option<&str>,
    ) -> Result<Setting, ServerError> {
        if let Some(text) = value.map(str::trim) {
            // A new cluster learns its feature level from the first heartbeats.
            self.await_heartbeats().await;
            self.raise_feature_level().await?;
            let plan = |state: &LeaderState| {
                let refused = |why| ServerError::Invalid(format!("the rule is refused: {why}"));
                let rule = (text != NONE).then(|| state.checked_rule(name, text).map_err(refused));
                let settings = state.settings.with_rule(name, rule.transpose()?.as_ref());
                Ok((vec![meta_storage::settings(settings.stored())], settings))
            };
            let now = self.parts().runtime.now();
            self.change(plan, move |state, settings| {
                state.settings = settings.clone();
                state.directory.set_rules(settings.rules());
                state.schedule_at = now;
            })
            .await?;
            self.leader_changed();
        }
        let absent = setting(name, NONE.to_owned(), "There is no such rule.".to_owned());
        let found =
            self.with_state(|state| state.rule_settings().find(|it| it.key == absent.key))?;
        Ok(found.unwrap_or(absent))
    }

    /// Splits each range that contains bounds of rules at the middle one, unless such splits are in flight.
    pub(super) fn split_at_rule_bounds(&self) {
        let due = self.with_state(|state| {
            let missing = Some(state.missing_bounds()).filter(|it| !it.is_empty())?;
            Some((missing, state.rule_splits.clone().try_lock_owned().ok()?))
        });
        let Ok(Some((missing, in_flight))) = due else { return };
        let driver = self.clone();
        self.parts().runtime.spawn(Box::pin(async move {
            let middles = missing.into_values().map(|mut bounds| bounds.remove(bounds.len() / 2));
            join_all(middles.map(|bound| driver.split_once(bound))).await;
            drop(in_flight);
        }));
    }

    async fn split_once(&self, bound: Bytes) {
        let split = async { self.request_split(&self.range_of(&bound)?, bound.clone()).await };
        let result = self.parts().runtime.timeout(SPLIT_TIMEOUT, split).await;
        if let Err(error) = result.unwrap_or(Err(ServerError::Timeout { what: "a split" })) {
            tracing::debug!(%error, "cannot split at the bound of a rule yet");
        }
    }
}
