//! The repair scheduler: keeps each range at the replication factor, with its voters on live stores that are not being
//! removed.
//!
//! A voter is *lost* if its store has been down for longer than `repair_after`, is being decommissioned, or is not in
//! the cluster. The first matching rule applies:
//!
//! 1. Too many voters: remove the worst one. A voter that is down goes before any that is live.
//! 2. A lost voter: replace it with one on another store, in a single conf change.
//! 3. Too few voters: add one or two, unless that would lower availability (see `growth`).
//! 4. A learner without an operator: remove it, at once if its store is lost, and otherwise after a delay, unless a
//!    placement rule keeps it as a non-voter.
//!
//! No change is made unless both the old and the new voters have a live quorum. Ranges with the fewest live voters are
//! repaired first.

use cribwork_types::{RangeId, ReplicaDescriptor, ReplicaRole, StoreId};

use crate::cluster::range_table::LayoutRanges;
use crate::schedulers::growth::{self, Growth};
use crate::schedulers::non_voters;
use crate::schedulers::replica_ledger::{ReplicaLedger, Requirements, Urgency, seconds};
use crate::schedulers::steps::quorum_is_live;
use crate::{Candidate, Decision, Operator, RangeView, StoreState};

/// The name of the repair scheduler.
pub const REPAIR: &str = "repair";

/// What is wrong with a range.
enum Need {
    TooMany,
    /// The voter to replace first, and why it is lost.
    Replace(ReplicaDescriptor, String),
    TooFew,
    /// The learner to remove, and why.
    DropLearner(ReplicaDescriptor, String),
}

/// Plans the most urgent repairs, up to the limits on replica changes.
pub(crate) fn schedule(ledger: &mut ReplicaLedger<'_>) -> Vec<Decision> {
    let view = ledger.view;
    let mut queue = view.ranges.queue(|alike| {
        let live = alike.layout.voters().iter().filter(|voter| ledger.is_live(**voter));
        (ledger.can_change(alike.layout) && may_need_repair(ledger, alike)).then(|| live.count())
    });
    let mut decisions = Vec::new();
    while ledger.has_room(Urgency::Repair)
        && let Some(range) = queue.pop()
    {
        if ledger.must_wait(range) || is_healthy(ledger, range) {
            continue;
        }
        let decision = decide(ledger, range, REPAIR);
        let Some(operator) = &decision.operator else {
            queue.skip_layout();
            continue;
        };
        ledger.record(operator, Some(range));
        decisions.push(decision);
    }
    decisions
}

/// False if all these ranges are healthy. Only the removal of a learner depends on more than the layout.
fn may_need_repair(ledger: &ReplicaLedger<'_>, alike: LayoutRanges<'_>) -> bool {
    non_voters::have_stray(ledger, alike)
        || alike.sample().is_some_and(|range| !is_healthy(ledger, range))
}

/// True if every range is healthy.
pub(crate) fn all_are_healthy(ledger: &ReplicaLedger<'_>) -> bool {
    let doubtful = ledger.view.ranges.layouts().filter(|alike| may_need_repair(ledger, *alike));
    doubtful.flat_map(LayoutRanges::iter).all(|range| is_healthy(ledger, range))
}

/// True if an operator in flight adds a missing voter or replaces a lost one. Balancing would compete with it for disks
/// and the network.
pub(crate) fn is_under_way(ledger: &ReplicaLedger<'_>) -> bool {
    ledger.view.operators.iter().any(|operator| match *operator {
        _ if ledger.view.adds_non_voter(operator, ledger.policy) => false,
        Operator::ChangeReplicas { range, add: Some(_), remove } => {
            range != RangeId::PLACEMENT && remove.is_none_or(|store| lost(ledger, store).is_some())
        }
        _ => false,
    })
}

/// True if the range has the right number of voters, none of them is lost, and no learner needs to be removed.
pub(crate) fn is_healthy(ledger: &ReplicaLedger<'_>, range: &RangeView) -> bool {
    need(ledger, range).is_none()
}

/// True if the range only lacks voters, and the cluster has too few stores for them, as a single node has by default.
/// No repair can end that.
pub(crate) fn lacks_stores(ledger: &ReplicaLedger<'_>, range: &RangeView) -> bool {
    let stores = ledger.view.stores.iter().filter(|store| lost(ledger, store.id).is_none());
    matches!(need(ledger, range), Some(Need::TooFew))
        && stores.count() < ledger.voters_wanted(range)
}

