//! Handles a replica that failed a consistency check: it loses leadership, and is removed and re-replicated.
//!
//! The replica is removed first, and the repair scheduler then creates a new one from the others. In the opposite
//! order, it could win an election in the meantime and spread its corruption. The range is one voter short for a while,
//! so only one range is handled at a time, and only while no range needs repair.

use cribwork_types::{RangeId, ReplicaDescriptor, ReplicaId};

use crate::schedulers::repair;
use crate::schedulers::replica_ledger::{ReplicaLedger, Urgency};
use crate::{Decision, IndexedView, Operator, PlacementPolicy, StoreView};

/// The name of the scheduler that replaces inconsistent replicas.
pub const HEAL: &str = "heal";

/// The result of a consistency check in which one replica's checksum differs from the others' at the same log index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InconsistentReplica {
    /// The range.
    pub range: RangeId,
    /// The inconsistent replica.
    pub replica: ReplicaDescriptor,
    /// The replicas that agree with each other. They are a majority of the voters.
    pub agreeing: Vec<ReplicaId>,
    /// The log index at which the checksums were computed.
    pub index: u64,
}

impl IndexedView {
    /// See [`replace_inconsistent`](crate::replace_inconsistent).
    pub fn replace_inconsistent(
        &self,
        policy: &PlacementPolicy,
        found: &InconsistentReplica,
        replaces: bool,
    ) -> Decision {
        let (id, from) = (found.range, found.replica.store);
        let differs =
            format!("the replica on store {from} is inconsistent at index {}", found.index);
        let nothing =
            |why: &str| Decision::nothing(id, HEAL, Vec::new(), format_args!("{differs}: {why}"));
        let Some(range) = self.range(id) else {
            return nothing("the range no longer exists");
        };
        if range.descriptor.replica(found.replica.id).is_none() {
            return nothing("it has been removed");
        }
        let ledger = ReplicaLedger::new(self, policy);
        if let Some(why) = ledger.blocked(range) {
            return nothing(&why);
        }
        let agrees = |voter: &ReplicaDescriptor| found.agreeing.contains(&voter.id);
        let sound: Vec<ReplicaDescriptor> = range
            .descriptor
            .voters()
            .filter(agrees)
            .filter(|it| ledger.is_live(it.store))
            .collect();
        let decide = |operator, chosen, what: &str| Decision {
            subject: id,
            scheduler: HEAL,
            operator: Some(operator),
            chosen: Some(chosen),
            candidates: Vec::new(),
            summary: format!("range {id}: {differs}: {what}"),
        };
        if range.leader.is_some_and(|leader| leader.id == found.replica.id) {
            let stores = sound.iter().filter_map(|voter| self.store(voter.store));
            let ready = stores.filter(|store| store.may_lead(policy));
            // A store that would evict the leader again comes last.
            let rank = |store: &&StoreView| (!store.keeps_leaders(policy), store.leaders, store.id);
            return match ready.min_by_key(rank).map(|store| store.id) {
                Some(to) => {
                    let operator = Operator::TransferLeader { range: id, from, to };
                    decide(operator, to, &format!("transfer leadership to store {to}"))
                }
                None => nothing("it is the leader, and no other replica can take over"),
            };
        }
        if !replaces {
            return nothing(
                "it stays, because replace_differing is off or another replacement comes first",
            );
        }
        if sound.len() <= range.descriptor.voters().count() / 2 {
            return nothing("too few of the consistent replicas are live");
        }
        if !range.leader.is_some_and(|leader| agrees(&leader)) {
            return nothing("the leader was not part of the consistency check");
        }
        if !ledger.has_room(Urgency::Repair) || !repair::all_are_healthy(&ledger) {
            return nothing("repairs come first");
        }
        let operator = Operator::ChangeReplicas { range: id, add: None, remove: Some(from) };
        decide(operator, from, "remove it and re-replicate the range")
    }
}
