//! The wait-for graph of the deadlock detector.
//!
//! Every lock wait in the cluster is recorded here when it starts and when it ends. A wait is an edge from the waiting
//! transaction to the lock's holder. It closes a cycle if the holder already waits for the waiter, directly or
//! indirectly. The victim is the youngest transaction in the cycle, because it has probably done the least work. Its
//! wait is removed, whether or not it is the one that just started.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use cribwork_types::Timestamp;

/// Maximum number of tracked waits. A deadlock among untracked waits is ended by their timeouts.
const WAITS_MAX: usize = 16 * 1024;
/// Maximum number of transactions visited in the search for one cycle.
const VISITED_MAX: usize = 4096;

/// One transaction waits for another. Transactions are identified by their start timestamps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The waiting transaction.
    pub waiter: Timestamp,
    /// The transaction that holds the lock.
    pub holder: Timestamp,
    /// The locked key, not encoded.
    pub key: Bytes,
}

/// Identifies a wait. The ids of younger transactions' waits are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaitId {
    waiter: Timestamp,
    /// Distinguishes the waits of one transaction.
    number: u64,
}

/// The victim of a deadlock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadlockVictim {
    /// The victim's wait, which has been removed from the graph.
    pub id: WaitId,
    /// The waits that lead from its holder back to its waiter.
    pub cycle: Vec<Wait>,
}

/// The wait-for graph of a cluster.
#[derive(Debug, Default)]
pub struct WaitGraph {
    /// By waiter.
    waits: BTreeMap<Timestamp, Vec<(WaitId, Wait)>>,
    count: usize,
    last_number: u64,
}

impl WaitGraph {
    /// Adds `wait`, which lasts until [`WaitGraph::end`] or until it is chosen as a victim. Returns its id and one
    /// victim for each cycle that it closes, possibly itself. Returns `None` if the graph is full, or a transaction
    /// waits for itself.
    pub fn begin(&mut self, wait: Wait) -> Option<(WaitId, Vec<DeadlockVictim>)> {
        if self.count >= WAITS_MAX || wait.waiter == wait.holder {
            return None;
        }
        self.last_number += 1;
        let id = WaitId { waiter: wait.waiter, number: self.last_number };
        self.waits.entry(wait.waiter).or_default().push((id, wait.clone()));
        self.count += 1;
        let mut victims: Vec<DeadlockVictim> = Vec::new();
        while victims.last().is_none_or(|last| last.id != id) {
            let mut cycle = self.path(&wait);
            if cycle.is_empty() {
                break;
            }
            cycle.push((id, wait.clone()));
            let youngest = (0..cycle.len()).max_by_key(|at| cycle[*at].0).unwrap_or_default();
            cycle.rotate_left(youngest);
            let (id, _) = cycle.remove(0);
            self.end(id);
            let cycle = cycle.into_iter().map(|(_, wait)| wait).collect();
            victims.push(DeadlockVictim { id, cycle });
        }
        Some((id, victims))
    }

    /// Removes a wait. It may already have been removed as a victim.
    pub fn end(&mut self, id: WaitId) {
        let Some(waits) = self.waits.get_mut(&id.waiter) else { return };
        let before = waits.len();
        waits.retain(|(known, _)| *known != id);
        self.count -= before - waits.len();
        if waits.is_empty() {
            self.waits.remove(&id.waiter);
        }
    }

