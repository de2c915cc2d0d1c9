//! Observes the members and leaders of all ranges for the operator, and runs the checker `no-harm`: no conf change
//! takes the quorum from a range that has one.
//!
//! A conf change takes effect once it is in a log. One that leaves no quorum never commits, so the checker reads the
//! unapplied entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cribwork_multiraft::unapplied_voters;
use cribwork_types::{RangeDescriptor, RangeId, ReplicaRole, StoreId};

use crate::cluster::Cluster;
use crate::traffic::operator::{ObservedRange, Site, has_quorum};

/// Interval between two observations.
const PERIOD: Duration = Duration::from_millis(100);
/// A leader cannot know of a node that has died within this time before its conf change is observed.
const UNNOTICED_MAX: Duration = Duration::from_millis(250);

type VoterSets = Vec<BTreeSet<StoreId>>;

#[derive(Default)]
pub(crate) struct MemberChecker {
    next: Duration,
    /// When each store was last seen running.
    last_up: BTreeMap<StoreId, Duration>,
    /// The unapplied conf changes that have been checked, with the `conf_ver` that they follow.
    checked: BTreeSet<(RangeId, u64, VoterSets)>,
}

impl MemberChecker {
    /// Returns the harmful conf changes that have appeared since the last observation.
    pub(crate) fn step(&mut self, cluster: &mut Cluster<'_>, site: &mut Site) -> Vec<String> {
        let now = cluster.now();
        let mut up = BTreeSet::new();
        for (at, machine) in site.machines.iter().enumerate() {
            if let Some(store) = machine.store.filter(|_| cluster.is_up(at)) {
                self.last_up.insert(store, now);
                up.insert(store);
            }
        }
        if now < self.next {
            return Vec::new();
        }
        self.next = now + PERIOD;
        observe(cluster, site);
        let recent = self.last_up.iter().filter(|(_, at)| now <= **at + UNNOTICED_MAX);
        let recent: BTreeSet<StoreId> = recent.map(|(store, _)| *store).collect();
        let mut harms = Vec::new();
        for (descriptor, next) in unapplied_changes(cluster) {
            let id = descriptor.id;
            let is_current =
                |range: &&mut ObservedRange| range.descriptor.epoch == descriptor.epoch;
            let Some(range) = site.ranges.get_mut(&id).filter(is_current) else { continue };
            range.voter_sets.extend(next.iter().cloned());
            let before = voter_sets(&descriptor);
            let is_new = self.checked.insert((id, descriptor.epoch.conf_ver, next.clone()));
            if is_new && has_quorum(&before, &up) && !has_quorum(&next, &recent) {
                harms.push(format!(
                    "{now:?}: range {id} changes its voters from {before:?} to {next:?}, while only {up:?} run"
                ));
            }
        }
        harms
    }
}

/// Both voter sets of a descriptor. They are equal unless it is joint.
fn voter_sets(descriptor: &RangeDescriptor) -> VoterSets {
    let without = |role| {
        descriptor.voters().filter(|voter| voter.role != role).map(|voter| voter.store).collect()
    };
    vec![without(ReplicaRole::Incoming), without(ReplicaRole::Outgoing)]
}

/// The conf changes in the logs of the running nodes, each with the descriptor of its replica.
fn unapplied_changes(cluster: &Cluster<'_>) -> Vec<(Arc<RangeDescriptor>, VoterSets)> {
    let mut changes = Vec::new();
    for host in &cluster.hosts {
        let Some(multi) = host.multi() else { continue };
        let snapshot = host.disk.engine().snapshot();
        for replica in multi.replicas().iter().filter(|replica| replica.is_initialised()) {
            // The checker `log` reports a log that cannot be read.
            let next = unapplied_voters(&*snapshot, replica.range_id()).unwrap_or_default();
            if !next.is_empty() {
                changes.push((replica.descriptor(), next));
            }
        }
    }
    changes
}

/// Notes the newest descriptor and the leader of each range.
fn observe(cluster: &Cluster<'_>, site: &mut Site) {
    let mut ranges = site.ranges.clone();
    for host in &cluster.hosts {
        let Some(multi) = host.multi() else { continue };
        for replica in multi.replicas().iter().filter(|replica| replica.is_initialised()) {
            let descriptor = replica.descriptor();
            let range = ranges.entry(descriptor.id).or_insert_with(|| ObservedRange {
                descriptor: descriptor.clone(),
                voter_sets: Vec::new(),
                leader: None,
            });
            let order = |it: &RangeDescriptor| (it.epoch.version, it.epoch.conf_ver);
            if order(&descriptor) > order(&range.descriptor) {
                range.descriptor = descriptor;
            }
            if replica.leader().is_self {
                range.leader = host.store();
            }
        }
    }
    let all: Vec<_> = ranges.values().map(|range| range.descriptor.clone()).collect();
    ranges.retain(|_, range| !all.iter().any(|other| has_absorbed(other, &range.descriptor)));
    for (id, range) in &mut ranges {
        range.voter_sets = voter_sets(&range.descriptor);
        let state = |it: &ObservedRange| (it.descriptor.epoch, it.leader);
        let before = site.ranges.get(id).map(state);
        if before != Some(state(range)) {
            site.changes += 1;
            site.last_change = format!("range {id} from {before:?} to {:?}", state(range));
        }
    }
    site.ranges = ranges;
    site.observations += 1;
}

/// Whether `old` has been merged into `new`.
fn has_absorbed(new: &RangeDescriptor, old: &RangeDescriptor) -> bool {
    ![new.id, old.id].contains(&RangeId::PLACEMENT)
        && new.epoch.version > old.epoch.version
        && new.span.contains(&old.span.start)
}
