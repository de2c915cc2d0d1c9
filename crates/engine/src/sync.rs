//! The locks and atomics of the structures whose tests run threads in many orders (`cribwork_testkit::threads`).

#[cfg(not(test))]
pub(crate) use std::sync::atomic::{AtomicU64, AtomicUsize};

#[cfg(not(test))]
pub(crate) use arc_swap::ArcSwap;
#[cfg(test)]
pub(crate) use cribwork_testkit::threads::{AtomicU64, AtomicUsize, Mutex, RwLock};
#[cfg(not(test))]
pub(crate) use parking_lot::{Mutex, RwLock};

/// Stands in for the type of this name. Another thread may run before each of its operations.
#[cfg(test)]
#[derive(Default)]
pub(crate) struct ArcSwap<T> {
    switch: AtomicU64,
    real: arc_swap::ArcSwap<T>,
}

#[cfg(test)]
impl<T> std::ops::Deref for ArcSwap<T> {
    type Target = arc_swap::ArcSwap<T>;

    fn deref(&self) -> &Self::Target {
        self.switch.load(std::sync::atomic::Ordering::Relaxed);
        &self.real
    }
}
