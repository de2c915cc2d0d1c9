//! Queues for the calls of one client that lock the same key.
//!
//! A key passes to one transaction at a time, so a few calls keep it busy, and more would only add requests and locks.
//! Each call queues for one key and holds nothing while it waits, so these queues cause no deadlock. A call's time
//! limit bounds its wait.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::{Runtime, RuntimeExt};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Most calls of one queue that run at once.
pub(crate) const RUNNING_MAX: usize = 16;

/// Behind this many running calls, a call spends most of its time waiting for the key.
const WAITS_BEHIND: usize = 4;

/// When a call has used half of its time, and a number that orders the calls of one instant.
type Position = (Duration, u64);

#[derive(Default)]
struct Queue {
    /// The calls that name the key, in whichever queue.
    named: usize,
    running: usize,
    waiting: BTreeMap<Position, oneshot::Sender<()>>,
    arrivals: u64,
}

/// The queues of the keys that calls in progress name.
#[derive(Default)]
pub(crate) struct KeyQueues(Mutex<HashMap<Bytes, Queue>>);

/// A call's place. Dropping it leaves the queue, or lets the next call run.
pub(crate) struct Turn<'q> {
    queues: &'q KeyQueues,
    runtime: &'q dyn Runtime,
    keys: Vec<Bytes>,
    /// The key for which it queues.
    busiest: Bytes,
    position: Position,
    /// The calls that were running when it arrived.
    ahead: usize,
}

impl Queue {
    /// Passes a turn on, in order, to a call that has half of its time left, or else to the last one that had.
    fn pass_on(&mut self, now: Duration) {
        let in_time = self.waiting.range((now, 0)..).next();
        let next = in_time.or(self.waiting.last_key_value()).map(|(position, _)| *position);
        match next.and_then(|position| self.waiting.remove(&position)) {
            // If the call has just left, its `Turn` passes the turn on.
            Some(waiter) => waiter.send(()).unwrap_or_default(),
            None => self.running -= 1,
        }
    }
}

impl KeyQueues {
    /// Queues a call for the one of its `keys` that most calls name. `None` if its turn does not come within `limit`.
    /// It calls `on_wait` first if several others have that key.
    pub(crate) async fn enter<'q>(
        &'q self,
        runtime: &'q dyn Runtime,
        keys: Vec<Bytes>,
        limit: Duration,
        on_wait: impl FnOnce(),
    ) -> Option<Turn<'q>> {
        let (turn, woken) = self.join(runtime, keys, limit);
        if turn.ahead >= WAITS_BEHIND {
            on_wait();
        }
        if let Some(woken) = woken {
            runtime.timeout(limit, woken).await.ok()?.ok()?;
        }
        Some(turn)
    }

    /// Returns the call's place and, unless it may run at once, what wakes it.
    fn join<'q>(
        &'q self,
        runtime: &'q dyn Runtime,
        keys: Vec<Bytes>,
        limit: Duration,
    ) -> (Turn<'q>, Option<oneshot::Receiver<()>>) {
        let mut queues = self.0.lock();
        let mut busiest = Bytes::new();
        let mut most = 0;
        for key in &keys {
            let queue = queues.entry(key.clone()).or_default();
            queue.named += 1;
            if queue.named > most {
                busiest = key.clone();
                most = queue.named;
            }
        }
        let queue = queues.entry(busiest.clone()).or_default();
        queue.arrivals += 1;
        let position = (runtime.now().saturating_add(limit / 2), queue.arrivals);
        let turn = Turn { queues: self, runtime, keys, busiest, position, ahead: queue.running };
        if queue.running < RUNNING_MAX {
            queue.running += 1;
            return (turn, None);
        }
        let (waiter, woken) = oneshot::channel();
        queue.waiting.insert(position, waiter);
        (turn, Some(woken))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        if let Some(queue) = queues.get_mut(&self.busiest)
            && queue.waiting.remove(&self.position).is_none()
        {
            queue.pass_on(self.runtime.now());
        }
        for key in &self.keys {
            let Some(queue) = queues.get_mut(key) else { continue };
            queue.named -= 1;
            if queue.named == 0 {
                queues.remove(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestRuntime;

    #[tokio::test(start_paused = true)]
    async fn turns_go_in_order_to_the_calls_that_can_still_finish() {
        let (queues, runtime) = (KeyQueues::default(), TestRuntime::new());
        let limit = Duration::from_secs(2);
        let join = |key: &'static str| queues.join(&*runtime, vec![key.into()], limit);
        let mut running: Vec<_> = (0..RUNNING_MAX).map(|_| join("hot")).collect();
        assert!(running.iter().all(|(_, woken)| woken.is_none()) && join("other").1.is_none());
        let late = join("hot");
        let mut waits = Vec::new();
        assert!(
            queues.enter(&*runtime, vec!["a".into()], limit, || waits.push("a")).await.is_some()
        );
        let keys = vec!["a".into(), "hot".into()];
        assert!(queues.enter(&*runtime, keys, limit, || waits.push("hot")).await.is_none());
        assert_eq!(waits, ["hot"]);
        let mut waiting = [late, join("hot"), join("hot")];
        for next in [1, 2, 0] {
            running.pop();
            let woken = waiting.each_mut().map(|it| it.1.as_mut().unwrap().try_recv().is_ok());
            assert_eq!(woken, [0, 1, 2].map(|at| at == next));
        }
        drop((running, waiting));
        assert!(queues.0.lock().is_empty());
    }
}
