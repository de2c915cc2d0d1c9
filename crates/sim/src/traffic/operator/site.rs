//! The machines of a run with an operator. The operator says what each should do, and the simulator makes it so. In
//! return, the simulator notes what it observes inside the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cribwork_types::{RangeDescriptor, RangeId, StoreId};

/// Most machines that a run ever has.
pub(crate) const MACHINES_MAX: usize = 20;

/// How far the operator has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// It gives random commands, and faults occur.
    #[default]
    Commands,
    /// The faults have ended, apart from those of the machines' duties.
    Review,
    /// It has removed everything, and the simulator looks for residue.
    Audit,
    Done,
}

/// What a machine's supervisor does with the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Duty {
    #[default]
    Running,
    /// The node was stopped as by SIGTERM.
    Stopped,
    Killed,
    /// The node is killed a few seconds after each start, and started again.
    Looping,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Machine {
    pub(crate) duty: Duty,
    /// Another program has filled its disk.
    pub(crate) is_full: bool,
    /// Its store is decommissioned, and the machine never starts again.
    pub(crate) is_removed: bool,
    /// Observed: its store, once it has joined.
    pub(crate) store: Option<StoreId>,
}

/// The newest state of a range on any node.
#[derive(Clone, Debug)]
pub(crate) struct ObservedRange {
    pub(crate) descriptor: Arc<RangeDescriptor>,
    /// The voter sets of its descriptor, and of the conf changes that running nodes have yet to apply.
    pub(crate) voter_sets: Vec<BTreeSet<StoreId>>,
    /// The store that has led it last.
    pub(crate) leader: Option<StoreId>,
}

/// Whether `stores` include a majority of each voter set.
pub(crate) fn has_quorum(voter_sets: &[BTreeSet<StoreId>], stores: &BTreeSet<StoreId>) -> bool {
    voter_sets.iter().all(|voters| voters.intersection(stores).count() > voters.len() / 2)
}

#[derive(Default)]
pub(crate) struct Site {
    pub(crate) stage: Stage,
    /// In the order of the hosts. The operator adds one to make a node join.
    pub(crate) machines: Vec<Machine>,
    /// Observed: all ranges, and the placement group.
    pub(crate) ranges: BTreeMap<RangeId, ObservedRange>,
    /// Observed: how often a range has changed its bounds, members or leader, and the last such change.
    pub(crate) changes: u64,
    pub(crate) last_change: String,
    /// How often the simulator has observed the ranges.
    pub(crate) observations: u64,
    /// Observed: what is left of removed things. `None` before the first audit.
    pub(crate) residue: Option<Vec<String>>,
}

impl Site {
    pub(crate) fn new(nodes: usize) -> Self {
        Self { machines: vec![Machine::default(); nodes], ..Self::default() }
    }

    /// The indexes of the machines that are not removed and for which `is` holds.
    pub(super) fn select(&self, is: impl Fn(&Machine) -> bool) -> Vec<usize> {
        let kept = self.machines.iter().enumerate().filter(|(_, it)| !it.is_removed && is(it));
        kept.map(|(at, _)| at).collect()
    }

    /// The stores of those machines.
    pub(crate) fn stores(&self, is: impl Fn(&Machine) -> bool) -> BTreeSet<StoreId> {
        self.select(is).into_iter().filter_map(|at| self.machines[at].store).collect()
    }

    pub(super) fn running(&self) -> BTreeSet<StoreId> {
        self.stores(|machine| machine.duty == Duty::Running)
    }

    /// Whether every range has a quorum on `stores`.
    pub(super) fn is_served_by(&self, stores: &BTreeSet<StoreId>) -> bool {
        self.ranges.values().all(|range| has_quorum(&range.voter_sets, stores))
    }

    /// Adds a machine, and returns its index. `None` if there are no more.
    pub(super) fn add_machine(&mut self) -> Option<usize> {
        let at = Some(self.machines.len()).filter(|count| *count < MACHINES_MAX)?;
        self.machines.push(Machine::default());
        Some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_is_a_majority_of_every_voter_set() {
        let set = |ids: &[u64]| ids.iter().copied().map(StoreId).collect::<BTreeSet<_>>();
        let joint = [set(&[1, 2, 3]), set(&[1, 2, 4])];
        assert!(has_quorum(&joint, &set(&[1, 2])));
        assert!(has_quorum(&joint, &set(&[1, 3, 4])));
        assert!(!has_quorum(&joint, &set(&[1, 3])));
        assert!(!has_quorum(&[set(&[1, 2, 3, 4])], &set(&[1, 2])));
    }
}
