//! Runs all tasks of one Raft instance as a single tokio task (docs/decisions/0109).
//!
//! A round passes between the instance's tasks about ten times. As separate tokio tasks, they would each go through
//! the scheduler, and often wake another thread.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use cribwork_types::quirk::fires;
use cribwork_types::{BoxFuture, mutant};

use crate::sync::Mutex;

/// After this many polls, the other tokio tasks of the thread get a turn.
const POLLS_MAX: usize = 32;

/// The tasks of one instance. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Tasks(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// New tasks, which the driver has not taken yet.
    spawned: Vec<BoxFuture<()>>,
    /// The slots whose tasks were woken, each at most once.
    ready: VecDeque<usize>,
    has_driver: bool,
    /// Set only while the driver waits, so that tasks which wake each other cost tokio nothing.
    idle_driver: Option<Waker>,
}

impl Tasks {
    /// Adds `task`. If that returns a driver, the caller must run it.
    #[must_use]
    pub(super) fn add(&self, task: BoxFuture<()>) -> Option<Driver> {
        let had_driver = self.change(|state| {
            state.spawned.push(task);
            std::mem::replace(&mut state.has_driver, true)
        });
        (!had_driver).then(|| Driver { tasks: self.clone(), slots: Vec::new(), has_ended: false })
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.lock();
        let (result, driver) = (change(&mut state), state.idle_driver.take());
        drop(state);
        driver.into_iter().for_each(Waker::wake);
        result
    }
}

struct SlotWaker {
    tasks: Tasks,
    slot: usize,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.tasks.change(|state| {
            if !state.ready.contains(&self.slot) {
                state.ready.push_back(self.slot);
            }
        });
    }
}

/// A later task reuses the slot, and may get a needless wake-up that was meant for an earlier one.
struct Slot {
    task: Option<BoxFuture<()>>,
    waker: Waker,
}

/// Polls the tasks that are ready, until all have ended. Dropping it drops them, as does a panic in one of them.
pub(super) struct Driver {
    tasks: Tasks,
    slots: Vec<Slot>,
    has_ended: bool,
}

impl Driver {
    /// The next slot to poll, or `None` if all tasks have ended.
    fn next(&mut self, context: &Context<'_>) -> Poll<Option<usize>> {
        let (slots, mut state) = (&mut self.slots, self.tasks.0.lock());
        let State { spawned, ready, .. } = &mut *state;
        for task in spawned.drain(..) {
            let slot = slots.iter().position(|it| it.task.is_none()).unwrap_or(slots.len());
            if slot == slots.len() {
                let waker = Arc::new(SlotWaker { tasks: self.tasks.clone(), slot }).into();
                slots.push(Slot { task: None, waker });
            }
            slots[slot].task = Some(task);
            ready.retain(|woken| *woken != slot);
            ready.push_back(slot);
        }
        let is_reordered = ready.len() > 1 && fires("raft-tasks-reordered", 4);
        if let Some(slot) = if is_reordered { ready.pop_back() } else { ready.pop_front() } {
            return Poll::Ready(Some(slot));
        }
        if slots.iter().all(|it| it.task.is_none()) {
            (state.has_driver, self.has_ended) = (false, true);
            return Poll::Ready(None);
        }
        if mutant!("driver-waits-after-unlock") {
            drop(state);
            state = self.tasks.0.lock();
        }
        state.idle_driver = Some(context.waker().clone());
        Poll::Pending
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        for _ in 0..POLLS_MAX {
            let Some(slot) = std::task::ready!(self.next(context)) else { return Poll::Ready(()) };
            // The waker of an earlier driver may name any slot.
            let Some(Slot { task, waker }) = self.slots.get_mut(slot) else { continue };
            task.take_if(|it| it.as_mut().poll(&mut Context::from_waker(waker)).is_ready());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if !self.has_ended {
            // Dropped after the lock is released, because a dropped task may wake another.
            let state = std::mem::take(&mut *self.tasks.0.lock());
            drop(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn};
    use std::sync::atomic::{AtomicUsize, Ordering};

    use cribwork_testkit::threads::{explore, join};
    use futures::FutureExt;

    use super::*;

    /// A task that counts its polls and never ends. It wakes itself if `spins`.
    fn counting(polls: &Arc<AtomicUsize>, spins: bool) -> BoxFuture<()> {
        let polls = polls.clone();
        Box::pin(poll_fn(move |context| {
            polls.fetch_add(1, Ordering::SeqCst);
            spins.then(|| context.waker().wake_by_ref());
            Poll::Pending
        }))
    }

    #[test]
    fn a_busy_task_starves_neither_its_instance_nor_its_thread() {
        let (tasks, [busy, other]) = (Tasks::default(), [(); 2].map(|()| Arc::default()));
        let mut driver = tasks.add(counting(&busy, true)).unwrap();
        assert!(tasks.add(counting(&other, false)).is_none());
        assert!((&mut driver).now_or_never().is_none());
        assert_eq!([busy, other].map(|it| it.load(Ordering::SeqCst)), [POLLS_MAX - 1, 1]);
    }

    #[test]
    fn a_driver_ends_with_its_tasks_and_drops_them_if_it_is_dropped() {
        let (tasks, polls) = (Tasks::default(), Arc::default());
        assert!(tasks.add(Box::pin(async {})).unwrap().now_or_never().is_some());
        let mut driver = tasks.add(counting(&polls, false)).unwrap();
        assert!((&mut driver).now_or_never().is_none());
        assert!(tasks.add(counting(&polls, false)).is_none());
        drop(driver);
        assert_eq!(Arc::strong_count(&polls), 1);
    }

    #[test]
    fn no_task_is_lost_between_threads() {
        for is_lasting in [false, true] {
            explore(move || {
                let tasks = Tasks::default();
                let first = if is_lasting { pending().boxed() } else { async {}.boxed() };
                let mut driver = tasks.add(first).unwrap();
                let (ended, next) =
                    join(|| (&mut driver).now_or_never(), || tasks.add(Box::pin(async {})));
                let state = tasks.0.lock();
                let will_run = next.is_some() || (ended.is_none() && state.idle_driver.is_none());
                assert!(state.spawned.is_empty() || will_run, "a new task has no driver");
            });
        }
    }
}
