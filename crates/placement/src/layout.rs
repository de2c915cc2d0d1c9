//! Layouts. A large cluster has far fewer layouts than ranges, and most questions about a range's placement depend only
//! on its layout. So the directory and the schedulers answer them once for each layout.

use cribwork_types::{RangeDescriptor, ReplicaDescriptor, ReplicaRole, StoreId};

use crate::rules::Rules;

/// Which stores hold a range's replicas, in which roles, which of them leads, and which rule applies.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Layout {
    voters: Vec<StoreId>,
    /// The voters of only the new, and of only the old half of a joint configuration.
    incoming: Vec<StoreId>,
    outgoing: Vec<StoreId>,
    learners: Vec<StoreId>,
    leader: Option<StoreId>,
    rule: Option<usize>,
}

impl Layout {
    /// The layout of a range with this leader, under no rule.
    pub fn of(range: &RangeDescriptor, leader: Option<ReplicaDescriptor>) -> Self {
        let stores = |wanted: fn(ReplicaRole) -> bool| {
            let members = range.replicas.iter().filter(|member| wanted(member.role));
            let mut stores: Vec<StoreId> = members.map(|member| member.store).collect();
            stores.sort_unstable();
            stores
        };
        Self {
            voters: stores(ReplicaRole::votes),
            incoming: stores(|role| role == ReplicaRole::Incoming),
            outgoing: stores(|role| role == ReplicaRole::Outgoing),
            learners: stores(|role| role == ReplicaRole::Learner),
            leader: leader.map(|leader| leader.store),
            rule: None,
        }
    }

    /// As [`Self::of`], under `rules`.
    pub fn under(
        rules: &Rules,
        range: &RangeDescriptor,
        leader: Option<ReplicaDescriptor>,
    ) -> Self {
        Self { rule: rules.index_of(range), ..Self::of(range, leader) }
    }

    /// The index of its rule.
    pub fn rule(&self) -> Option<usize> {
        self.rule
    }

    /// The stores with a learner, ordered by id.
    pub fn learners(&self) -> &[StoreId] {
        &self.learners
    }

    /// The stores with a voter, ordered by id.
    pub fn voters(&self) -> &[StoreId] {
        &self.voters
    }

    /// The voters of the old and of the new configuration. They differ only during a conf change.
    pub fn configurations(&self) -> [Vec<StoreId>; 2] {
        [&self.incoming, &self.outgoing]
            .map(|absent| self.voters.iter().copied().filter(|it| !absent.contains(it)).collect())
    }

    /// The leader's store, if it is known.
    pub fn leader(&self) -> Option<StoreId> {
        self.leader
    }

    /// True if `store` holds a replica in any role.
    pub fn includes(&self, store: StoreId) -> bool {
        self.voters.contains(&store) || self.learners.contains(&store)
    }

    pub(crate) fn has_learner(&self) -> bool {
        !self.learners.is_empty()
    }

    pub(crate) fn is_joint(&self) -> bool {
        !self.incoming.is_empty() || !self.outgoing.is_empty()
    }
}
