//! Runs the threads of a test in many orders, with `shuttle`.
//!
//! A crate's unit tests replace its locks and atomics with the ones here. Inside [`explore`], another thread may run
//! before each of their operations. Everywhere else they are the real ones, so all tests share one build.
//!
//! Only one thread runs at a time, so this finds steps in a wrong order, and not a memory ordering that is too weak. The
//! code under test must not hold any other kind of lock while it uses one of these types.

mod sync;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

pub use shuttle::future::block_on;
use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::{Config, Runner};

pub use self::sync::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Mutex, RwLock};

/// The seed is fixed, so that a test has the same result in every run.
const SEED: u64 = 1;
/// Schedules that choose a random thread at every step.
const RANDOM_SCHEDULES: usize = 500;
/// Schedules that stop a thread at a few random steps, and let the others run far ahead.
const PRIORITY_SCHEDULES: usize = 1500;
/// Those schedules find races that need up to this many steps in a particular order.
const RACE_DEPTH: usize = 3;

thread_local! {
    /// shuttle runs all threads of a schedule on the thread of the test.
    static IS_EXPLORING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `test` once for each schedule. It starts its threads with [`join`].
///
/// # Panics
/// If `test` panics or deadlocks in any schedule.
pub fn explore(test: impl Fn() + Send + Sync + 'static) {
    let first = Arc::new(move || {
        IS_EXPLORING.set(true);
        test();
        IS_EXPLORING.set(false);
    });
    let second = first.clone();
    let random = RandomScheduler::new_from_seed(SEED, RANDOM_SCHEDULES);
    Runner::new(random, Config::new()).run(move || first());
    let priorities = PctScheduler::new_from_seed(SEED, RACE_DEPTH, PRIORITY_SCHEDULES);
    Runner::new(priorities, Config::new()).run(move || second());
}

/// Runs both functions concurrently, and returns their results.
///
/// # Panics
/// Outside of [`explore`].
pub fn join<A: Send, B>(left: impl FnOnce() -> A + Send, right: impl FnOnce() -> B) -> (A, B) {
    shuttle::thread::scope(|scope| {
        let (left, right) = (scope.spawn(left), right());
        (left.join().expect("a panic ends the schedule"), right)
    })
}

fn is_exploring() -> bool {
    IS_EXPLORING.get() && !std::thread::panicking()
}

/// Lets the schedule run another thread.
fn switch() {
    if is_exploring() {
        // Unlike a yield, this does not lower the thread's priority.
        shuttle::thread::sleep(Duration::ZERO);
    }
}

/// Takes a lock. In a schedule it polls, because blocking would also block the thread that holds the lock.
fn acquire<G>(try_lock: impl Fn() -> Option<G>, lock: impl FnOnce() -> G) -> G {
    if !is_exploring() {
        return lock();
    }
    switch();
    loop {
        match try_lock() {
            Some(guard) => return guard,
            None => shuttle::thread::yield_now(),
        }
    }
}
