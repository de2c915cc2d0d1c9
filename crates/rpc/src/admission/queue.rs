//! The order in which a lane's waiting requests start. Pure.
//!
//! Flows get equal shares by cost, through self-clocked fair queueing. A flow serves its oldest request first, until
//! that one has waited long. It then serves the newest: under overload some requests must fail, and the oldest are those
//! whose callers give up before the work is done.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cribwork_types::mutant;

/// Background work gets the share of another flow divided by this.
const BACKGROUND_DIVISOR: usize = 8;

/// A sender's requests of one kind share a flow, so that its short requests do not wait behind its long ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FlowId {
    pub(super) sender: u64,
    pub(super) is_large: bool,
    pub(super) is_background: bool,
}

impl FlowId {
    /// The virtual time that a request of `cost` takes.
    fn time_of(self, cost: usize) -> u64 {
        (if self.is_background { cost * BACKGROUND_DIVISOR } else { cost }) as u64
    }
}

/// A place in a queue.
pub(super) type Ticket = (FlowId, u64);

pub(super) struct Waiter<T> {
    pub(super) cost: usize,
    /// From then on, newer requests of its flow go first.
    pub(super) stale_at: Duration,
    pub(super) payload: T,
}

struct Flow<T> {
    /// The virtual time of its next turn.
    turn: u64,
    /// Oldest first, and never empty.
    waiters: BTreeMap<u64, Waiter<T>>,
}

pub(super) struct FairQueue<T> {
    flows: BTreeMap<FlowId, Flow<T>>,
    turns: BTreeSet<(u64, FlowId)>,
    virtual_time: u64,
    last_number: u64,
    len: usize,
}

impl<T> FairQueue<T> {
    pub(super) fn new() -> Self {
        let (flows, turns) = Default::default();
        Self { flows, turns, virtual_time: 0, last_number: 0, len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn has_waiters(&self, flow: FlowId) -> bool {
        self.flows.contains_key(&flow)
    }

    pub(super) fn push(&mut self, id: FlowId, waiter: Waiter<T>) -> Ticket {
        let flow = self.flows.entry(id).or_insert_with(|| {
            let turn = self.virtual_time + id.time_of(waiter.cost);
            self.turns.insert((turn, id));
            Flow { turn, waiters: BTreeMap::new() }
        });
        self.last_number += 1;
        self.len += 1;
        flow.waiters.insert(self.last_number, waiter);
        (id, self.last_number)
    }

    /// Returns `None` if the request has left the queue already.
    pub(super) fn remove(&mut self, (id, number): Ticket) -> Option<Waiter<T>> {
        let flow = self.flows.get_mut(&id)?;
        let waiter = flow.waiters.remove(&number)?;
        self.len -= 1;
        if flow.waiters.is_empty() {
            self.turns.remove(&(flow.turn, id));
            self.flows.remove(&id);
        }
        Some(waiter)
    }

    /// Takes the request that starts next.
    pub(super) fn pop(&mut self, now: Duration) -> Option<Waiter<T>> {
        let (turn, id) = self.turns.pop_first()?;
        self.virtual_time = turn;
        let flow = self.flows.get_mut(&id)?;
        let (number, waiter) = match flow.waiters.first_key_value()? {
            (_, oldest) if now >= oldest.stale_at && !mutant!("overload-serves-oldest") => {
                flow.waiters.last_key_value()?
            }
            oldest => oldest,
        };
        let ticket = (id, *number);
        flow.turn = turn + id.time_of(waiter.cost);
        self.turns.insert((flow.turn, id));
        self.remove(ticket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALE: Duration = Duration::from_secs(1);

    fn push(queue: &mut FairQueue<u64>, sender: u64, cost: usize, payload: u64) -> Ticket {
        let flow = FlowId { sender, is_large: false, is_background: sender == 0 };
        queue.push(flow, Waiter { cost, stale_at: STALE, payload })
    }

    #[test]
    fn flows_share_by_cost_and_background_work_gets_an_eighth() {
        let mut queue = FairQueue::new();
        for (sender, cost) in [(0, 1), (1, 1), (2, 4)] {
            (0..1000).for_each(|_| _ = push(&mut queue, sender, cost, sender));
        }
        let mut served = [0; 3];
        (0..110).for_each(|_| served[queue.pop(Duration::ZERO).unwrap().payload as usize] += 1);
        assert_eq!(served, [10, 80, 20]);
        push(&mut queue, 3, 1, 3);
        assert!((0..2).any(|_| queue.pop(Duration::ZERO).unwrap().payload == 3));
    }

    #[test]
    fn the_newest_request_goes_first_once_the_oldest_has_waited_long() {
        let mut queue = FairQueue::new();
        let tickets = [1, 2, 3, 4].map(|number| push(&mut queue, 1, 1, number));
        assert_eq!(queue.pop(Duration::ZERO).unwrap().payload, 1);
        assert_eq!(queue.pop(STALE).unwrap().payload, 4, "served a caller that will give up");
        assert_eq!(tickets.map(|it| queue.remove(it).is_some()), [false, true, true, false]);
        assert!(queue.pop(STALE).is_none() && queue.len() == 0 && queue.turns.is_empty());
    }
}