    /// The shortest chain of waits from the holder of `wait` to its waiter; empty if there is none.
    fn path(&self, wait: &Wait) -> Vec<(WaitId, Wait)> {
        // For each visited transaction, the wait through which it was reached.
        let mut by: BTreeMap<Timestamp, &(WaitId, Wait)> = BTreeMap::new();
        let mut queue = VecDeque::from([wait.holder]);
        while let Some(from) = queue.pop_front().filter(|_| !by.contains_key(&wait.waiter)) {
            for step in self.waits.get(&from).into_iter().flatten() {
                let holder = step.1.holder;
                let known = holder == wait.holder || by.contains_key(&holder);
                if !known && by.len() < VISITED_MAX {
                    by.insert(holder, step);
                    queue.push_back(holder);
                }
            }
        }
        let mut chain = Vec::new();
        let mut last = by.get(&wait.waiter);
        while let Some(step) = last {
            chain.push((*step).clone());
            last = by.get(&step.1.waiter);
        }
        chain.reverse();
        chain
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn wait(waiter: u64, holder: u64) -> Wait {
        let key = Bytes::from(format!("{waiter}/{holder}"));
        Wait { waiter: Timestamp(waiter), holder: Timestamp(holder), key }
    }

    fn begin(graph: &mut WaitGraph, waiter: u64, holder: u64) -> (WaitId, Vec<DeadlockVictim>) {
        graph.begin(wait(waiter, holder)).unwrap()
    }

    /// A wait that closes no cycle.
    fn begin_without_cycle(graph: &mut WaitGraph, waiter: u64, holder: u64) -> WaitId {
        let (id, victims) = begin(graph, waiter, holder);
        assert_eq!(victims, [], "{waiter} waits for {holder}");
        id
    }

    #[test]
    fn the_younger_of_two_is_the_victim_in_either_order() {
        let mut graph = WaitGraph::default();
        let older = begin_without_cycle(&mut graph, 1, 2);
        let (younger, victims) = begin(&mut graph, 2, 1);
        assert_eq!(victims, [DeadlockVictim { id: younger, cycle: vec![wait(1, 2)] }]);
        graph.end(older);
        let younger = begin_without_cycle(&mut graph, 2, 1);
        let (_, victims) = begin(&mut graph, 1, 2);
        assert_eq!(victims, [DeadlockVictim { id: younger, cycle: vec![wait(1, 2)] }]);
        // The other wait remains.
        assert_eq!(graph.count, 1);
        assert_eq!(begin(&mut graph, 2, 1).1.len(), 1);
    }

    #[test]
    fn of_three_the_youngest_learns_the_others_in_their_order() {
        for last in 0..3 {
            let mut graph = WaitGraph::default();
            let mut waits = [(1, 9), (9, 2), (2, 1)];
            waits.rotate_left(last);
            // Unrelated waits lead into and out of the cycle.
            begin_without_cycle(&mut graph, 20, 9);
            begin_without_cycle(&mut graph, 2, 30);
            let ids = [waits[0], waits[1]]
                .map(|(from, to)| (from, begin_without_cycle(&mut graph, from, to)));
            let (id, victims) = begin(&mut graph, waits[2].0, waits[2].1);
            let youngest = ids.into_iter().chain([(waits[2].0, id)]).find(|(from, _)| *from == 9);
            let cycle = vec![wait(2, 1), wait(1, 9)];
            assert_eq!(victims, [DeadlockVictim { id: youngest.unwrap().1, cycle }]);
        }
    }

    #[test]
    fn one_wait_may_close_several_cycles() {
        let mut graph = WaitGraph::default();
        let (first, second) =
            (begin_without_cycle(&mut graph, 5, 1), begin_without_cycle(&mut graph, 6, 1));
        begin_without_cycle(&mut graph, 2, 5);
        begin_without_cycle(&mut graph, 2, 6);
        let (_, victims) = begin(&mut graph, 1, 2);
        let mut ids: Vec<WaitId> = victims.iter().map(|it| it.id).collect();
        ids.sort_unstable();
        assert_eq!(ids, [first, second]);
    }

    #[test]
    fn an_ended_wait_closes_no_cycle() {
        let mut graph = WaitGraph::default();
        let (one, other) =
            (begin_without_cycle(&mut graph, 1, 2), begin_without_cycle(&mut graph, 1, 2));
        graph.end(one);
        let (id, victims) = begin(&mut graph, 2, 1);
        assert_eq!(victims.len(), 1, "another wait for the same key remains");
        graph.end(other);
        // A victim also reports the end of its wait.
        graph.end(id);
        assert_eq!((graph.count, graph.waits.len()), (0, 0));
        begin_without_cycle(&mut graph, 2, 1);
    }

    #[test]
    fn it_stays_bounded() {
        let mut graph = WaitGraph::default();
        let first = begin_without_cycle(&mut graph, 0, 1);
        for number in 1..WAITS_MAX as u64 {
            begin_without_cycle(&mut graph, number, number + 1);
        }
        assert_eq!(graph.begin(wait(1, 0)), None);
        graph.end(first);
        begin_without_cycle(&mut graph, 1, 0);
    }

    /// True if `from` waits for `to`, directly or indirectly.
    fn reaches(waits: &BTreeMap<WaitId, (u64, u64)>, from: u64, to: u64) -> bool {
        let (mut known, mut queue) = (vec![from], vec![from]);
        while let Some(next) = queue.pop() {
            for (_, holder) in waits.values().filter(|(waiter, _)| *waiter == next) {
                if !known.contains(holder) {
                    known.push(*holder);
                    queue.push(*holder);
                }
            }
        }
        from != to && known.contains(&to)
    }

    proptest! {
        #[test]
        fn remaining_waits_never_form_a_cycle(
            steps in proptest::collection::vec((0u64..12, 0u64..12, any::<bool>()), 1..80),
        ) {
            let mut graph = WaitGraph::default();
            let mut waits = BTreeMap::new();
            for (waiter, holder, ends) in steps.into_iter().filter(|(from, to, _)| from != to) {
                if ends && let Some((id, _)) = waits.pop_first() {
                    graph.end(id);
                }
                let closes = reaches(&waits, holder, waiter);
                let (id, victims) = begin(&mut graph, waiter, holder);
                waits.insert(id, (waiter, holder));
                prop_assert_eq!(closes, !victims.is_empty());
                for DeadlockVictim { id, cycle } in victims {
                    let (waiter, holder) = waits.remove(&id).unwrap();
                    prop_assert_eq!(cycle[0].waiter.get(), holder);
                    prop_assert_eq!(cycle.last().unwrap().holder.get(), waiter);
                    prop_assert!(cycle.windows(2).all(|two| two[0].holder == two[1].waiter));
                    prop_assert!(cycle.iter().all(|wait| wait.waiter.get() < waiter), "the youngest");
                }
                prop_assert!(!reaches(&waits, holder, waiter) || !waits.contains_key(&id));
                prop_assert_eq!(graph.count, waits.len());
            }
        }
    }
}
