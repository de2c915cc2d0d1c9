//! Reviews the cluster as the operator has left it, with its stopped nodes, full disks, drains and rules.
//!
//! - `repair`: if enough nodes work, every range gets the voters that it should have, on those nodes.
//! - `health`: the verdict is healthy exactly if that is so, and every node works.
//! - `quiet`: under the steady load, moves and leadership transfers come to an end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{bail, ensure};
use cribwork_placement::{Rule, Rules, StoreState};
use cribwork_server::health::{ProblemKind, Verdict};
use cribwork_types::{RangeDescriptor, RangeId, StoreId};

use super::session::Operator;
use super::settings::{self, DEFAULT};
use super::site::Duty;
use crate::recorder::now;

/// Time limit of a step that only needs a working cluster.
pub(super) const STEP_MAX: Duration = Duration::from_secs(40);
/// Time limit of a repair, with the shortest `repair_after`.
pub(super) const REPAIR_MAX: Duration = Duration::from_secs(90);
/// How long `health` may take to notice a change.
const NOTICE_MAX: Duration = Duration::from_secs(5);
/// How long no range may change for the cluster to count as quiet. An automatic merge waits for 10 s.
const QUIET_FOR: Duration = Duration::from_secs(12);
const QUIET_MAX: Duration = Duration::from_secs(150);
/// The placement group never shrinks below this.
const PLACEMENT_VOTERS_MIN: usize = 3;

/// The settings that the review needs: a repair begins soon, and only the operator fills disks.
const PREPARED: [(&str, &str); 3] =
    [("repair_after", "5s"), ("disk_reserve", DEFAULT), ("etcd_index_max", DEFAULT)];

/// Returns true if the cluster has passed.
pub(super) async fn run(operator: &mut Operator) -> bool {
    let wanted = match operator.insist(STEP_MAX, async || prepare(operator).await).await {
        Ok(wanted) => wanted,
        Err(error) => {
            operator.violation("liveness", error);
            return false;
        }
    };
    let mut short_since = None;
    let repaired = operator.insist(REPAIR_MAX, async || {
        let state = State::of(operator, &wanted).await?;
        check_not_healthy(operator, &state, &mut short_since).await;
        state.unrepaired.map_or(Ok(()), |why| bail!(why))
    });
    if let Err(error) = repaired.await {
        operator.violation("repair", error);
        return false;
    }
    if let Err(error) = wait_until_quiet(operator).await {
        operator.violation("quiet", error);
        return false;
    }
    let agreed = operator.insist(STEP_MAX, async || compare_health(operator, &wanted).await);
    if let Err(error) = agreed.await {
        operator.violation("health", error);
        return false;
    }
    operator.count("operator-reviews");
    true
}

/// How many voters the settings ask for.
#[derive(Default)]
struct Wanted {
    factor: usize,
    rules: Rules,
}

impl Wanted {
    fn voters(&self, range: &RangeDescriptor) -> usize {
        let least = if range.id == RangeId::PLACEMENT { PLACEMENT_VOTERS_MIN } else { 1 };
        self.rules.voters_wanted(range, self.factor.max(least))
    }
}

async fn prepare(operator: &Operator) -> anyhow::Result<Wanted> {
    for (key, value) in PREPARED {
        operator.set(key, value).await?;
    }
    let mut wanted = Wanted::default();
    let mut rules = Vec::new();
    for setting in operator.admin().config("", None).await? {
        if let Some(name) = setting.key.strip_prefix("rule.") {
            rules.push(Rule::parse(name, &setting.value).map_err(anyhow::Error::msg)?);
        } else if setting.key == "replication_factor" {
            wanted.factor = setting.value.parse()?;
        } else {
            let is_known = settings::known().any(|key| key == setting.key);
            ensure!(is_known, "the operator never draws the setting {}", setting.key);
        }
    }
    wanted.rules = Rules::new(rules);
    Ok(wanted)
}

/// The truth about the cluster, from the simulator's observations.
#[derive(Default)]
struct State {
    /// A range that enough nodes work for, and that does not have exactly its voters on them.
    unrepaired: Option<String>,
    /// A range that has a voter on a stopped node, or too few voters although enough nodes work.
    short: Option<(RangeId, String)>,
    /// Whether every range has its voters, all on running nodes with space.
    is_replicated: bool,
    /// Whether a store that is not decommissioned is stopped or full.
    has_failed_node: bool,
    has_looping_node: bool,
}