/// Why a range's replicas must not be moved for balancing now, if so. A move needs a quorum of both the old and the new
/// voters, so with one voter down, the failure of any other store involved could make the range unavailable.
pub(crate) fn unmovable(ledger: &ReplicaLedger<'_>, range: &RangeView) -> Option<&'static str> {
    if !is_healthy(ledger, range) {
        return Some("it needs repair first");
    }
    let all_live = range.descriptor.voters().all(|voter| ledger.is_live(voter.store));
    (!all_live).then_some("one of its voters is down")
}

/// The repair scheduler's decision for one range.
pub(crate) fn decide(
    ledger: &ReplicaLedger<'_>,
    range: &RangeView,
    scheduler: &'static str,
) -> Decision {
    let id = range.descriptor.id;
    let nothing = |candidates, why: String| Decision::nothing(id, scheduler, candidates, why);
    let Some(need) = need(ledger, range) else {
        return nothing(Vec::new(), healthy(ledger, range));
    };
    if let Some(why) = ledger.blocked(range) {
        return nothing(Vec::new(), why);
    }
    if !ledger.has_room(Urgency::Repair) {
        return nothing(Vec::new(), "the limit on replica changes is reached".to_owned());
    }
    let (wanted, have) = (ledger.voters_wanted(range), range.descriptor.voters().count());
    match need {
        Need::TooMany => {
            let is_lost = |store| lost(ledger, store).is_some();
            let Some(worst) = ledger.worst_voter(range, is_lost) else {
                return nothing(Vec::new(), "it has no voters".to_owned());
            };
            let why = format!(
                "{have} replicas, {wanted} wanted: remove the one on store {}",
                worst.store
            );
            remove(ledger, range, scheduler, worst, why)
        }
        Need::DropLearner(learner, why) => {
            let why = format!("remove the learner on store {}: {why}", learner.store);
            remove(ledger, range, scheduler, learner, why)
        }
        Need::Replace(lost, why) => {
            let why = format!("store {} {why}", lost.store);
            // Replacing the only voter passes through two voters, which growing first avoids.
            // Growing needs two spare stores, and waits for them if they are busy.
            let spare = growth::spare_stores(ledger, range, Urgency::Repair);
            let grows = have == 1 && wanted > 1 && spare.count() >= 2;
            add(ledger, range, scheduler, (!grows).then_some(lost.store), why)
        }
        Need::TooFew => {
            let grown = add(ledger, range, scheduler, None, format!("{have} of {wanted} replicas"));
            // A learner is kept for later growth, unless its store is lost.
            match lost_learner(ledger, range).filter(|_| grown.operator.is_none()) {
                Some((learner, why)) => {
                    let why = format!("remove the learner on store {}: {why}", learner.store);
                    remove(ledger, range, scheduler, learner, why)
                }
                None => grown,
            }
        }
    }
}

fn add(
    ledger: &ReplicaLedger<'_>,
    range: &RangeView,
    scheduler: &'static str,
    lost: Option<StoreId>,
    why: String,
) -> Decision {
    let id = range.descriptor.id;
    let refuse = |_: &crate::StoreView| None;
    let wanted = Requirements { range, leaving: lost, urgency: Urgency::Repair, refuse: &refuse };
    let choice = ledger.choose(&wanted);
    let Some(store) = choice.chosen else {
        let why = format!("{why}, but {}", choice.why_none);
        return Decision::nothing(id, scheduler, choice.candidates, why);
    };
    let stays = range.descriptor.voters().map(|voter| voter.store);
    let after = stays.filter(|stays| Some(*stays) != lost).chain([store]);
    if !is_safe(ledger, range, after) {
        return Decision::nothing(id, scheduler, choice.candidates, unsafe_because(&why));
    }
    let mut candidates = choice.candidates;
    let summary = match lost.is_none().then(|| growth::plan(ledger, range, store)) {
        None => format!("range {id}: {why}: replaced by store {store}"),
        Some(Growth::Single) => format!("range {id}: {why}: add one on store {store}"),
        Some(Growth::Pair(second)) if ledger.store_has_room(second, Urgency::Repair) => {
            set_verdict(&mut candidates, second, None);
            format!("range {id}: {why}: add two on stores {store} and {second}")
        }
        Some(Growth::Pair(second)) => {
            set_verdict(&mut candidates, store, Some("waits for a second store"));
            let why = format!("{why}, but store {second}, the best second target, is busy");
            return Decision::nothing(id, scheduler, candidates, why);
        }
        Some(Growth::Unsafe(because)) => {
            set_verdict(&mut candidates, store, Some("waits for a second store"));
            return Decision::nothing(id, scheduler, candidates, format!("{why}, but {because}"));
        }
    };
    Decision {
        subject: id,
        scheduler,
        operator: Some(Operator::ChangeReplicas { range: id, add: Some(store), remove: lost }),
        chosen: Some(store),
        candidates,
        summary,
    }
}

/// Overrides why `store` was rejected; `None` marks it as chosen.
fn set_verdict(candidates: &mut [Candidate], store: StoreId, rejected_because: Option<&str>) {
    if let Some(candidate) = candidates.iter_mut().find(|candidate| candidate.store == store) {
        candidate.rejected_because = rejected_because.map(str::to_owned);
    }
}

fn remove(
    ledger: &ReplicaLedger<'_>,
    range: &RangeView,
    scheduler: &'static str,
    worst: ReplicaDescriptor,
    why: String,
) -> Decision {
    let id = range.descriptor.id;
    let after = range.descriptor.voters().map(|voter| voter.store);
    if !is_safe(ledger, range, after.filter(|store| *store != worst.store)) {
        return Decision::nothing(id, scheduler, Vec::new(), unsafe_because(&why));
    }
    if !ledger.store_has_room(worst.store, Urgency::Repair) {
        let why = format!("{why}, but that store has reached its limit of replica changes");
        return Decision::nothing(id, scheduler, Vec::new(), why);
    }
    let others = range.descriptor.replicas.iter().filter(|replica| replica.id != worst.id);
    let stays = |replica: &ReplicaDescriptor| Candidate {
        store: replica.store,
        score: ledger.load(replica.store),
        rejected_because: Some(format!("store {} loses its replica first", worst.store)),
    };
    let mut candidates: Vec<Candidate> = others.map(stays).collect();
    let (store, score) = (worst.store, ledger.load(worst.store));
    candidates.push(Candidate { store, score, rejected_because: None });
    candidates.sort_by_key(|candidate| candidate.store);
    Decision {
        subject: id,
        scheduler,
        operator: Some(Operator::ChangeReplicas { range: id, add: None, remove: Some(store) }),
        chosen: Some(store),
        candidates,
        summary: format!("range {id}: {why}"),
    }
}

fn unsafe_because(why: &str) -> String {
    format!("{why}, but too few of its voters are live for a conf change")
}

fn is_safe(
    ledger: &ReplicaLedger<'_>,
    range: &RangeView,
    after: impl Iterator<Item = StoreId>,
) -> bool {
    let before = range.descriptor.voters().map(|voter| voter.store);
    let responds = |store| ledger.responds(store);
    quorum_is_live(before, responds) && quorum_is_live(after, responds)
}

fn need(ledger: &ReplicaLedger<'_>, range: &RangeView) -> Option<Need> {
    let (wanted, have) = (ledger.voters_wanted(range), range.descriptor.voters().count());
    if have > wanted {
        return Some(Need::TooMany);
    }
    if let Some((voter, why)) = lost_voter(ledger, range) {
        return Some(Need::Replace(voter, why));
    }
    if have < wanted {
        return Some(Need::TooFew);
    }
    if let Some((learner, why)) = lost_learner(ledger, range) {
        return Some(Need::DropLearner(learner, why));
    }
    let stray = non_voters::stray(ledger, range);
    let age_ms = || ledger.view.ranges.unchanged_ms(range);
    let stray = stray.filter(|_| age_ms() >= ledger.policy.stray_learner_ms)?;
    Some(Need::DropLearner(stray, "it was never promoted".to_owned()))
}

pub(crate) fn learners(range: &RangeView) -> impl Iterator<Item = ReplicaDescriptor> {
    range.descriptor.replicas.iter().copied().filter(|it| it.role == ReplicaRole::Learner)
}

/// A learner whose store is lost, and why.
fn lost_learner(
    ledger: &ReplicaLedger<'_>,
    range: &RangeView,
) -> Option<(ReplicaDescriptor, String)> {
    learners(range).find_map(|it| Some((it, format!("its store {}", lost(ledger, it.store)?))))
}

/// The lost voter to replace first, and why it is lost. Voters that are down come before those that still serve.
fn lost_voter(
    ledger: &ReplicaLedger<'_>,
    range: &RangeView,
) -> Option<(ReplicaDescriptor, String)> {
    let voters = range.descriptor.voters();
    let lost = voters.filter_map(|voter| Some((voter, lost(ledger, voter.store)?)));
    lost.min_by_key(|(voter, _)| {
        (ledger.responds(voter.store), ledger.is_live(voter.store), voter.store)
    })
}

/// Why the replicas on this store are lost, if they are.
pub(crate) fn lost(ledger: &ReplicaLedger<'_>, store: StoreId) -> Option<String> {
    let Some(store) = ledger.view.store(store) else {
        return Some("is not in this cluster".to_owned());
    };
    match store.state {
        StoreState::Decommissioning | StoreState::Decommissioned => {
            Some(format!("is {}", store.state.name()))
        }
        _ if store.heartbeat_age_ms > ledger.policy.repair_after_ms => {
            Some(format!("has been down for {}", seconds(store.heartbeat_age_ms)))
        }
        _ => None,
    }
}

/// Explains why a range needs no repair now.
fn healthy(ledger: &ReplicaLedger<'_>, range: &RangeView) -> String {
    let voters = range.descriptor.voters();
    let silent = voters.filter_map(|voter| ledger.view.store(voter.store));
    let silent = silent.filter(|store| !store.is_live(ledger.policy)).map(|store| {
        format!(
            "store {} has been down for {}, its replica is replaced after {}",
            store.id,
            seconds(store.heartbeat_age_ms),
            seconds(ledger.policy.repair_after_ms)
        )
    });
    let mut notes: Vec<String> = silent.collect();
    if non_voters::stray(ledger, range).is_some() {
        notes.push("a learner is waiting for promotion".to_owned());
    }
    if notes.is_empty() {
        return format!("it has its {} replicas", ledger.voters_wanted(range));
    }
    notes.join("; ")
}
