//! How a Raft membership maps to the replicas and roles of a range descriptor.

use cribwork_types::mutant;
use cribwork_types::{RangeDescriptor, ReplicaDescriptor, ReplicaId, ReplicaRole};

use crate::format::records::Members;

/// The role of a member in `members`.
pub(crate) fn role(members: &Members, id: ReplicaId) -> ReplicaRole {
    let in_set = |at: usize| members.voter_sets.get(at).is_some_and(|set| set.contains(&id));
    let last = members.voter_sets.len().saturating_sub(1);
    match (in_set(0), in_set(last)) {
        (true, true) => ReplicaRole::Voter,
        (false, true) => ReplicaRole::Incoming,
        (true, false) => ReplicaRole::Outgoing,
        (false, false) => ReplicaRole::Learner,
    }
}

/// Returns `old` updated to `members`. Existing replicas keep their order, and new ones follow, sorted by id.
pub(crate) fn with_members(old: &RangeDescriptor, members: &Members) -> RangeDescriptor {
    let stays = |replica: &ReplicaDescriptor| members.stores.contains_key(&replica.id);
    let mut ids: Vec<ReplicaId> =
        old.replicas.iter().filter(|it| stays(it)).map(|replica| replica.id).collect();
    ids.extend(members.stores.keys().filter(|id| old.replica(**id).is_none()));
    let replica = |id: ReplicaId| {
        let store = members.stores.get(&id).copied()?;
        Some(ReplicaDescriptor { id, store, role: role(members, id) })
    };
    let mut new = old.clone();
    new.epoch.conf_ver += u64::from(!mutant!("conf-ver-unchanged"));
    new.replicas = ids.into_iter().filter_map(replica).collect();
    new
}

#[cfg(test)]
mod tests {
    use cribwork_types::{KeyRange, RangeEpoch, RangeId, StoreId};

    use super::*;

    fn members(sets: &[&[u64]], all: &[u64]) -> Members {
        Members {
            voter_sets: sets
                .iter()
                .map(|set| set.iter().copied().map(ReplicaId).collect())
                .collect(),
            stores: all.iter().map(|id| (ReplicaId(*id), StoreId(*id))).collect(),
        }
    }

    fn shown(descriptor: &RangeDescriptor) -> String {
        let one = |it: &ReplicaDescriptor| format!("{}{}", it.id.get(), &it.role.name()[..1]);
        descriptor.replicas.iter().map(one).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_descriptor_follows_its_members() {
        let start = RangeDescriptor {
            id: RangeId(1),
            span: KeyRange::all(),
            epoch: RangeEpoch::INITIAL,
            replicas: Vec::new(),
        };
        let three = with_members(&start, &members(&[&[1, 2, 3]], &[1, 2, 3]));
        assert_eq!(shown(&three), "1v 2v 3v");
        let learner = with_members(&three, &members(&[&[1, 2, 3]], &[1, 2, 3, 4]));
        assert_eq!(shown(&learner), "1v 2v 3v 4l");
        let joint = with_members(&learner, &members(&[&[1, 2, 3], &[2, 3, 4]], &[1, 2, 3, 4]));
        assert_eq!(shown(&joint), "1o 2v 3v 4i");
        assert!(joint.is_joint());
        let done = with_members(&joint, &members(&[&[2, 3, 4]], &[2, 3, 4]));
        assert_eq!((shown(&done), done.epoch.conf_ver), ("2v 3v 4v".to_owned(), 5));
        assert!(!done.is_joint());
    }
}