impl State {
    async fn of(operator: &Operator, wanted: &Wanted) -> anyhow::Result<Self> {
        let nodes = operator.admin().nodes().await?;
        let without = |states: &[StoreState]| -> BTreeSet<StoreId> {
            let kept = nodes.iter().filter(|node| states.iter().all(|it| it.name() != node.state));
            kept.map(|node| StoreId(node.store)).collect()
        };
        let members = without(&[StoreState::Decommissioned]);
        let staying = without(&[StoreState::Decommissioned, StoreState::Decommissioning]);
        let drained = &members - &without(&[StoreState::Draining]);
        let zones = nodes.iter().map(|node| (StoreId(node.store), node.zone.as_str())).collect();
        let site = operator.shared.site.lock();
        let running = site.running();
        let looping = site.stores(|it| it.duty == Duty::Looping);
        let full = site.stores(|it| it.is_full);
        let sound = &running - &full;
        let working = &sound & &staying;
        let stopped = &(&members - &running) - &looping;
        let mut state = Self {
            is_replicated: true,
            has_failed_node: !stopped.is_empty() || !full.is_disjoint(&members),
            has_looping_node: !looping.is_disjoint(&members),
            ..Self::default()
        };
        for range in site.ranges.values().map(|it| &it.descriptor) {
            let voters: BTreeSet<StoreId> = range.voters().map(|voter| voter.store).collect();
            let count = wanted.voters(range);
            let has_room = working.len() >= count;
            let describe = || {
                format!(
                    "range {} wants {count} voters and has {voters:?}; {working:?} work, {drained:?} are \
                     drained, {looping:?} keep restarting, {full:?} are full",
                    range.id
                )
            };
            let may_wait = voters.len() < count && growth_needs_zone(&voters, &working, &zones);
            let has_count = voters.len() == count || may_wait;
            if has_room && !(has_count && voters.is_subset(&working)) {
                state.unrepaired = Some(describe());
            }
            if !voters.is_disjoint(&stopped) || (has_room && voters.len() < count) {
                state.short = Some((range.id, describe()));
            }
            state.is_replicated &= voters.len() >= count && voters.is_subset(&sound);
        }
        Ok(state)
    }
}

/// True if `voters` survive the failure of a zone, and would not with more voters, because every spare node is there.
/// Such a range waits for a node elsewhere, and `health` reports it.
fn growth_needs_zone(
    voters: &BTreeSet<StoreId>,
    working: &BTreeSet<StoreId>,
    zones: &BTreeMap<StoreId, &str>,
) -> bool {
    let zone_of = |store: &StoreId| zones.get(store).copied().unwrap_or_default();
    let spare_zones: Vec<&str> = working.difference(voters).map(zone_of).collect();
    let Some(zone) = spare_zones.first().filter(|zone| !zone.is_empty()) else { return false };
    let voters_there = voters.iter().filter(|voter| zone_of(voter) == *zone).count();
    spare_zones.iter().all(|it| it == zone)
        && voters_there > 0
        && voters.len() == 2 * voters_there + 1
}

/// Checks that `health` does not overlook a range that has been short of voters for a while.
async fn check_not_healthy(operator: &Operator, state: &State, since: &mut Option<Duration>) {
    let Some((_, why)) = &state.short else {
        *since = None;
        return;
    };
    let changes = operator.shared.site.lock().changes;
    if now() < *since.get_or_insert_with(now) + NOTICE_MAX {
        return;
    }
    *since = None;
    if operator.health().await.verdict != Verdict::Healthy {
        return;
    }
    // The repair may have ended since the last observation.
    let observations = operator.shared.site.lock().observations;
    let observed = operator.insist(STEP_MAX, async || {
        let site = operator.shared.site.lock();
        ensure!(site.observations > observations, "no observation has followed");
        Ok(site.changes)
    });
    if observed.await.is_ok_and(|later| later == changes) {
        operator.violation("health", format!("the verdict is healthy, but {why}"));
    }
}

/// Fails unless `health` says what is true.
async fn compare_health(operator: &Operator, wanted: &Wanted) -> anyhow::Result<()> {
    let state = State::of(operator, wanted).await?;
    let health = operator.health().await;
    let problems = &health.problems;
    let is_healthy = health.verdict == Verdict::Healthy;
    let says_short = problems.iter().any(|it| it.kind == ProblemKind::UnderReplicated);
    if let Some((range, why)) = state.short {
        // The figures of ranges leave out the placement group.
        let is_reported = if range == RangeId::PLACEMENT { !is_healthy } else { says_short };
        ensure!(is_reported, "health does not report that {why}: {problems:?}");
    } else if state.is_replicated {
        ensure!(!says_short, "every range has its voters, but health reports {problems:?}");
    }
    if state.has_failed_node {
        ensure!(!is_healthy, "the verdict is healthy, but a node is stopped or full");
    } else if state.is_replicated && !state.has_looping_node {
        ensure!(is_healthy, "every node works, but health reports {problems:?}");
    }
    Ok(())
}

async fn wait_until_quiet(operator: &Operator) -> anyhow::Result<()> {
    let mut seen = (u64::MAX, now());
    let quiet = operator.insist(QUIET_MAX, async || {
        let site = operator.shared.site.lock();
        if site.changes != seen.0 {
            seen = (site.changes, now());
        }
        ensure!(now() >= seen.1 + QUIET_FOR, "ranges keep changing: {}", site.last_change);
        Ok(())
    });
    quiet.await
}
