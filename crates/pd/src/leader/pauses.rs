//! Pauses of schedulers, which bulk loaders ask for so that the ranges they have prepared stay as they are.
//!
//! A pause is named after one of PD's *checkers*, and is the hidden setting `pause.CHECKER`. Its value is the number of
//! seconds that remain. It is stored as its end, so it also ends if its client or the placement leader fails.

use cribwork_placement::{MERGE, NON_VOTERS, PlacementPolicy, REPAIR, ZONE_SPREAD};
use cribwork_proto::cribwork::admin::Setting;
use cribwork_rpc::ServerError;

use super::settings::Settings;
use super::state::LeaderState;
use super::{PlacementDriver, meta_storage};

pub(super) const PAUSE_PREFIX: &str = "pause.";
/// Clients renew a pause. A longer one could keep a lost node from being replaced.
const PAUSE_SECONDS_MAX: u64 = 3600;

/// Each checker, with the schedulers that do its work. No scheduler corresponds to the last four.
const CHECKERS: [(&str, &[&str]); 7] = [
    ("merge", &[MERGE]),
    ("replica", &[REPAIR, ZONE_SPREAD]),
    ("rule", &[REPAIR, ZONE_SPREAD, NON_VOTERS]),
    ("learner", &[]),
    ("joint-state", &[]),
    ("priority", &[]),
    ("split", &[]),
];

fn seconds_left(settings: &Settings, checker: &str, wall_ms: u64) -> u64 {
    let end = settings.stored().get(&format!("{PAUSE_PREFIX}{checker}"));
    let end_ms: u64 = end.and_then(|it| it.parse().ok()).unwrap_or(0);
    // An end that is too far away was computed with a wrong clock.
    Some(end_ms.saturating_sub(wall_ms).div_ceil(1000))
        .filter(|it| *it <= 2 * PAUSE_SECONDS_MAX)
        .unwrap_or(0)
}

impl LeaderState {
    /// The policy of a scheduling pass. It plans no paused merge, because some schedulers run only when nothing else is due.
    pub(super) fn planning_policy(&self, wall_ms: u64) -> PlacementPolicy {
        match self.is_paused(MERGE, wall_ms) {
            true => PlacementPolicy { merge_below_bytes: 0, ..self.policy() },
            false => self.policy(),
        }
    }

    /// True if `scheduler` may start no operator now.
    pub(super) fn is_paused(&self, scheduler: &str, wall_ms: u64) -> bool {
        CHECKERS.iter().any(|(checker, schedulers)| {
            schedulers.contains(&scheduler) && seconds_left(&self.settings, checker, wall_ms) > 0
        })
    }
}

impl PlacementDriver {
    /// Returns the pause of `checker`. With `seconds`, replaces it first.
    pub(super) async fn checker_pause(
        &self,
        checker: &str,
        seconds: Option<&str>,
    ) -> Result<Setting, ServerError> {
        let names = CHECKERS.map(|(name, _)| name);
        if !names.contains(&checker) {
            return Err(ServerError::Invalid(format!("the checkers are {}", names.join(", "))));
        }
        let (key, runtime) = (format!("{PAUSE_PREFIX}{checker}"), &self.parts().runtime);
        let (now, wall_ms) = (runtime.now(), runtime.wall_ms());
        if let Some(seconds) = seconds {
            let Ok(seconds @ 0..=PAUSE_SECONDS_MAX) = seconds.trim().parse::<u64>() else {
                return Err(ServerError::Invalid(format!(
                    "a pause lasts 0 to {PAUSE_SECONDS_MAX} seconds"
                )));
            };
            let plan = |state: &LeaderState| {
                let mut stored = state.settings.stored().clone();
                match seconds {
                    0 => stored.remove(&key),
                    _ => stored.insert(key.clone(), (wall_ms + seconds * 1000).to_string()),
                };
                Ok((vec![meta_storage::settings(&stored)], Settings::new(stored)))
            };
            self.change(plan, move |state, settings| {
                state.settings = settings.clone();
                state.schedule_at = now;
            })
            .await?;
            self.leader_changed();
            tracing::info!(checker, seconds, "a client has set the pause of a checker");
        }
        let left = self.with_state(|state| seconds_left(&state.settings, checker, wall_ms))?;
        let meaning = "Seconds for which this checker stays paused.".to_owned();
        Ok(Setting { key, value: left.to_string(), meaning, is_default: Some(left == 0) })
    }
}
